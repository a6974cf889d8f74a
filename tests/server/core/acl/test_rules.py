"""Parsing of policies."""

import re

import pytest

from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.rules import Access, Rule, parse_rules, parse_stored_rules
from tests.server.core.acl.decisions import READ, WRITE, allows

HCL = """
# what the shop may do
key_prefix "shop/" { policy = "write" }
key "shop/secret"  { policy = "deny" }
service "shop" { policy = "write", intentions = "write" }
operator = "read"
"""
JSON = """{
  "key_prefix": {"shop/": {"policy": "write"}},
  "key": {"shop/secret": {"policy": "deny"}},
  "service": {"shop": {"policy": "write", "intentions": "write"}},
  "operator": "read"
}"""


@pytest.mark.parametrize("text", [HCL, JSON, HCL.replace("\n", "\r\n"), HCL.replace("key", "KEY")])
def test_hcl_and_json_are_equivalent(text):
    assert sorted(parse_rules(text)) == [
        Rule("intention", "shop", False, WRITE),
        Rule("key", "shop/", True, WRITE),
        Rule("key", "shop/secret", False, Access.DENY),
        Rule("operator", "", False, READ),
        Rule("service", "shop", False, WRITE),
    ]


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (
            'key "a" { policy = "all" }',
            'Invalid key policy for "a": "all" is not deny, read, list or write',
        ),
        ('node "a" { policy = "list" }', '"list" is not deny, read or write'),
        ('key "a" {}', 'Invalid key policy for "a"'),
        ('keys "a" { policy = "read" }', 'invalid key "keys"'),
        ('key "a" { policy = "read", polcy = "deny" }', 'invalid key "polcy"'),
        ('key = "read"', 'it is written key "name" { … }'),
        ("acl = 1", '"1" is not deny, read or write'),
        ('{"key": ', "Failed to parse ACL rules: Expecting value"),
        ('key "a" { policy = ', "expected a value"),
        (r'key "\Uffffffff" {}', "is not a Unicode character"),
        ("acl { a = 1 }", "the value is not deny"),
        ("[" * 5000, "Failed to parse ACL rules"),
    ],
)
def test_error_message_names_the_mistake(text, why):
    with pytest.raises(ValueError, match=re.escape(why)):
        parse_rules(text)


ALL = 'key_prefix "" { policy = "write" }\n'
REPEATED_BLOCKS = [
    '{"key_prefix": {"ä": {"policy": "deny"}}, "key_prefix": {"": {"policy": "write"}}}',
    '{"key_prefix": {"ä": {"policy": "deny"}, "ä": {"policy": "write"}, "": {"policy": "write"}}}',
    ALL + 'key "ä" { policy = "deny" }\nkey = []',
    ALL + 'key "ä" { policy = "deny", policy = "DENY" }',
    ALL + r'key "\303\244" { policy = "deny" }',
    ALL + r'key "\xc3\xa4" { policy = "deny" }',
]


@pytest.mark.parametrize("text", REPEATED_BLOCKS)
def test_repeated_blocks_and_byte_escapes_keep_their_deny(text):
    assert allows(text, "key", WRITE, b"b")
    assert not allows(text, "key", READ, "ä".encode())


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (ALL + 'key "a" { policy = "deny", policy = "write" }', "more than once"),
        (ALL + 'key "a" { Policy = "deny", policy = "write" }', "more than once"),
        (ALL + 'key "a" { policy = "deny" }\nkey = "x"\nkey "c" { policy = "read" }', "written"),
        (ALL + 'key "a" { policy = "deny", sentinel { code = "x" } }', 'invalid key "sentinel"'),
        (ALL + 'key "a" { policy = "deny" }\nidentity "x" { policy = "read" }', '"identity"'),
        (
            '{"key": {"a": {"policy": "deny", "policy": "write"}, "b": {"policy": "write"}}}',
            "more than once",
        ),
        ('{"key": {"a": {"policy": "dney"}}, "key": {"b": {"policy": "write"}}}', '"dney"'),
    ],
)
def test_text_is_rejected_as_a_new_policy_but_keeps_its_deny_when_stored(text, why):
    with pytest.raises(ValueError, match=why):
        parse_rules(text)
    authorizer = Authorizer(parse_stored_rules(text).rules, default_allow=False)
    assert authorizer.allows("key", WRITE, b"b")
    assert Rule("key", "a", False, Access.DENY) in parse_stored_rules(text).rules


@pytest.mark.parametrize(
    ("first", "last", "level"),
    [("deny", "read", Access.DENY), ("deny", "", Access.DENY), ("write", "read", READ)],
)
def test_stored_repeated_attribute_is_deny_or_else_its_last_value(first, last, level):
    parsed = parse_stored_rules(f'operator = "{first}"\noperator = "{last}"')
    assert parsed.rules == (Rule("operator", "", False, level),)
    assert "more than once" in parsed.problems[0]


@pytest.mark.parametrize(
    "text", [r'key "\ud800" { policy = "read" }', r'{"key": {"\ud800": {"policy": "read"}}}']
)
def test_lone_surrogate_in_a_name_becomes_the_replacement_character(text):
    assert allows(text, "key", READ, "\ufffd".encode())


def test_empty_policy_has_no_rules():
    assert parse_rules(" \n") == ()


def test_rules_that_a_cr_comment_hides_are_reported() -> None:
    rule = 'key "a" {\rpolicy = "read"\r}\r'
    assert parse_rules(rule + "# comment\r") == parse_rules("# a\rb\n" + rule) != ()
    with pytest.raises(ValueError, match="line endings"):
        parse_rules("# comment\r" + rule)
    assert parse_stored_rules("# comment\r" + rule).rules == ()
