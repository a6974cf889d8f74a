"""ACL changes that read many rows do not stall the event loop."""

import asyncio
import json
import threading
import uuid
from functools import partial
from typing import Any

import pytest

from kvnode.common.net.api_error import ApiError
from kvnode.errors import PermissionDenied
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.routes.access import acl_crud, acl_requests
from kvnode.server.config.hcl import parse_hcl
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.filtered_store import AclFilteredStore
from kvnode.server.core.acl.lookup import find_all, rules_of
from kvnode.server.core.acl.models import (
    SECRET,
    AuthMethod,
    BindingRule,
    Grants,
    Token,
    hashed,
    put,
    token_rows,
)
from kvnode.server.core.store.commands.acl import AclPut, AclWrite, read_acl_rows
from tests.support.acl.client import AclClient
from tests.support.replicas import ObservedReplica
from tests.support.store import memory
from tests.support.work import ROWS, ROWS_MAX, Counted, measure


def write(replica: ObservedReplica, *puts: AclPut) -> None:
    replica.apply(AclWrite(1 << 40, puts))


def log_in(replica: ObservedReplica, method: str, accessor: str) -> None:
    write(replica, *token_rows(Token(accessor, hashed(accessor), auth_method=method)))


def fill(replica: ObservedReplica, monkeypatch: pytest.MonkeyPatch) -> Counted:
    """Create the auth methods ``gone`` and ``kept``, each with a binding rule and many tokens."""
    for method in ("gone", "kept"):
        write(
            replica, put(AuthMethod(method, "jwt")), put(BindingRule(method, method, "node", "n"))
        )
        for number in range(ROWS):
            log_in(replica, method, f"{method}-{number}")
    monkeypatch.setattr(acl_crud.budget_table, "ACL_CHANGE_S", 0.0)
    counted = Counted()
    counted.watch(memory.MemoryEngine, monkeypatch)
    return counted


def assert_one_is_left(replica: ObservedReplica) -> None:
    engine = replica.store.engine
    assert [token.auth_method for token in find_all(engine, Token)] == ["kept"] * ROWS
    assert len(list(read_acl_rows(engine, SECRET))) == ROWS
    assert [rule.method for rule in find_all(engine, BindingRule)] == ["kept"]
    assert [method.row_id for method in find_all(engine, AuthMethod)] == ["kept"]


async def delete(replica: Any, seen: Any = None) -> None:
    request = Request("DELETE", b"", b"", {}, b"", store=seen or (lambda: replica.store))
    plan = partial(acl_crud.plan_method_removal, "gone")
    assert (await acl_crud.AclRows(replica, None).change_in_slices(request, plan)).status == 200


async def test_tokens_of_a_method_are_scanned_in_slices_and_removed_in_one_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = ObservedReplica()
    counted = fill(replica, monkeypatch)
    await measure(counted, partial(delete, replica))
    assert counted.most <= ROWS_MAX < counted.all
    assert len(replica.commands) == 1
    assert_one_is_left(replica)


async def test_deleting_a_method_over_http_is_sliced(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    counted = fill(acl_client.node.replica, monkeypatch)
    response = await measure(
        counted, partial(acl_client.request, "DELETE", "/v1/acl/auth-method/gone")
    )
    assert (response.status, response.json) == (200, True)
    assert counted.most <= ROWS_MAX < counted.all
    assert_one_is_left(acl_client.node.replica)


async def test_concurrent_logins_neither_survive_nor_prevent_the_deletion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = ObservedReplica()
    fill(replica, monkeypatch)
    deleting = asyncio.ensure_future(delete(replica))
    for iteration in range(1000):
        if not replica.commands:
            # sorts before the tokens that were already scanned
            log_in(replica, "gone", f"early-{iteration}")
        await asyncio.sleep(0)
    assert deleting.done()
    await deleting
    assert_one_is_left(replica)


async def test_losing_the_permission_during_the_scan_changes_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = ObservedReplica()
    counted = fill(replica, monkeypatch)
    seen = [replica.store]
    deleting = asyncio.ensure_future(delete(replica, lambda: seen[-1]))
    while not counted.now:  # noqa: ASYNC110  # until the scan has started
        await asyncio.sleep(0)
    seen.append(AclFilteredStore(replica.store, Authorizer((), default_allow=False), "nobody"))
    write(replica)
    with pytest.raises(PermissionDenied):
        await deleting
    assert not replica.commands


def note_readers(monkeypatch: pytest.MonkeyPatch) -> list[threading.Thread]:
    """Return a list that records the thread of every parse of policy rules."""
    readers = []

    def noting(text: str, hook: Any) -> Any:
        readers.append(threading.current_thread())
        return parse_hcl(text, hook)

    monkeypatch.setattr("kvnode.server.core.acl.rules.parse_hcl", noting)
    return readers


def long_rules(last: str) -> str:
    """Return rules that are not in any cache, whose last rule has the access level ``last``."""
    name, levels = uuid.uuid4(), [*["read"] * 999, last]
    return "".join([f'key "{name}/{at}" {{ policy = "{one}" }}\n' for at, one in enumerate(levels)])


@pytest.mark.parametrize("last", ["read", "misspelt"])
async def test_written_rules_are_parsed_once_and_off_the_event_loop(
    monkeypatch: pytest.MonkeyPatch, last: str
) -> None:
    replica: Any = ObservedReplica()
    readers = note_readers(monkeypatch)
    body = json.dumps({"Name": "p", "Rules": long_rules(last)}).encode()
    members = acl_requests.decode_body(body, "Policy")
    rows = acl_crud.AclRows(replica, None)
    change = partial(
        rows.change_in_slices,
        Request("PUT", b"", b"", {}, body, store=lambda: replica.store),
        lambda engine: acl_crud.plan_put(
            None, acl_requests.read_policy(members, engine, "id"), str
        ),
    )
    writing = rows.change_after(partial(acl_requests.read_ahead, members), change)
    if last == "read":
        await writing
        token = Token("t", "s", grants=Grants(("id",)))
        assert len(list(rules_of(replica.store.engine, token, "dc1"))) == 1000
    else:
        with pytest.raises(ApiError, match="misspelt"):
            await writing
    assert len(readers) == 1
    assert threading.current_thread() not in readers


async def test_rules_written_over_http_are_parsed_once_and_off_the_event_loop(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    readers = note_readers(monkeypatch)
    await acl_client.make("policy", Name="p", Rules=long_rules("read"))
    assert len(readers) == 1
    assert threading.current_thread() not in readers
