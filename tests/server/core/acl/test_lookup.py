"""The cost of looking up ACL objects among thousands."""

from typing import Any
from unittest.mock import Mock

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.errors import PermissionDenied
from kvnode.server.api.http.routes.access.acl_crud import plan_method_removal
from kvnode.server.config.hcl import parse_hcl
from kvnode.server.core.acl import authorizer, lookup, sizes
from kvnode.server.core.acl.models import BindingRule, Grants, Policy, Role, Template, Token, put
from kvnode.server.core.acl.rules import Access, Rule
from kvnode.server.core.acl.shared_rules import SharedRules
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.store import Store
from tests.support.store.memory import MemoryEngine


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
    found = lookup.find_named(store.acl_rows, Role, "role-77")
    assert found is not None
    assert found.row_id == "id-077"
    assert read == ["id-077"]
    assert lookup.find_named(store.acl_rows, Role, "role") is None
    assert lookup.find_named(store.acl_rows, Role, lookup.MANAGEMENT.name) is None
    assert lookup.find_named(store.acl_rows, Policy, "role-8") is not None
    builtin = lookup.find_named(store.acl_rows, Policy, lookup.MANAGEMENT.name)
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
    change = finish(plan_method_removal("gone", store.acl_rows))
    own = [("token", "own"), ("token", "quoting-own"), ("secret", "s"), ("secret", "w")]
    assert change.removals == [("auth-method", "gone"), *own]
    assert decode.call_count == 0


def test_long_policy_is_parsed_once_for_all_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    text = "".join([f'key "long/{number}" {{ policy = "read" }}\n' for number in range(1000)])
    store = Store(MemoryEngine())
    store.apply_batch([(1, AclWrite(0, (put(Policy("p", "long", rules=text)),)))])
    parse = Mock(wraps=parse_hcl)
    monkeypatch.setattr("kvnode.server.core.acl.rules.parse_hcl", parse)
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


class CountingEngine(MemoryEngine):
    """Counts the rows that are read."""

    def __init__(self) -> None:
        super().__init__()
        self.reads = 0
        get = self.get

        def counting_get(raw: bytes) -> bytes | None:
            self.reads += 1
            return get(raw)

        self.get = counting_get

    def scan(self, *bounds: Any, **options: Any) -> Any:
        for row in super().scan(*bounds, **options):
            self.reads += 1
            yield row


class Acls:
    def __init__(self) -> None:
        self.engine = CountingEngine()
        self.store = Store(self.engine)

    def write(self, *values: Any, removals: tuple[tuple[str, str], ...] = ()) -> None:
        index = self.store.applied_index
        self.store.apply_batch([(index + 1, AclWrite(index, tuple(map(put, values)), removals))])


def test_work_for_a_team_does_not_grow_with_the_number_of_teams() -> None:
    acls, costs = Acls(), []
    acls.write(Template("any"))  # with a template, an update checks the tokens
    for number in range(50):
        name, before, rows = f"team{number}", acls.engine.reads, acls.store.acl_rows
        policy = Policy(f"p{number}", name)
        role = Role(f"r{number}", name, grants=Grants((policy.row_id,)))
        token = Token(f"t{number}", name, roles=(role.row_id,))
        acls.write(policy, role, token, BindingRule(f"b{number}", name, "role", name))
        assert lookup.id_of_name(rows, Policy, name) == policy.row_id
        assert lookup.id_of_name(rows, Role, name.upper(), any_case=True) == role.row_id
        assert [row.row_id for row in lookup.binding_rule_rows(rows, name)] == [f"b{number}"]
        finish(sizes.check_update(rows, policy, policy._replace(rules="#")))
        costs.append(acls.engine.reads - before)
    assert costs[-1] == costs[1]


def test_names_follow_renames_removals_and_snapshots() -> None:
    acls = Acls()

    def ids() -> list[str]:
        return [lookup.id_of_name(acls.store.acl_rows, Role, name) for name in ("a", "b")]

    acls.write(Role("1", "a"))
    assert ids() == ["1", ""]
    acls.write(Role("1", "b"), Role("2", "a"))
    assert ids() == ["2", "1"]
    acls.write(removals=(("role", "1"),))
    assert ids() == ["2", ""]
    acls.store.replace(MemoryEngine())
    assert ids() == ["", ""]


def test_index_that_a_write_interrupts_is_not_reused() -> None:
    acls = Acls()
    acls.write(Role("1", "a"), Role("2", "b"))
    steps = acls.store.acl_rows.indexing(lookup.BY_NAME[Role])
    next(steps)
    acls.write(Role("1", "renamed"))
    finish(steps)
    assert lookup.id_of_name(acls.store.acl_rows, Role, "renamed") == "1"
