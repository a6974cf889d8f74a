"""``/usage/cluster`` attributes the load to tokens, addresses and keys."""

import json
from typing import Any

import pytest

from kvnode.server.api.http.usage import SAMPLED_KEY_BYTES_MAX, Sample
from kvnode.server.api.http.usage_report import combine, main_request
from kvnode.server.core.acl.models import Token
from kvnode.server.replication.replica.member_reports import ClientUsage, Load, MainRequest
from tests.server.api.http.server.raw_http import request, talk
from tests.support.http.wire import read_response
from tests.support.server import HttpNode, Start
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")
ALL_KEYS = 'key_prefix "" { policy = "write" }'


async def create_token(node: HttpNode, name: str, rules: str = ALL_KEYS) -> Any:
    await node.request("PUT", "/v1/acl/policy", json.dumps({"Name": name, "Rules": rules}))
    body = json.dumps({"Description": name, "Policies": [{"Name": name}]})
    return (await node.request("PUT", "/v1/acl/token", body)).json


async def send(node: HttpNode, secret: str, path: str, method: str = "GET") -> int:
    headers = f"X-Consul-Token: {secret}\r\nAccept-Encoding: gzip\r\n".encode()
    return (await talk(node, request(method, path, None, headers)))[0].status


async def usage_of(node: HttpNode, query: str = "", **options: Any) -> Any:
    return (await node.request("GET", f"/usage/cluster{query}", **options)).json


@pytest.mark.parametrize("fast_path", [True, False])
async def test_large_poller_ranks_above_a_frequent_reader(start: Start, fast_path: bool) -> None:
    node = await start(acls=True, fast_path=fast_path)
    await node.request("PUT", "/v1/kv/app/large", "x" * 100_000)
    for name, count in (("large", 3), ("small", 30)):
        token = await create_token(node, name)
        for _ in range(count):
            await send(node, token["SecretID"], f"/v1/kv/app/{name}?raw")
    first = (await usage_of(node))["Tokens"][0]
    assert (first["Description"], first["MainRequest"]) == ("large", "GET /v1/kv/app/large")
    assert first["BytesPerSecond"] >= 300_000 / 20
    assert (first["DeniedPerSecond"], first["Status"]) == (0, "valid")
    names = [
        row["Description"] for row in (await node.request("GET", "/usage/clients")).json["Tokens"]
    ]
    assert names.index("small") < names.index("large"), "the released order ignores bytes"


async def test_deleted_token_is_named_and_unknown_ones_share_a_row(start: Start) -> None:
    node = await start(acls=True)
    token = await create_token(node, "billing")
    await send(node, token["SecretID"], "/v1/kv/a")
    await node.request("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    for secret in (token["SecretID"], "mistyped", "also-mistyped"):
        assert await send(node, secret, "/v1/kv/a") == 403
    usage = await usage_of(node)
    denied = [
        (row["Status"], row["Description"]) for row in usage["Tokens"] if row["DeniedPerSecond"]
    ]
    assert sorted(denied) == [("deleted", "billing"), ("unknown", "")]
    assert "mistyped" not in str(usage)


async def test_token_that_arrives_during_its_request_is_not_unknown(start: Start) -> None:
    node = await start(acls=True)
    secret = "5f1c0a52-7f0e-4f55-9d5b-0c6f3f6b2a11"
    await create_token(node, "keys")
    reader, writer = await node.connect()
    writer.write(
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nExpect: 100-continue\r\n"
        + f"X-Consul-Token: {secret}\r\n\r\n".encode()
    )
    assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 100")
    body = {"Description": "new", "SecretID": secret, "Policies": [{"Name": "keys"}]}
    await node.request("PUT", "/v1/acl/token", json.dumps(body))
    writer.write(b"x")
    assert (await read_response(reader)).status == 200
    writer.close()
    rows = (await usage_of(node))["Tokens"]
    assert {row["Status"] for row in rows} == {"valid"}
    assert [row["WritesPerSecond"] > 0 for row in rows if row["Description"] == "new"] == [True]


async def test_keys_descriptions_and_session_ids_are_not_disclosed(start: Start) -> None:
    node = await start(acls=True)
    reader, renewer = await create_token(node, "private-a"), await create_token(node, "private-b")
    operator = await create_token(node, "operator", 'operator = "read"')
    await send(node, reader["SecretID"], "/v1/kv/private")
    await send(node, renewer["SecretID"], "/v1/session/renew/private", "PUT")
    usage = await usage_of(node, token=operator["SecretID"])
    assert "private" not in str(usage)
    assert {"GET /v1/kv/(hidden)", "PUT /v1/session/renew/"} <= {
        row["MainRequest"] for row in usage["Tokens"]
    }
    assert await send(node, reader["SecretID"], "/usage/cluster") == 403


async def test_address_selects_its_tokens(start: Start) -> None:
    node = await start(acls=True)
    usage = await usage_of(node, "?address=::ffff:127.0.0.1")
    assert (len(usage["Tokens"]), usage["Anonymous"]) == (1, False)
    await node.request("GET", "/v1/kv/a", token="")
    assert (await usage_of(node, "?address=127.0.0.1"))["Anonymous"]
    assert (await usage_of(node, "?address=127.0.0.2"))["Tokens"] == []
    for invalid in ("", "web", "127.0.0.1:80"):
        assert (await node.request("GET", f"/usage/cluster?address={invalid}")).status == 400


def test_client_that_is_spread_over_nodes_ranks_by_its_sum() -> None:
    def client(key: str, cost: float) -> ClientUsage:
        return ClientUsage(key, "", "", "", Load(1, 0, 0, 0, 0, 0, 0, cost), MainRequest())

    combined = combine(
        {"n1": [client("local", 5), client("spread", 3)], "n2": [client("spread", 4)]}
    )
    assert [(each.total.key, each.total.load.cost) for each in combined] == [
        ("spread", 7),
        ("local", 5),
    ]


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ([b"a/hot", b"a/hot", b"b"], (b"a/hot", False)),
        ([b"a/jobs/1", b"a/jobs/2", b"a/b"], (b"a/jobs/", True)),
        ([b"a", b"b", b"c"], (b"", True)),
        ([b"a/"], (b"a/", False)),
        ([b"a/".ljust(SAMPLED_KEY_BYTES_MAX, b"x")], (b"a/", True)),
    ],
)
def test_main_request_names_a_key_or_its_folder(
    keys: list[bytes], expected: tuple[bytes, bool]
) -> None:
    samples = [Sample(0, 4, "PUT", key) for key in keys] + [Sample(0, 1, "GET", b"other")]
    assert main_request(samples) == ("PUT", *expected)


