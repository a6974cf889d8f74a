"""With a missing, unknown, expired, deleted or insufficient token, no route changes or reveals data."""

import asyncio
import json
from datetime import UTC, datetime, timedelta

import pytest

from kvnode.server.api.http.route_permissions import data_permissions_only, no_permission
from kvnode.server.core.acl.models import Token, hashed, to_document
from kvnode.server.core.store.commands.acl import AclPut, AclWrite, read_acl_index

NARROW = 'key_prefix "other/" { policy = "write" } node_prefix "other" { policy = "write" }'
"""Rules that allow none of the attempted requests."""
SECRET_TEXT = b"hush"

ATTEMPTS = {
    # Each request, and the rules that it requires.
    "GET /v1/kv/b/x": 'key "b/x" { policy = "read" }',
    "GET /v1/kv/b/x?raw": 'key_prefix "b/" { policy = "read" }',
    "GET /kv/b/x": 'key_prefix "" { policy = "read" }',
    "GET /kv/b/x?history": 'key "b/x" { policy = "read" }',
    "GET /v1/kv/b/x?as_of={index}": 'key "b/x" { policy = "read" }',
    "GET /v1/kv/b/?recurse": 'key_prefix "b/" { policy = "read" }',
    "GET /v1/kv/?keys": 'key_prefix "b/" { policy = "read" }',
    "GET /v1/kv/?keys&separator=/": 'key_prefix "b/" { policy = "read" }',
    "GET /kv/?keys&limit=10": 'key_prefix "b/" { policy = "read" }',
    "PUT /v1/kv/b/x": 'key "b/x" { policy = "write" }',
    "PUT /kv/b/x?ttl=60s": 'key "b/x" { policy = "write" }',
    "PUT /v1/kv/b/n?add=1": 'key "b/n" { policy = "write" }',
    "PUT /v1/kv/b/y?copy=b/x": 'key_prefix "b/" { policy = "write" }',
    "PUT /v1/kv/b/y/?move=b/&recurse": 'key_prefix "b/" { policy = "write" }',
    "DELETE /v1/kv/b/x": 'key "b/x" { policy = "write" }',
    "DELETE /v1/kv/b/?recurse": 'key_prefix "b/" { policy = "write" }',
    "PUT /v1/sensitive/b/x": 'key "b/x" { policy = "write" }',
    "PUT /v1/session/create": 'session_prefix "" { policy = "write" }',
    "PUT /v1/event/fire/deploy": 'event "deploy" { policy = "write" }',
    "PUT /v1/agent/service/register": 'service "web" { policy = "write" }',
    "PUT /v1/agent/maintenance?enable=true": 'node "kvnode-0" { policy = "write" }',
    "PUT /v1/catalog/deregister": 'node "kvnode-0" { policy = "write" }',
    "GET /v1/agent/self": 'agent "kvnode-0" { policy = "read" }',
    "GET /v1/agent/metrics": 'agent_prefix "" { policy = "read" }',
    "GET /metrics": 'agent_prefix "" { policy = "read" }',
    "GET /v1/operator/raft/configuration": 'operator = "read"',
    "GET /v1/operator/autopilot/configuration": 'operator = "read"',
    "PUT /v1/operator/autopilot/configuration": 'operator = "write"',
    "POST /v1/operator/raft/transfer-leader": 'operator = "write"',
    "GET /pods": 'operator = "read"',
    "GET /upgrade": 'operator = "read"',
    "GET /v1/snapshot?stale": 'acl = "write"',
    "PUT /v1/snapshot/confirm": 'acl = "write"',
    "GET /v1/acl/tokens": 'acl = "read"',
    "GET /v1/acl/policies": 'acl = "read"',
    "PUT /v1/acl/policy": 'acl = "write"',
    "PUT /v1/acl/token": 'acl = "write"',
    "POST /v1/query": 'query "q" { policy = "write" }',
}
BODIES = {
    "PUT /v1/agent/service/register": b'{"Name": "web"}',
    "PUT /v1/catalog/deregister": b'{"Node": "kvnode-0"}',
    "PUT /v1/operator/autopilot/configuration": b"{}",
    "PUT /v1/acl/policy": b'{"Name": "new"}',
    "PUT /v1/acl/token": b"{}",
    "POST /v1/query": b'{"Name": "q", "Service": {"Service": "web"}}',
    "PUT /v1/session/create": b"",
    "PUT /v1/kv/b/n?add=1": b"",
    "PUT /v1/kv/b/y?copy=b/x": b"",
    "PUT /v1/kv/b/y/?move=b/&recurse": b"",
}


async def expired(acl_client) -> str:
    """Store an expired token and return its secret."""
    secret = "22222222-2222-4222-8222-222222222222"
    accessor = "33333333-3333-4333-8333-333333333333"
    past = (datetime.now(UTC) - timedelta(seconds=1)).isoformat()
    may_all = (await acl_client.make("token", Policies=[{"Name": "global-management"}]))[
        "Policies"
    ][0]
    token = Token(accessor, hashed(secret), expires=past)
    token = token._replace(grants=token.grants._replace(policies=(may_all["ID"],)))
    store = acl_client.node.replica.store
    rows = (
        AclPut("token", accessor, to_document(token)),
        AclPut("secret", token.secret, accessor.encode()),
    )
    command = AclWrite(read_acl_index(store.engine.get), rows)
    acl_client.node.replica.apply(command)
    return secret


