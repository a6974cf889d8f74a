"""HTTP limits on buffered responses, headers and connections, and the exemption of health probes."""

import asyncio
import socket
from contextlib import suppress

import pytest

from kvnode.server.api.http.admission import REJECTED_CONNECTIONS_MAX, AdmissionControl
from tests.support.server import HttpNode, Start, start
from tests.support.waiting import until

__all__ = ["start"]  # the fixture

VALUE = b"x" * 400_000


def silent(node: HttpNode, requests: bytes) -> socket.socket:
    """Open a connection that sends requests and never reads."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    sock.connect(("127.0.0.1", node.server.port))
    sock.sendall(requests)
    sock.setblocking(False)
    return sock


def get(path: str, extra: str = "") -> bytes:
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n{extra}\r\n".encode()


async def store_value(node: HttpNode) -> None:
    assert (await node.request("PUT", "/v1/kv/big", body=VALUE)).body == b"true"


@pytest.mark.ci_cases(1)
@pytest.mark.integration
@pytest.mark.parametrize("fast_path", [True, False])
async def test_unread_responses_are_limited_and_evicted(start: Start, fast_path: bool) -> None:
    """Without this limit, 100 clients that did not read used 500 MB (RC-67)."""
    bound = 4_000_000
    node = await start(fast_path=fast_path, pending_bytes_max=bound)
    await store_value(node)
    admission_control = node.server.admission_control
    clients = [silent(node, get("/v1/kv/big?raw") * 16) for _ in range(40)]
    most = 0

    def watched() -> bool:
        nonlocal most
        most = max(most, admission_control.response_bytes)
        return 2 * most > bound and 2 * admission_control.response_bytes <= bound

    await until(watched)
    assert most <= bound + 2 * len(VALUE), most
    # A client that reads is eventually served, because the slowest ones are disconnected.
    response = await node.request("GET", "/v1/kv/big?raw")
    assert response.status == 200
    assert response.body == VALUE
    for client in clients:
        client.close()
    await until(lambda: admission_control.response_bytes == 0)


@pytest.mark.parametrize("fast_path", [True, False])
async def test_read_is_rejected_with_retry_after_when_response_buffers_are_full(
    start: Start, fast_path: bool
) -> None:
    """The status is 500 under /v1 and 429 on kvnode's own routes. Responses are never truncated."""
    node = await start(fast_path=fast_path, pending_bytes_max=600_000)
    await store_value(node)
    node.server.admission_control.response_bytes = 300_000
    rejected = await node.request("GET", "/v1/kv/big?raw")
    assert (rejected.status, rejected.headers["retry-after"]) == (500, "1")
    rejected = await node.request("GET", "/kv/big")
    assert (rejected.status, rejected.headers["retry-after"]) == (429, "1")
    assert (await node.request("PUT", "/v1/kv/small", body=b"1")).body == b"true"
    assert (await node.request("GET", "/v1/kv/small?raw")).body == b"1"
    node.server.admission_control.response_bytes = 0
    assert (await node.request("GET", "/v1/kv/big?raw")).body == VALUE


@pytest.mark.parametrize("long_linger", [False, True])
async def test_slow_headers_time_out(
    start: Start, monkeypatch: pytest.MonkeyPatch, long_linger: bool
) -> None:
    """Otherwise slow clients could use up all connections.

    Further bytes must not trigger a connection reset, or the client might never see the response.
    """
    monkeypatch.setattr(
        "kvnode.server.api.http.server.fast_path.connection.LINGER_S", 60.0 if long_linger else 0.1
    )
    node = await start(receive_timeout_s=0.3)
    reader, writer = await node.connect()
    writer.write(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n")

    async def drip() -> None:
        while True:
            writer.write(b"X-A: b\r\n")
            await asyncio.sleep(0.05)

    task = asyncio.create_task(drip())
    response = await asyncio.wait_for(reader.read(), 10)
    assert response.startswith(b"HTTP/1.1 408 "), response
    if long_linger:
        for _ in range(5):
            await asyncio.sleep(0.05)
            assert not writer.is_closing()
        writer.close()
    task.cancel()
    await until(lambda: node.server.admission_control.connections == 0)


@pytest.mark.gate
@pytest.mark.integration
async def test_header_timeout_does_not_include_keep_alive_idle_time(start: Start) -> None:
    """The header timeout starts at the request's first byte, not at the previous response."""
    node = await start(receive_timeout_s=0.4)
    reader, writer = await node.connect()
    for _ in range(2):
        writer.write(get("/v1/status/leader"))
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 5)
        await reader.readexactly(int(head.lower().split(b"content-length: ")[1].split(b"\r\n")[0]))
        await asyncio.sleep(0.6)
    writer.write(b"GET /v1/sta")
    assert (await asyncio.wait_for(reader.read(), 5)).startswith(b"HTTP/1.1 408 ")


