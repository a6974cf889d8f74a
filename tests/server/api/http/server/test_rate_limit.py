"""Tests of per-client limits, which affect neither other clients nor probes."""

import asyncio

import pytest

from tests.server.api.http.server.raw_http import request, talk, until_closed
from tests.support.acl.client import AclClient
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import read_response
from tests.support.server import Start
from tests.support.waiting import until


@pytest.fixture(params=[True, False], ids=["fast", "aiohttp"])
def fast_path(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


async def test_client_with_too_many_connections_gets_429(start: Start, fast_path: bool) -> None:
    """The message and status are Consul's. On both servers, closing a connection frees its slot."""
    node = await start(client_connections_max=2, fast_path=fast_path)
    kept = [await node.connect() for _ in range(2)]
    for _, writer in kept:
        writer.write(request("GET", "/v1/kv/a") + request("GET", "/v1/status/leader"))
    for reader, _ in kept:
        assert [(await read_response(reader)).status for _ in range(2)] == [404, 200]
    for path in ("/v1/kv/a", "/pods"):
        reader, writer = await node.connect()
        writer.write(request("GET", path))
        response = await read_response(reader)
        assert response.status == 429
        assert "Your IP is issuing too many concurrent connections" in response.text
        assert await until_closed(reader) == b""
        writer.close()
    assert (await talk(node, request("GET", "/health/live")))[0].status == 200
    assert node.server.recorder.exceeded["connections"] == 3
    for _, writer in kept:
        writer.close()
    await until(lambda: node.server.admission_control.connections == 0)
    assert (await talk(node, request("GET", "/v1/kv/a")))[0].status == 404


async def test_client_above_its_request_rate_gets_429(start: Start, fast_path: bool) -> None:
    """As in Consul, the burst is ten seconds' worth, and reads and writes are counted separately."""
    node = await start(
        client_requests_mode="enforcing",
        client_writes_per_s=0.3,
        client_reads_per_s=0.1,
        fast_path=fast_path,
    )
    reader, writer = await node.connect()
    writer.write(request("PUT", "/v1/kv/a", b"1") * 4 + request("GET", "/kv/a") * 2)
    responses = [await read_response(reader) for _ in range(4)]
    assert [response.status for response in responses] == [200, 200, 200, 429]
    assert (
        responses[-1].text == "rate limit exceeded, try again later or against a different server"
    )
    assert responses[-1].headers["retry-after"] == "1"
    if not fast_path:  # the body was not read, so the connection was closed
        reader, writer = await node.connect()
        writer.write(request("GET", "/kv/a") * 2)
    assert [(await read_response(reader)).status for _ in range(2)] == [200, 429]
    assert len(node.replica.commands) == 3, "a rejected write has no effect"
    for path in ("/health/live", "/health", "/metrics", "/v1/status/leader"):
        writer.write(request("GET", path))
        assert (await read_response(reader)).status == 200, "probes have no limit"
    assert node.server.recorder.exceeded == {"connections": 0, "read": 1, "write": 1}
    writer.close()


@pytest.mark.parametrize(
    "path", ["/ui/api/previews", "/ui/api/permissions", "/v1/acl/templated-policy/preview/a"]
)
async def test_query_by_post_counts_as_a_read(start: Start, path: str) -> None:
    node = await start(
        client_requests_mode="enforcing", client_writes_per_s=0.001, client_reads_per_s=0.001
    )
    for _ in range(2):
        await talk(node, request("POST", path, b"[]"))
    assert (await talk(node, request("PUT", "/v1/kv/a", b"1")))[0].status == 200
    assert node.server.recorder.exceeded == {"connections": 0, "read": 1, "write": 0}


async def test_only_a_transaction_that_writes_counts_as_a_write(
    start: Start, fast_path: bool
) -> None:
    node = await start(
        client_requests_mode="enforcing",
        client_writes_per_s=0.001,
        client_reads_per_s=0.001,
        fast_path=fast_path,
    )
    read = b'[{"KV":{"Verb":"get-or-empty","Key":"a"}}]'
    writes = (
        b'[{"KV":{"Verb":"set","Key":"a"}}]',
        b'[{"KV":{"Verb":"get","Key":"a"}},{"kv":{"Verb":"get","verb":"delete","Key":"a"}}]',
        b'[{"Node":{"Verb":"delete","Node":{"Node":"n"}}}]',
        b"[1]",
    )
    statuses = [
        (await talk(node, request("PUT", "/v1/txn", body)))[0].status
        for body in (read, read, *writes)
    ]
    assert statuses == [200, 429, 200, 429, 429, 429]
    assert node.server.recorder.exceeded == {"connections": 0, "read": 1, "write": 3}


async def test_token_bucket_refills(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    node = await start(client_requests_mode="enforcing", client_reads_per_s=1.0)
    loop = asyncio.get_running_loop()
    raw_request = request("GET", "/kv/a")
    assert [a.status for a in await talk(node, raw_request * 11, 11)] == [404] * 10 + [429]
    limits = node.server.clients
    assert limits is not None
    monkeypatch.setattr(limits, "_time", lambda: loop.time() + 3)
    assert [a.status for a in await talk(node, raw_request * 4, 4)] == [404] * 3 + [429]


async def test_a_permissive_limit_only_counts(start: Start) -> None:
    node = await start(client_requests_mode="permissive", client_reads_per_s=0.1)
    assert [a.status for a in await talk(node, request("GET", "/kv/a") * 3, 3)] == [404] * 3
    assert node.server.recorder.exceeded["read"] == 2


async def test_each_token_has_its_own_limit(start: Start, fast_path: bool) -> None:
    """Clients behind a proxy share an address. Unknown tokens share the limit of their address."""
    node = await start(
        acl_enabled=True,
        acl_initial_management=MANAGEMENT,
        client_requests_mode="enforcing",
        client_reads_per_s=0.2,
        fast_path=fast_path,
    )
    acl_client = AclClient(node)
    other = (await acl_client.token(""))["SecretID"]
    for secret in (MANAGEMENT, other):
        responses = [await acl_client.request("GET", "/v1/kv/a", secret=secret) for _ in range(3)]
        assert [response.status for response in responses] == [404, 404, 429]
    responses = [
        await acl_client.request("GET", "/v1/kv/a", secret=f"made-up-{n}") for n in range(3)
    ]
    assert [response.status for response in responses] == [403, 403, 429]
