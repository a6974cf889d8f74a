"""Tests of graceful shutdown: a draining node still responds, and then closes each connection."""

import asyncio
import socket

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from tests.support.server import HttpNode, Start


@pytest.mark.parametrize("path", ["/v1/kv/a", "/kv/a", "/v1/status/leader", "/health/live"])
async def test_draining_node_closes_connections_after_responding(node: HttpNode, path: str) -> None:
    """Otherwise a keep-alive client would keep using a pod that has left the Service."""
    reader, writer = await asyncio.open_connection("127.0.0.1", node.server.port)
    request = f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode()
    writer.write(request)
    first = await reader.readuntil(b"\r\n\r\n")
    assert b"Connection: close" not in first
    length = next(
        int(line[15:]) for line in first.splitlines() if line.startswith(b"Content-Length")
    )
    await reader.readexactly(length)
    node.server.start_draining()
    writer.write(request)
    response = await reader.read()
    assert response.split(b" ")[1] == first.split(b" ")[1]
    assert b"Connection: close" in response
    writer.close()


async def test_request_in_flight_at_shutdown_is_served(node: HttpNode) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", node.server.port)
    node.server.start_draining()
    closing = asyncio.create_task(node.server.close())
    await asyncio.sleep(0)
    writer.write(b"GET /health/live HTTP/1.1\r\nHost: a\r\n\r\n")
    assert (await reader.read()).startswith(b"HTTP/1.1 200")
    writer.close()
    await closing


async def request_large_value(
    node: HttpNode,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, bytes]:
    """Return a connection whose response exceeds the socket buffers, and the expected body."""
    value = b"v" * 8_000_000
    node.replica.apply(KvSet(b"a", value))
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 100_000)
    client.setblocking(False)
    await asyncio.get_running_loop().sock_connect(client, ("127.0.0.1", node.server.port))
    reader, writer = await asyncio.open_connection(sock=client)
    writer.write(b"GET /v1/kv/a?raw HTTP/1.1\r\nHost: a\r\n\r\n")
    await reader.readuntil(b"\r\n\r\n")
    return reader, writer, value


@pytest.mark.parametrize("fast_path", [True, False])
async def test_large_response_is_completed_at_shutdown(start: Start, fast_path: bool) -> None:
    node = await start(fast_path=fast_path)
    reader, writer, value = await request_large_value(node)
    closing = asyncio.create_task(node.server.close())
    assert await reader.read() == value
    writer.close()
    await closing


@pytest.mark.slow
@pytest.mark.parametrize("fast_path", [True, False])
async def test_shutdown_does_not_wait_for_a_client_that_does_not_read(
    start: Start, fast_path: bool
) -> None:
    node = await start(fast_path=fast_path, shutdown_s=120.0)
    _, writer, _ = await request_large_value(node)
    async with asyncio.timeout(30):
        await node.server.close()
    writer.close()