async def test_oversized_headers_are_rejected(start: Start) -> None:
    """The total size is limited, in addition to the length and number of lines."""
    node = await start(header_bytes_max=4000, url_bytes_max=1000)
    reader, writer = await node.connect()
    writer.write(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n")
    writer.write((b"X-A: " + b"v" * 900 + b"\r\n") * 8)
    response = await asyncio.wait_for(reader.readuntil(b"\r\n"), 5)
    assert response.startswith((b"HTTP/1.1 431 ", b"HTTP/1.1 400 ")), response


@pytest.mark.parametrize(
    ("bound", "refused"), [(3, 3), (1000, 1000), (20_000, REJECTED_CONNECTIONS_MAX)]
)
def test_number_of_connections_awaiting_rejection_is_limited(bound: int, refused: int) -> None:
    admission_control = AdmissionControl(connections_max=bound, requests_max=1, bytes_max=1)
    admission_control.connections = bound
    assert admission_control.is_full
    admission_control.connections = bound + refused
    assert not admission_control.is_crowded
    admission_control.connections += 1
    assert admission_control.is_crowded


async def test_connection_over_the_rejection_limit_replaces_the_oldest(start: Start) -> None:
    """Otherwise silent connections would keep probes and renewals out."""
    node = await start(http_connections_max=2)
    idle_sockets = [await node.connect() for _ in range(4)]
    await until(lambda: node.server.admission_control.connections == 4)
    assert (await node.request("GET", "/v1/status/leader")).status == 200
    with suppress(ConnectionError):
        # This is shorter than the timeout for a silent connection that awaits its rejection.
        assert await asyncio.wait_for(idle_sockets[2][0].read(), 2) == b""
    for _, kept in idle_sockets:
        kept.close()


async def test_probes_succeed_at_the_connection_limit(start: Start) -> None:
    """Killing a pod because it is busy would increase the load on the others."""
    node = await start(http_connections_max=3)
    taken = [await node.connect() for _ in range(3)]
    await until(lambda: node.server.admission_control.connections >= 3)
    rejected = await node.request("GET", "/v1/kv/a")
    assert rejected.status == 500
    for path in ("/health", "/health/live", "/health/ready", "/metrics"):
        reader, writer = await node.connect()
        writer.write(get(path) + get("/v1/status/leader"))
        response = await asyncio.wait_for(reader.read(), 5)
        assert response.startswith(b"HTTP/1.1 200 "), response
        assert response.count(b"HTTP/1.1 ") == 1, "only the probe may be served"
    for _, writer in taken:
        writer.close()


async def test_probes_succeed_at_the_request_limit(start: Start) -> None:
    node = await start(requests_max=2)
    node.replica.held = []
    held = []
    for _ in range(2):
        _, writer = await node.connect()
        writer.write(get("/v1/kv/a"))
        held.append(writer)
    await until(lambda: node.server.admission_control.requests >= 2)
    assert (await node.request("GET", "/v1/kv/a")).status == 500
    assert (await node.request("GET", "/health/live")).status == 200
    assert (await node.request("GET", "/metrics")).status == 200
    node.replica.release()
