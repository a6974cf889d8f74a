"""Both transports and both clients behave alike, against servers with scripted responses."""

import asyncio
import errno
import io
import json
import pickle
import signal
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from kvnode.client import ClientTls, KvnodeClient, SyncKvnodeClient
from kvnode.client.network import stalls
from kvnode.common.net import keepalive
from kvnode.errors import PeerUnreachable, RemoteProtocolError, Timeout, ValueTooLarge
from tests.client.scripted_server import TOKEN
from tests.support.certificates import Files, files
from tests.support.waiting import HANG_S

__all__ = ["files"]


Use = Callable[..., Awaitable[Any]]


@pytest.fixture(params=["aiohttp", "plain", "sync"])
def use(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Use:
    """Make calls with a new client, and return the last result. ``plain`` is that transport under asyncio."""
    monkeypatch.setattr(aiohttp.connector, "DefaultResolver", aiohttp.ThreadedResolver)

    def block(address: Any, *calls: Any, **options: Any) -> Any:
        with pickle.loads(pickle.dumps(SyncKvnodeClient(address, **options))) as kv:
            return [call(kv) for call in calls][-1]

    async def use(address: Any, *calls: Any, **options: Any) -> Any:
        calls, options = calls or (lambda kv: kv.put("a", ""),), {"idempotent": False} | options
        if request.param == "sync":
            return await asyncio.to_thread(block, address, *calls, **options)
        async with pickle.loads(pickle.dumps(KvnodeClient(address, **options))) as kv:
            if request.param == "plain":
                kv.requester.use_plain_sender()
            return [await call(kv) for call in calls][-1]

    return use


def response(body: bytes, status: int = 200, headers: bytes = b"") -> bytes:
    return b"HTTP/1.1 %d X\r\n%sContent-Length: %d\r\n\r\n%s" % (status, headers, len(body), body)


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


TRUE = response(b"true")
CHUNKED = (
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\ntr\r\n2;a=b\r\nue\r\n0\r\n\r\n"
)
FRAMINGS = {
    "length": TRUE,
    "chunks": CHUNKED,
    "trailer": CHUNKED[:-2] + b"Expires: never\r\n\r\n",
    "end of stream": b"HTTP/1.0 200 OK\r\n\r\ntrue",
    "continue": b"HTTP/1.1 100 Continue\r\n\r\n" + TRUE,
    "early hints": b"HTTP/1.1 103 Early Hints\r\nContent-Type: text/html\r\n\r\n" * 2 + TRUE,
}


@pytest.mark.parametrize("framing", FRAMINGS)
async def test_every_framing_is_read(use: Use, framing: str) -> None:
    async with serving(FRAMINGS[framing]) as (address, seen):
        assert await use(f"user:secret@{address}")
    assert b"Authorization: Basic dXNlcjpzZWNyZXQ=" in seen[0]


async def test_response_ends_where_the_next_one_begins(use: Use) -> None:
    calls = [
        lambda kv, m=method: kv.request(m, "/v1/a") for method in ("GET", "HEAD", "GET", "GET")
    ]
    empty = b"HTTP/1.1 204 No Content\r\n\r\n"
    async with serving(FRAMINGS["trailer"], TRUE[:-4], empty, TRUE) as (address, _):
        assert (await use(address, *calls)).body == b"true"


@pytest.mark.parametrize(
    "sent", [b"", TRUE[:-1], CHUNKED[:-5], CHUNKED[:20], CHUNKED[:17], FRAMINGS["continue"][:25]]
)
async def test_truncated_response_has_an_unknown_outcome(use: Use, sent: bytes) -> None:
    async with serving(sent) as (address, _):
        with pytest.raises(PeerUnreachable, match="the connection broke") as caught:
            await use(address)
    assert caught.value.took_effect == "unknown"


@pytest.mark.parametrize("sent", [b"SSH-2.0\r\n", TRUE.replace(b"4", b"-4")])
async def test_invalid_http_is_reported(use: Use, sent: bytes) -> None:
    async with serving(sent) as (address, _):
        with pytest.raises(RemoteProtocolError):
            await use(address)


@pytest.mark.parametrize("use", ["plain", "sync"], indirect=True)  # aiohttp may report the reset
async def test_rejection_during_an_upload_is_reported(use: Use) -> None:
    async with serving(response(b"too large", 413)) as (address, _):
        with pytest.raises(ValueTooLarge):
            await use(address, lambda kv: kv.put("a", bytes(16 << 20)))


@pytest.mark.slow
@pytest.mark.parametrize("use", ["aiohttp", "sync"], indirect=True)
async def test_upload_outlasts_a_pause_of_the_receiver(
    use: Use, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keepalive, "SILENCE_MAX_MS", 100)
    size = 8 << 20

    async def receive(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            await asyncio.sleep(1)
            await reader.readexactly(size)
            writer.write(response(b"", headers=b"X-Kvnode-Index: 7\r\n"))

    async with await asyncio.start_server(receive, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        assert (
            await use(address, lambda kv: kv.restore_snapshot(io.BytesIO(bytes(size)), size)) == 7
        )


def test_small_request_still_detects_a_dead_host() -> None:
    with socket.socket() as sock:
        for size, limit_ms in ((1 << 20, 0), (100, keepalive.SILENCE_MAX_MS)):
            keepalive.expect_body(sock, size)
            assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == limit_ms


async def test_tls_verifies_the_server(use: Use, files: Files) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    async with serving(response(b"true".rjust(300_000)), tls=context) as (address, _):
        for tls, why in (
            (ClientTls(), "not trusted"),
            (ClientTls(ca_file=files.ca, server_name="other.example"), "another name"),
        ):
            with pytest.raises(PeerUnreachable, match=why):
                await use(f"https://{address}", tls=tls, patient=False)
        assert await use(f"https://{address}", tls=ClientTls(ca_file=files.ca))


async def test_login_is_repeated_for_an_unknown_token(use: Use, tmp_path: Path) -> None:
    (proof := tmp_path / "proof").write_text("proof")
    token, unknown = response(json.dumps(TOKEN).encode()), response(b"ACL not found", 403)
    async with serving(token, unknown, token, TRUE, TRUE) as (address, seen):
        assert await use(address, auth_method="m", auth_token_file=str(proof))
    assert [b"s3cret" in header for header in seen] == [False, True, False, True, True]
    assert b"/logout" in seen[-1]


async def test_cookie_of_a_load_balancer_is_sent_back(use: Use) -> None:
    leader = response(b'"n2:8300"', headers=b"Set-Cookie: backend=2; Path=/\r\n")
    async with serving(leader, leader) as (address, seen):
        await use(address.replace("127.0.0.1", "localhost"), *[lambda kv: kv.leader()] * 2)
    assert [b"Cookie: backend=2" in header for header in seen] == [False, True]


async def test_gateway_that_passes_only_keys_is_used(
    use: Use, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(response(b"Forbidden", 403), TRUE) as (address, seen):
        monkeypatch.delenv("KVNODE_HTTP_ADDR", raising=False)
        monkeypatch.setenv("CONSUL_HTTP_ADDR", address)
        assert await use(None)
    assert seen[1].startswith(b"PUT /v1/kv/a")


async def test_frozen_node_causes_a_timeout_or_a_failover(
    use: Use, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stalls, "OVERDUE_S", 0.02)
    monkeypatch.setattr(stalls, "PROBE_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as server:
        frozen = f"127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(Timeout):
            await use(frozen, lambda kv: kv.get("a"), timeout_s="50ms")
        assert await use([frozen, address], idempotent=True)


@pytest.fixture
def dropping(address: str) -> Iterator[tuple[str, int]]:
    """A socket address on the port of ``address`` that drops packets, because its backlog is full."""
    target = "127.0.0.2", int(address.rpartition(":")[2])
    with ExitStack() as stack:
        stack.enter_context(socket.create_server(target, backlog=0))
        stack.enter_context(socket.create_connection(target))
        yield target


async def test_address_that_drops_packets_does_not_use_up_the_timeout(
    use: Use, dropping: tuple[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(PeerUnreachable, match="cannot connect in time") as caught:
        await use("{}:{}".format(*dropping), connect_timeout_s="50ms", patient=False)
    assert caught.value.took_effect == "no"
    targets = dropping, ("127.0.0.3", dropping[1]), ("127.0.0.1", dropping[1])  # the second refuses
    found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", target) for target in targets]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    assert await use(f"localhost:{dropping[1]}", connect_timeout_s=600)


async def test_frozen_clock_does_not_hang_a_call(
    use: Use, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As under freezegun. The lookup of a host name runs in another thread."""
    lookup, now = socket.getaddrinfo, time.monotonic()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *a, **k: time.sleep(0.02) or lookup(*a, **k))
    with monkeypatch.context() as patch:
        patch.setattr(time, "monotonic", lambda: now)
        assert await use(address.replace("127.0.0.1", "localhost"))


@pytest.mark.parametrize(
    "error",
    [TimeoutError("limit"), TimeoutError(errno.ETIMEDOUT, "limit"), OSError("limit"), ValueError("limit")],
)  # fmt: skip
@pytest.mark.parametrize("wait", ["lookup", "connection", "response", "feed"])
def test_error_of_a_signal_handler_propagates(
    address: str,
    dropping: tuple[str, int],
    error: Exception,
    wait: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    raised, thread = threading.Event(), threading.get_ident()

    def expire(_number: int, frame: Any) -> None:
        if not raised.is_set() and frame.f_code.co_name in ("first_ready", "<lambda>"):  # it waits
            raised.set()
            raise error

    def interrupt() -> None:
        while not raised.wait(0.01):
            signal.pthread_kill(thread, signal.SIGUSR1)

    if wait == "lookup":
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: raised.wait(HANG_S) and [])
    target = {"lookup": f"localhost:{dropping[1]}", "connection": "{}:{}".format(*dropping)}
    with ExitStack() as stack, SyncKvnodeClient(target.get(wait, address)) as kv:
        stack.callback(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, expire))
        if wait == "feed":
            (feed := kv.changes()).catch_up()
        (sender := threading.Thread(target=interrupt)).start()
        stack.callback(sender.join)
        stack.callback(raised.set)
        with pytest.raises(type(error)) as caught:
            next(feed) if wait == "feed" else kv.read("a", index=1 << 60, wait_s=HANG_S)
        assert caught.value is error
        if wait == "feed":
            kv.put("a", "1")
            assert next(feed).key == "a"
