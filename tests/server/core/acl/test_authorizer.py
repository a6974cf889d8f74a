"""Precedence among the rules of a policy, and the default policy."""

from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.rules import parse_rules
from tests.server.core.acl.decisions import READ, WRITE, allows


def test_exact_rule_takes_precedence_over_the_longest_prefix():
    text = """
    key_prefix "" { policy = "read" }
    key_prefix "a/" { policy = "deny" }
    key_prefix "a/b/" { policy = "write" }
    key "a/b/c" { policy = "read" }
    """
    assert allows(text, "key", READ, b"x")
    assert not allows(text, "key", WRITE, b"x")
    assert not allows(text, "key", READ, b"a/x")
    assert allows(text, "key", WRITE, b"a/b/x")
    assert not allows(text, "key", WRITE, b"a/b/c")
    assert allows(text, "key", READ, b"a/b/c")


def test_deny_wins_a_conflict_and_otherwise_the_higher_level():
    rules = [parse_rules(f'key "a" {{ policy = "{level}" }}') for level in ("read", "write")]
    assert Authorizer([*rules[0], *rules[1]], default_allow=False).allows("key", WRITE, b"a")
    deny = parse_rules('key "a" { policy = "deny" }')
    for order in ([*deny, *rules[1]], [*rules[1], *deny]):
        assert not Authorizer(order, default_allow=True).allows("key", READ, b"a")


def test_tree_delete_requires_write_on_every_key_under_it():
    text = 'key_prefix "a/" { policy = "write" } key "a/b/c" { policy = "read" }'
    authorizer = Authorizer(parse_rules(text), default_allow=False)
    assert authorizer.allows_below(b"a/x/", WRITE)
    assert not authorizer.allows_below(b"a/", WRITE)
    assert not authorizer.allows_below(b"a/b/", WRITE)
    assert not authorizer.allows_below(b"", WRITE)


def test_default_allow_excludes_acl_management():
    assert allows("", "key", WRITE, b"a", default_allow=True)
    assert not allows("", "acl", READ, default_allow=True)


def test_access_allowed_only_by_default_is_reported():
    noted = []
    rules = parse_rules('key_prefix "a/" { policy = "write" }')
    authorizer = Authorizer(rules, default_allow=True).audited(lambda need: noted.append(need[:3]))
    assert authorizer.allows("key", WRITE, b"a/x")
    assert noted == []
    assert authorizer.allows("key", WRITE, b"b")
    assert authorizer.allows_below(b"b/", WRITE)
    assert noted == [("key", WRITE, b"b"), ("key", WRITE, b"b/")]