async def deleted(acl_client) -> str:
    token = await acl_client.make("token", Policies=[{"Name": "global-management"}])
    assert (await acl_client.request("GET", "/v1/kv/b/x", secret=token["SecretID"])).status == 200
    await acl_client.request("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    return token["SecretID"]


async def narrow(acl_client) -> str:
    return (await acl_client.token(NARROW))["SecretID"]


async def wrong(_) -> str:
    return "44444444-4444-4444-8444-444444444444"


async def none(_) -> str:
    return ""


@pytest.mark.parametrize("who", [none, wrong, expired, deleted, narrow])
@pytest.mark.parametrize("attempt", ATTEMPTS)
async def test_unauthorized_request_changes_and_reveals_nothing(acl_client, attempt, who):
    for key in (b"b/x", b"b/z"):
        await acl_client.request("PUT", f"/v1/kv/{key.decode()}", SECRET_TEXT)
    secret = await who(acl_client)
    store = acl_client.node.replica.store
    before = store.digest
    method, _, path = attempt.replace("{index}", str(store.data_index)).partition(" ")
    acl_client.node.replica.transfer_leadership = lambda _target, done: done(
        None, None
    )  # it has no peer
    response = await acl_client.request(method, path, BODIES.get(attempt, b"1"), secret)
    assert store.digest == before, "nothing was changed"
    assert response.status in {403, 404} or response.body in {b"[]", b"[]\n", b"0\n"}, response
    assert SECRET_TEXT not in response.body
    assert b"b/" not in response.body
    # The same request succeeds with the required permissions.
    allowed = (await acl_client.token(ATTEMPTS[attempt]))["SecretID"]
    response = await acl_client.request(method, path, BODIES.get(attempt, b"1"), allowed)
    assert response.status in {200, 409}, response


async def test_every_route_declares_its_permissions(acl_client):
    missing = [route.path for route in acl_client.node.server.router.routes if route.needs is None]
    assert not missing


async def test_unauthorized_restore_is_denied_before_the_upload(acl_client):
    """The upload would use disk space."""
    reader, writer = await acl_client.node.connect()
    writer.write(b"PUT /v1/snapshot HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n")
    async with asyncio.timeout(5):
        assert b" 403 " in await reader.readline()
    writer.close()


async def test_only_the_expected_routes_are_public(acl_client):
    opened = {
        route.path
        for route in acl_client.node.server.router.routes
        if route.needs is no_permission and not route.path.startswith("/v1/acl/")
    }
    assert opened == {
        "/", "/ui/", "/openapi.json", "/times", "/health", "/health/live", "/health/ready", "/health/leader",
        "/health/startup", "/v1/status/leader", "/v1/status/peers", "/v1/catalog/datacenters",
        "/v1/coordinate/datacenters", "/v1/coordinate/nodes",
        "/v1/coordinate/node/", "/v1/internal/ui/oidc-auth-methods",
    }  # fmt: skip
    assert data_permissions_only(None, None) == ()


OPERATIONS = [
    ({"Verb": "set", "Key": "b/x", "Value": "MQ=="}, "write"),
    ({"Verb": "cas", "Key": "b/x", "Value": "MQ==", "Index": 1}, "write"),
    ({"Verb": "delete", "Key": "b/x"}, "write"),
    ({"Verb": "delete-tree", "Key": "b/"}, "write"),
    ({"Verb": "delete-cas", "Key": "b/x", "Index": 1}, "write"),
    ({"Verb": "lock", "Key": "b/x", "Session": "x"}, "write"),
    ({"Verb": "unlock", "Key": "b/x", "Session": "x"}, "write"),
    ({"Verb": "get", "Key": "b/x"}, "read"),
    ({"Verb": "get-or-empty", "Key": "b/x"}, "read"),
    ({"Verb": "check-index", "Key": "b/x", "Index": 1}, "read"),
    ({"Verb": "check-session", "Key": "b/x", "Session": "x"}, "read"),
    ({"Verb": "check-not-exists", "Key": "b/x"}, "read"),
]


@pytest.mark.parametrize("beside", [None, {"Verb": "set", "Key": "a/x", "Value": "MQ=="}])
@pytest.mark.parametrize(("operation", "_needs"), OPERATIONS, ids=lambda o: str(o)[:30])
async def test_each_operation_of_a_transaction_is_authorized(acl_client, operation, _needs, beside):
    """The error is the same whether or not the key exists."""
    await acl_client.request("PUT", "/v1/kv/b/x", SECRET_TEXT)
    secret = (await acl_client.token('key_prefix "a/" { policy = "write" }'))["SecretID"]
    items = [{"KV": operation}] + ([{"KV": beside}] if beside else [])
    before = acl_client.node.replica.store.digest
    reported = []
    for key in (operation["Key"], "b/none/"):
        items[0] = {"KV": operation | {"Key": key}}
        response = await acl_client.request("PUT", "/v1/txn", json.dumps(items).encode(), secret)
        reported.append((response.status, response.body))
    assert acl_client.node.replica.store.digest == before
    assert reported[0] == reported[1]
    assert reported[0] == (
        409,
        b'{"Results":null,"Errors":[{"OpIndex":0,"What":"Permission denied"}]}',
    )


async def test_get_tree_returns_only_visible_keys(acl_client):
    for key in ("a/x", "a/hidden"):
        await acl_client.request("PUT", f"/v1/kv/{key}", SECRET_TEXT)
    rules = 'key_prefix "a/" { policy = "write" } key "a/hidden" { policy = "deny" }'
    secret = (await acl_client.token(rules))["SecretID"]
    tree = {"KV": {"Verb": "get-tree", "Key": "a/"}}
    for more in ([], [{"KV": {"Verb": "set", "Key": "a/y", "Value": "MQ=="}}]):
        response = await acl_client.request(
            "PUT", "/v1/txn", json.dumps([tree, *more]).encode(), secret
        )
        assert response.status == 200
        found = {item["KV"]["Key"] for item in response.json["Results"]}
        assert found == {"a/x"} | ({"a/y"} if more else set())
