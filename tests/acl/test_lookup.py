"""The cost of looking up ACL objects among thousands."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from kvnode.acl import authorizer, lookup
from kvnode.acl.models import Grants, Policy, Role, Token, put
from kvnode.acl.rules import Access, Rule
from kvnode.acl.shared_rules import SharedRules
from kvnode.config.hcl import parse_hcl
from kvnode.errors import PermissionDenied
from kvnode.http.routes.access.acl_crud import plan_method_removal
from kvnode.scheduling.steps import finish
from kvnode.store.commands.acl import AclWrite
from kvnode.store.store import Store
from tests.store.memory import MemoryEngine


def test_lookup_by_name_decodes_only_candidate_rows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Decoding every row would make requests slow in a large cluster."""
    roles = [Role(f"id-{number:03}", f"role-{number}") for number in range(300)]
    roles[5] = roles[5]._replace(description="role-77")
    store = Store(MemoryEngine())
    store.apply_batch([(1, AclWrite(0, tuple(map(put, [*roles, Policy("p", "role-8")]))))])
    read: list[str] = []
    real = lookup.from_row

    def counted(kind: Any, row: Any) -> Any:
        read.append(row.row_id)
        return real(kind, row)

    monkeypatch.setattr(lookup, "from_row", counted)
    found = lookup.find_named(store.engine, Role, "role-77")
    assert found is not None
    assert found.row_id == "id-077"
    assert read == ["id-005", "id-077"]
    assert lookup.find_named(store.engine, Role, "role") is None
    assert lookup.find_named(store.engine, Role, lookup.MANAGEMENT.name) is None
    assert lookup.find_named(store.engine, Policy, "role-8") is not None
    builtin = lookup.find_named(store.engine, Policy, lookup.MANAGEMENT.name)
    assert builtin is lookup.MANAGEMENT


def test_rows_are_written_and_removed_one_per_step() -> None:
    """Deleting an auth method can delete thousands of tokens."""
    roles = [Role(f"id-{number}", f"role-{number}") for number in range(100)]
    removals = tuple([("role", role.row_id) for role in roles])
    store = Store(MemoryEngine())
    for entry in ((1, AclWrite(0, tuple(map(put, roles)))), (2, AclWrite(1, (), removals))):
        assert len(list(store.applying([entry]))) >= len(roles)
    assert not list(lookup.find_all(store.engine, Role))


@pytest.mark.interpreted
def test_lengths_of_prefixes_are_not_sorted_for_each_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    sorts: list[None] = []

    def counted(*args: Any, **options: Any) -> Any:
        sorts.append(None)
        return sorted(*args, **options)

    monkeypatch.setattr(authorizer, "sorted", counted, raising=False)
    rules = [Rule("key", f"{number}/", True, Access.READ) for number in range(100)]
    assert authorizer.Authorizer(rules, default_allow=False).allows("key", Access.READ, b"77/a")
    assert len(sorts) == 2


def test_an_auth_method_is_deleted_without_decoding_tokens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tokens = [Token(f"id-{number}", f"s{number}", auth_method="other") for number in range(50)]
    tokens += [Token("own", "s", auth_method="gone"), Token("similar", "t", "gone")]
    tokens += [
        Token("longer", "u", auth_method="gone-too"),
        Token("quoting", "v", '","auth_method":"gone"'),
        Token("quoting-own", "w", '","secret":"x"', auth_method="gone"),
    ]
    store = Store(MemoryEngine())
    store.apply_batch([(1, AclWrite(0, tuple(map(put, tokens))))])
    decode = Mock(wraps=lookup.from_row)
    monkeypatch.setattr(lookup, "from_row", decode)
    change = finish(plan_method_removal("gone", store.engine))
    own = [("token", "own"), ("token", "quoting-own"), ("secret", "s"), ("secret", "w")]
    assert change.removals == [("auth-method", "gone"), *own]
    assert decode.call_count == 0


def test_long_policy_is_parsed_once_for_all_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    text = "".join([f'key "long/{number}" {{ policy = "read" }}\n' for number in range(1000)])
    store = Store(MemoryEngine())
    store.apply_batch([(1, AclWrite(0, (put(Policy("p", "long", rules=text)),)))])
    parse = Mock(wraps=parse_hcl)
    monkeypatch.setattr("kvnode.acl.rules.parse_hcl", parse)
    for name in "abc":
        token = Token(name, name, grants=Grants(("p",)))
        assert len(list(lookup.rules_of(store.engine, token, "dc1"))) == 1000
    assert parse.call_count == 1


def test_token_with_a_policy_that_cannot_be_parsed_is_rejected() -> None:
    """The policy might contain a deny, so the token's other policies must not apply alone."""
    broken = Policy("p", "broken", rules='{"key": {"a": {"policy": "deny"},}}')
    store = Store(MemoryEngine())
    store.apply_batch([(1, AclWrite(0, (put(broken), put(Role("r", "r", "", Grants(("p",)))))))])
    token = Token("t", "s", grants=Grants((lookup.MANAGEMENT.row_id,)), roles=("r",))
    with pytest.raises(PermissionDenied, match='policy "broken" has a syntax error'):
        list(lookup.rules_of(store.engine, token, "dc1"))


def test_large_rule_set_is_merged_once_for_all_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    rules = [Rule("key", f"merged/{number}/", True, Access.READ) for number in range(1000)]
    shared, held = SharedRules(), []

    def resolve(*, default_allow: bool) -> authorizer.Authorizer:
        held.append(shared.merge(tuple(rules)))
        return authorizer.Authorizer(held[-1].merged, default_allow=default_allow)

    ranges = resolve(default_allow=False).readable_keys()
    assert len(ranges) == len(rules)
    with monkeypatch.context() as patch:
        patch.delattr(authorizer._ResourceRules, "add")
        patch.delattr(authorizer._ResourceRules, "find")
        assert resolve(default_allow=False).readable_keys() == ranges
    assert resolve(default_allow=True).readable_keys() == ((b"", None),)
    rules[7] = rules[7]._replace(access=Access.DENY)
    changed = resolve(default_allow=False)
    assert not changed.allows("key", Access.READ, b"merged/7/")
