"""ACLs that change during a request, and nodes that learn of a change late."""

import asyncio
import json
from collections.abc import Callable
from typing import Any

import pytest

from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.acl.client import AclClient

MANAGES = 'acl = "write"\noperator = "write"'


def before(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch, name: str, change: Command
) -> list[Command]:
    """Apply a concurrent change just before this node's next read or write."""
    replica, done = acl_client.node.replica, []
    send: Callable[..., None] = getattr(replica, name)

    def late(*args: Any, **kwargs: Any) -> None:
        if not done:
            done.append(change)
            replica.apply(change)
        send(*args, **kwargs)

    monkeypatch.setattr(replica, name, late)
    return done


def without_policy(token: dict[str, Any]) -> AclWrite:
    return AclWrite(2**40, (), (("policy", token["Policies"][0]["ID"]),))


@pytest.mark.parametrize(
    ("request_line", "name"),
    [
        ("PUT /v1/acl/token", "read"),
        ("PUT /v1/acl/token", "write"),
        ("GET /v1/acl/tokens", "read"),
        ("GET /v1/snapshot", "read"),
        ("POST /v1/operator/raft/transfer-leader", "read"),
    ],
)
async def test_permission_that_is_revoked_during_a_request_is_not_used(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch, request_line: str, name: str
) -> None:
    """Otherwise a token that is being revoked could create its own replacement."""
    method, _, path = request_line.partition(" ")
    token = await acl_client.token(MANAGES)
    transfers = []
    acl_client.node.replica.transfer_leadership = lambda *request: transfers.append(request)
    changed = before(acl_client, monkeypatch, name, without_policy(token))
    response = await acl_client.request(method, path, b"{}", token["SecretID"])
    assert changed
    assert response.status == 403
    assert not transfers
    assert len((await acl_client.request("GET", "/v1/acl/tokens")).json) == 3, "two are built in"


async def test_transaction_returns_its_result_although_its_token_was_deleted(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The transaction took effect before the deletion."""
    token = await acl_client.token('key_prefix "a/" { policy = "write" }')
    replica = acl_client.node.replica
    write = replica.write

    def and_delete(command: Command, done: Callable[..., None]) -> None:
        def after(result: Any, error: Any) -> None:
            gone = AclWrite(2**40, (), (("token", token["AccessorID"]),))
            write(gone, lambda *_: done(result, error))

        write(command, after)

    monkeypatch.setattr(replica, "write", and_delete)
    items = [{"KV": {"Verb": "set", "Key": "a/x", "Value": "MQ=="}}]
    async with asyncio.timeout(5):
        response = await acl_client.request(
            "PUT", "/v1/txn", json.dumps(items).encode(), token["SecretID"]
        )
    assert response.status == 200
    assert response.json["Results"][0]["KV"]["Key"] == "a/x"


async def test_a_session_that_this_node_does_not_know_yet_is_protected(
    acl_client: AclClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    created = json.loads(
        (await acl_client.request("PUT", "/v1/session/create", b'{"NodeChecks": []}')).body
    )
    command = acl_client.node.replica.commands[-1]
    command = getattr(command, "command", command)
    assert not isinstance(command, Idempotent)
    await acl_client.request("PUT", f"/v1/session/destroy/{created['ID']}")
    secret = (await acl_client.token('key_prefix "" { policy = "write" }'))["SecretID"]
    assert before(acl_client, monkeypatch, "read", command) == []
    response = await acl_client.request(
        "PUT", f"/v1/session/destroy/{created['ID']}", secret=secret
    )
    assert response.status == 403
    assert acl_client.node.replica.store.session(created["ID"]) is not None


async def test_transaction_with_many_keys_is_filtered_by_ranges(acl_client, monkeypatch):
    rules = """
        key_prefix "t/" { policy = "write" }
        key_prefix "t/01" { policy = "deny" }
        key "t/0150" { policy = "read" }
        key "t/0200" { policy = "deny" }
    """
    secret = (await acl_client.token(rules))["SecretID"]
    replica, requested, allows = acl_client.node.replica, [], Authorizer.allows
    keys = [f"t/{number:04d}" for number in range(1200)]
    commands = [KvSet(key.encode(), b"") for key in keys]
    replica.apply(*commands)
    monkeypatch.setattr(Authorizer, "allows", lambda *args: requested.append(args) or allows(*args))
    body = [{"KV": {"Verb": verb, "Key": "t/"}} for verb in ("delete", "get-tree")]
    response = await acl_client.request("PUT", "/v1/txn", json.dumps(body).encode(), secret)
    reported = [result["KV"]["Key"] for result in response.json["Results"]]
    assert reported == [*keys[:100], "t/0150", *keys[201:]]
    assert len(requested) < 10
