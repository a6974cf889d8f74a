"""ACL behaviour of current Consul releases that the comparison with Consul 1.8 does not cover."""

import json
from datetime import UTC, datetime

import pytest
from structlog.testing import capture_logs

from kvnode.server.core.acl.builtin import READ_ONLY_ID
from tests.support.acl.client import secret_for, start_with_acls
from tests.support.acl.logins import CONFIG, login, signed

READ_ONLY = "builtin/global-read-only"


@pytest.fixture
async def acl_client(start):
    return await start_with_acls(start)


async def test_read_only_policy_is_built_in(acl_client):
    assert (await acl_client.request("GET", f"/v1/acl/policy/name/{READ_ONLY}")).json[
        "ID"
    ] == READ_ONLY_ID
    assert (await acl_client.request("DELETE", f"/v1/acl/policy/{READ_ONLY_ID}")).status == 500
    await acl_client.make("auth-method", Name="m", Type="jwt", Config=CONFIG)
    await acl_client.make("binding-rule", AuthMethod="m", BindType="policy", BindName=READ_ONLY)
    for token in (
        await acl_client.make("token", Policies=[{"Name": READ_ONLY}]),
        (await login(acl_client, signed())).json,
    ):
        secret = token["SecretID"]
        assert (await acl_client.request("PUT", "/v1/kv/a", b"1", secret)).status == 403
        assert (await acl_client.request("GET", "/v1/kv/a", secret=secret)).status == 404
        assert (await acl_client.request("GET", "/v1/acl/policies", secret=secret)).json[1][
            "Name"
        ] == READ_ONLY


async def test_token_can_live_for_years(acl_client):
    token = await acl_client.make("token", ExpirationTTL="87600h")
    assert (datetime.fromisoformat(token["ExpirationTime"]) - datetime.now(UTC)).days > 3600


@pytest.mark.parametrize("target", [{"CheckID": "c"}, {"ServiceID": "db"}])
async def test_node_write_allows_deregistering_its_services(acl_client, target):
    check = {"CheckID": "c", "ServiceID": "db"}
    body = {"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "db"}, "Check": check}
    assert (
        await acl_client.request("PUT", "/v1/catalog/register", json.dumps(body).encode())
    ).status == 200
    removal = json.dumps({"Node": "n", **target}).encode()
    for node, status in (("other", 403), ("n", 200)):
        secret = await secret_for(acl_client, f'node "{node}" {{ policy = "write" }}')
        assert (
            await acl_client.request("PUT", "/v1/catalog/deregister", removal, secret)
        ).status == status
    assert (await acl_client.request("GET", "/v1/health/node/n")).json == []


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("check/pass/service:web", b""),
        ("check/update/service:web", b'{"Status": "passing"}'),
        ("check/register", b'{"Name": "c", "TTL": "1m", "ServiceID": "web"}'),
        ("service/maintenance/web?enable=true", b""),
        ("service/deregister/web", b""),
    ],
)
async def test_service_token_learns_that_its_registration_is_gone(acl_client, path, body):
    secret = await secret_for(acl_client, 'service "web" { policy = "write" }')
    expected = await acl_client.request("PUT", f"/v1/agent/{path}", body)
    response = await acl_client.request("PUT", f"/v1/agent/{path}", body, secret)
    assert (response.status, response.body) == (expected.status, expected.body)


async def test_monitor_needs_agent_read_and_its_audit_events_operator_read(start):
    async def follow(_level, _as_json, with_audit, _with_recent):
        yield b"audit" if with_audit else b"plain"

    acl_client = await start_with_acls(start, context={"follow_log": follow})
    for rules, body in (
        ('agent "kvnode-0" { policy = "read" }', b"plain"),
        ('agent "kvnode-0" { policy = "read" } operator = "read"', b"audit"),
        ('operator = "read"', b"Permission denied"),
        ('agent "other" { policy = "read" }', b"Permission denied"),
    ):
        secret = await secret_for(acl_client, rules)
        assert (await acl_client.request("GET", "/v1/agent/monitor", secret=secret)).body == body


async def test_denial_names_the_permission_in_a_header(acl_client):
    secret = await secret_for(acl_client, 'key "other" { policy = "read" }')
    txn = '[{"KV": {"Verb": "delete", "Key": "a"}}, {"KV": {"Verb": "get", "Key": "a"}}]'
    for method, path, body, lacks in (
        ("GET", "/v1/kv/app/a", b"", "key:read"),
        ("GET", "/v1/watch/app/", b"", "key:read"),
        ("DELETE", "/kv/app/?recurse", b"", "key:write"),
        ("PUT", "/v1/session/create", b"", "session:write"),
        ("GET", "/v1/acl/tokens", b"", "acl:read"),
        ("PUT", "/v1/txn", txn, "key:read, key:write"),
    ):
        response = await acl_client.request(method, path, body, secret=secret)
        assert response.headers["x-kvnode-lacks"] == lacks


async def test_restore_is_audited_once(acl_client):
    with capture_logs() as logs:
        await acl_client.request("PUT", "/v1/snapshot", b"not an archive")
    assert [entry["event"] for entry in logs].count("access_granted") == 1