@pytest.mark.parametrize("policy", ["read", "list"])
async def test_key_list_policy_hides_the_main_key(start: Start, policy: str) -> None:
    node = await start(acls=True, acl_enable_key_list_policy=True)
    rules = 'operator = "read"\n' + ALL_KEYS.replace("write", policy)
    operator = await create_token(node, "operator", rules)
    await send(node, (await create_token(node, "app"))["SecretID"], "/v1/kv/private")
    usage = await usage_of(node, token=operator["SecretID"])
    assert ("private" in str(usage)) is (policy == "list")


async def test_expired_token_is_marked(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node = await start(acls=True)
    token = (await node.request("PUT", "/v1/acl/token", '{"ExpirationTTL": "1h"}')).json
    await send(node, token["SecretID"], "/v1/kv/a")
    assert {row["Status"] for row in (await usage_of(node))["Tokens"]} == {"valid"}
    monkeypatch.setattr(Token, "has_expired", lambda token, _now: bool(token.expires))
    statuses = {row["Accessor"]: row["Status"] for row in (await usage_of(node))["Tokens"]}
    assert statuses[token["AccessorID"]] == "expired"


@pytest.mark.parametrize("fast_path", [True, False])
async def test_open_connection_follows_its_secret_to_a_new_token(
    start: Start, fast_path: bool
) -> None:
    node = await start(acls=True, fast_path=fast_path)
    secret = "44444444-4444-4444-8444-444444444444"
    reader, writer = await node.connect()
    read = request("GET", "/v1/kv/a", None, f"X-Consul-Token: {secret}\r\n".encode())

    async def create(description: str) -> str:
        body = json.dumps({"SecretID": secret, "Description": description})
        return str((await node.request("PUT", "/v1/acl/token", body)).json["AccessorID"])

    async def connected_after_a_request() -> set[tuple[str, str]]:
        writer.write(read)
        await read_response(reader)
        tokens = (await usage_of(node))["Tokens"]
        ours = [row for row in tokens if row["Description"] in ("old", "new")]
        return {(row["Description"], row["Status"]) for row in ours if row["Connections"]}

    assert await connected_after_a_request() == set()
    old = await create("old")
    assert await connected_after_a_request() == {("old", "valid")}
    await node.request("DELETE", f"/v1/acl/token/{old}")
    assert await connected_after_a_request() == {("old", "deleted")}
    new = await create("new")
    assert await connected_after_a_request() == {("new", "valid")}

    await node.request("PUT", f"/limits/{new}?rate=0.001")
    await connected_after_a_request()  # uses the burst
    writer.write(read)
    await until(lambda: node.server.admission_control.delayed == 1)
    writer.close()


async def test_token_is_not_replaced_by_other_changes(start: Start) -> None:
    node = await start(acls=True)
    secret, access = (await create_token(node, "a"))["SecretID"], node.server.access
    assert access is not None
    token = access.find_token(secret)
    await create_token(node, "b")
    await node.request("PUT", "/v1/kv/a", "1")
    assert not access.is_replaced(secret, token)


@pytest.mark.parametrize("fast_path", [True, False])
@pytest.mark.parametrize("route", ["/v1/kv", "/kv"])
async def test_write_above_a_quota_counts_as_rejected(
    start: Start, fast_path: bool, route: str
) -> None:
    node = await start(fast_path=fast_path, value_bytes_max=1024)
    await node.request("PUT", "/quotas/a/b/?bytes=100")
    for size, is_counted in ((2000, False), (200, True)):  # the first exceeds the limit of a value
        assert (await node.request("PUT", f"{route}/a/b/c", "x" * size)).status == 413
        (address,) = (await usage_of(node))["Addresses"]
        assert bool(address["RejectedPerSecond"]) == is_counted
