"""The blocking transport, against servers with scripted responses."""

from __future__ import annotations

import asyncio
import json
import signal
import socket
import ssl
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from kvnode.client import ClientTls, SyncKvnodeClient, stalls
from kvnode.errors import PeerUnreachable, RemoteProtocolError, Timeout, ValueTooLarge
from tests.client.scripted_server import TOKEN
from tests.tls.conftest import Files, files

__all__ = ["files"]


def response(body: bytes, status: int = 200) -> bytes:
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


@asynccontextmanager
async def serving(
    *script: bytes, tls: ssl.SSLContext | None = None
) -> AsyncIterator[tuple[str, list[bytes]]]:
    """Send one response after each header, and disconnect after the last. Yield the address and headers."""
    seen: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(EOFError, OSError):
            while len(seen) < len(script):
                seen.append(await reader.readuntil(b"\r\n\r\n"))
                writer.write(script[len(seen) - 1])
        with suppress(OSError):
            await writer.wait_closed()

    async with (
        asyncio.TaskGroup() as tasks,
        await asyncio.start_server(
            lambda *pair: tasks.create_task(serve(*pair)), "127.0.0.1", 0, ssl=tls
        ) as server,
    ):
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", seen


async def put(address: str, value: bytes = b"", **options: object) -> bool:
    def call() -> bool:
        with SyncKvnodeClient(address, idempotent=False, **options) as kv:
            return kv.put("a", value)

    return await asyncio.to_thread(call)


CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\ntr\r\n2\r\nue\r\n0\r\n\r\n"


@pytest.mark.parametrize("sent", [response(b"true"), CHUNKED, b"HTTP/1.0 200 OK\r\n\r\ntrue"])
async def test_every_framing_is_read(sent: bytes) -> None:
    async with serving(sent) as (address, seen):
        assert await put(f"user:secret@{address}")
    assert b"Authorization: Basic dXNlcjpzZWNyZXQ=" in seen[0]


@pytest.mark.parametrize(
    "sent", [b"", response(b"true")[:-1], CHUNKED[:-5], CHUNKED[:20], CHUNKED[:17], CHUNKED[:5]]
)
async def test_truncated_response_has_an_unknown_outcome(sent: bytes) -> None:
    async with serving(sent) as (address, _):
        with pytest.raises(PeerUnreachable, match="the connection broke") as caught:
            await put(address)
    assert caught.value.took_effect == "unknown"


async def test_other_protocol_is_reported() -> None:
    async with serving(b"SSH-2.0\r\n") as (address, _):
        with pytest.raises(RemoteProtocolError, match="SSH"):
            await put(address)


async def test_rejection_during_an_upload_is_reported() -> None:
    async with serving(response(b"too large", 413)) as (address, _):
        with pytest.raises(ValueTooLarge):
            await put(address, bytes(16 << 20))


async def test_tls_verifies_the_server(files: Files) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    async with serving(response(b"true".rjust(300_000)), tls=context) as (address, _):
        for tls, why in (
            (ClientTls(), "not trusted"),
            (ClientTls(ca_file=files.ca, server_name="other.example"), "another name"),
        ):
            with pytest.raises(PeerUnreachable, match=why):
                await put(f"https://{address}", tls=tls, patient=False)
        assert await put(f"https://{address}", tls=ClientTls(ca_file=files.ca))


async def test_login_is_repeated_for_an_unknown_token(tmp_path: Path) -> None:
    (proof := tmp_path / "proof").write_text("proof")
    token, done = response(json.dumps(TOKEN).encode()), response(b"true")
    async with serving(token, response(b"ACL not found", 403), token, done, done) as (
        address,
        seen,
    ):
        assert await put(address, auth_method="m", auth_token_file=str(proof))
    assert [b"s3cret" in header for header in seen] == [False, True, False, True, True]
    assert b"/logout" in seen[-1]


def test_frozen_node_causes_a_timeout_or_a_failover(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stalls, "OVERDUE_S", 0.02)
    monkeypatch.setattr(stalls, "PROBE_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as server:
        frozen = f"127.0.0.1:{server.getsockname()[1]}"
        with SyncKvnodeClient(frozen, timeout_s="50ms") as kv, pytest.raises(Timeout):
            kv.get("a")
        with SyncKvnodeClient([frozen, address]) as kv:
            assert kv.put("a", "1")


def test_error_of_a_signal_handler_propagates_and_the_feed_resumes(address: str) -> None:
    def expire(*_arguments: object) -> None:
        raise TimeoutError("the application's limit")

    def wait() -> None:
        threading.Timer(0.02, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1)).start()
        next(feed)

    previous = signal.signal(signal.SIGUSR1, expire)
    try:
        with SyncKvnodeClient(address) as kv, kv.changes() as feed:
            feed.catch_up()
            with pytest.raises(TimeoutError, match="application"):
                wait()
            kv.put("a", "1")
            assert next(feed).key == "a"
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_cookie_of_a_load_balancer_is_sent_back() -> None:
    cookies = []

    class Balancer(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            cookies.append(self.headers["Cookie"])
            self.send_response(200)
            self.send_header("Set-Cookie", "backend=2; Path=/")
            self.send_header("X-Kvnode-Node", "n2")
            self.end_headers()
            self.wfile.write(b'"n2:8300"')

    with HTTPServer(("127.0.0.1", 0), Balancer) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with SyncKvnodeClient(f"127.0.0.1:{server.server_port}") as kv:
                assert kv.leader() == kv.leader() == "n2:8300"
        finally:
            server.shutdown()
    assert cookies == [None, "backend=2"]
