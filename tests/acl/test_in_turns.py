"""Changes of the rules that have much to read, and let others run meanwhile."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from kvnode.acl.authorizer import Authorizer
from kvnode.acl.directory import find_all
from kvnode.acl.documents import SECRET, AuthMethod, BindingRule, Token, hashed, put, token_rows
from kvnode.acl.seen import SeenStore
from kvnode.errors import PermissionDenied
from kvnode.http.acl import rows
from kvnode.http.operations import Request
from kvnode.store.acl import AclPut, AclWrite, read_acl_rows
from tests.http.fake_replica import FakeReplica
from tests.http.test_turn_work import ROWS, ROWS_MAX, Counted, measure
from tests.store import memory


def write(replica: FakeReplica, *puts: AclPut) -> None:
    replica.store.apply_batch([(replica.next_index, AclWrite(1 << 40, puts))])
    replica.next_index += 1


def log_in(replica: FakeReplica, method: str, accessor: str) -> None:
    write(replica, *token_rows(Token(accessor, hashed(accessor), auth_method=method)))


def fill(replica: FakeReplica, monkeypatch: pytest.MonkeyPatch) -> Counted:
    """Make the methods ``gone`` and ``kept``, with a rule and many tokens each."""
    for method in ("gone", "kept"):
        write(
            replica, put(AuthMethod(method, "jwt")), put(BindingRule(method, method, "node", "n"))
        )
        for number in range(ROWS):
            log_in(replica, method, f"{method}-{number}")
    monkeypatch.setattr(rows, "_ROWS_A_TURN", 50)
    counted = Counted()
    counted.watch(memory.MemoryEngine, monkeypatch)
    return counted


def assert_one_is_left(replica: FakeReplica) -> None:
    engine = replica.store.engine
    assert [token.auth_method for token in find_all(engine, Token)] == ["kept"] * ROWS
    assert len(list(read_acl_rows(engine, SECRET))) == ROWS
    assert [rule.method for rule in find_all(engine, BindingRule)] == ["kept"]
    assert [method.row_id for method in find_all(engine, AuthMethod)] == ["kept"]


async def delete(replica: Any, seen: Any = None) -> None:
    request = Request("DELETE", b"", b"", {}, b"", store=seen or (lambda: replica.store))
    plan = partial(rows.without_method, "gone")
    assert (await rows.AclRows(replica).change_in_turns(request, plan)).status == 200


async def test_the_tokens_of_a_method_are_found_in_turns_and_go_in_one_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = FakeReplica()
    counted = fill(replica, monkeypatch)
    await measure(counted, partial(delete, replica))
    assert counted.most <= ROWS_MAX < counted.all
    assert len(replica.commands) == 1
    assert_one_is_left(replica)


async def test_logins_that_come_between_neither_stay_nor_prevent_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = FakeReplica()
    fill(replica, monkeypatch)
    deleting = asyncio.ensure_future(delete(replica))
    for turn in range(1000):
        if not replica.commands:
            log_in(replica, "gone", f"early-{turn}")  # before those that were looked at
        await asyncio.sleep(0)
    assert deleting.done()
    await deleting
    assert_one_is_left(replica)


async def test_whoever_loses_the_right_meanwhile_changes_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = FakeReplica()
    counted = fill(replica, monkeypatch)
    seen = [replica.store]
    deleting = asyncio.ensure_future(delete(replica, lambda: seen[-1]))
    while not counted.now:  # noqa: ASYNC110  # until it has begun
        await asyncio.sleep(0)
    seen.append(SeenStore(replica.store, Authorizer((), default_allow=False), "nobody"))
    write(replica)
    with pytest.raises(PermissionDenied):
        await deleting
    assert not replica.commands
