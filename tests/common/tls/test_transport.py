"""Server-side TLS on asyncio and uvloop: half-close works, and no data is truncated."""

import asyncio
import random
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import product
from typing import cast

import pytest

from kvnode.common.tls.contexts import TlsFiles, build
from kvnode.common.tls.listener import HandshakeRejection, TlsListener
from tests.support.certificates import Files
from tests.support.http.half_open import CLOSINGS, HalfOpen
from tests.support.waiting import HANG_S, until

Run = Callable[[Awaitable[None]], None]


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Run:
    return cast("Run", pytest.importorskip(request.param).run)


class Application(asyncio.Protocol):
    """Records protocol events. The test writes the responses."""

    def __init__(self, *, expects_error: bool = False) -> None:
        self.expects_error = expects_error
        self.received = b""
        self.ended = asyncio.Event()
        self.lost = asyncio.Event()
        self.pauses = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self.received += data
        if self.pauses:
            self.transport.pause_reading()

    def eof_received(self) -> bool:
        assert not self.ended.is_set(), "EOF was delivered twice"
        self.ended.set()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        assert isinstance(exc, ssl.SSLError) if self.expects_error else exc is None
        self.lost.set()


@asynccontextmanager
async def serve(
    files: Files, application: Application, *, shutdown_timeout_s: float = 5.0, verify: bool = False
) -> AsyncIterator[tuple[int, list[HandshakeRejection]]]:
    """Serve one application. Yield the port and the list of rejected connections."""
    contexts = build(TlsFiles(cert=files.cert, key=files.key, ca=files.ca, verify_clients=verify))
    rejected: list[HandshakeRejection] = []
    listener = TlsListener(
        lambda: contexts.http,
        lambda: application,
        rejected.append,
        plain_response=lambda: b"",
        shutdown_timeout_s=shutdown_timeout_s,
    )
    await listener.start("127.0.0.1", 0)
    try:
        async with asyncio.timeout(HANG_S):
            yield listener.port, rejected
    finally:
        listener.close()
        await listener.wait_closed()


def trusting(files: Files) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=files.ca)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("closing", CLOSINGS)
def test_half_closed_client_gets_its_response(
    run: Run, files: Files, closing: str, version: ssl.TLSVersion
) -> None:
    async def scenario() -> None:
        application = Application()
        context = trusting(files)
        context.minimum_version = context.maximum_version = version
        async with serve(files, application) as (port, _), HalfOpen(port, context) as client:
            client.send(b"question", close=closing)
            await application.ended.wait()
            assert application.received == b"question"
            await asyncio.sleep(0.02)  # a FIN may come later than the close_notify
            application.transport.write(b"a" * 100_000)
            application.transport.close()
            assert await client.read() == b"a" * 100_000
            await application.lost.wait()

    run(scenario())


def test_eof_is_deferred_while_reading_is_paused(run: Run, files: Files) -> None:
    async def scenario() -> None:
        application = Application()
        application.pauses = True
        async with (
            serve(files, application) as (port, _),
            HalfOpen(port, trusting(files)) as client,
        ):
            client.send(b"question", close="close_notify and FIN")
            await until(lambda: application.received)
            await asyncio.sleep(0.02)
            assert not application.ended.is_set()
            application.transport.resume_reading()
            await application.ended.wait()
            application.transport.write(b"answer")
            application.transport.close()
            assert await client.read() == b"answer"

    run(scenario())


def test_data_after_close_notify_is_discarded(run: Run, files: Files) -> None:
    async def scenario() -> None:
        application = Application()
        async with (
            serve(files, application) as (port, _),
            HalfOpen(port, trusting(files)) as client,
        ):
            client.send(b"question", close="close_notify")
            client.writer.write(b"x" * 5_000_000)
            await client.writer.drain()
            await application.ended.wait()
            application.transport.write(b"answer")
            assert application.received == b"question"
            application.transport.close()
            assert await client.read() == b"answer"

    run(scenario())


def test_close_does_not_truncate_the_response_to_a_slow_client(run: Run, files: Files) -> None:
    async def scenario() -> None:
        application = Application()
        sent = b"a" * 8_000_000
        async with (
            serve(files, application, shutdown_timeout_s=0.05) as (port, _),
            HalfOpen(port, trusting(files), receive_bytes=100_000) as client,
        ):
            client.send(b"question")
            await until(lambda: application.received)
            application.transport.write(sent)
            application.transport.close()
            await asyncio.sleep(0.2)
            assert await client.read() == sent

    run(scenario())


def test_client_that_never_closes_is_disconnected(run: Run, files: Files) -> None:
    async def scenario() -> None:
        application = Application()
        async with (
            serve(files, application, shutdown_timeout_s=0.05) as (port, _),
            HalfOpen(port, trusting(files)),
        ):
            await until(lambda: hasattr(application, "transport"))
            application.transport.close()
            await application.lost.wait()

    run(scenario())


def test_records_are_delivered_whole_wherever_the_stream_is_split(run: Run, files: Files) -> None:
    async def scenario() -> None:
        application = Application()
        async with (
            serve(files, application) as (port, _),
            HalfOpen(port, trusting(files)) as client,
        ):
            client.send(b"ready")
            await until(lambda: application.received)
            for size, cut in product((1, 600, 16_384, 40_000), (0, 3, 5, 30, -1)):
                application.received, sent = b"", random.Random(size).randbytes(size)
                records = client.encrypt(b"first") + client.encrypt(sent)
                for part in (records[:cut], records[cut:]):
                    application.transport.data_received(part)
                assert application.received == b"first" + sent
            application.transport.abort()
            await application.lost.wait()

    run(scenario())


def test_tampered_record_closes_the_connection(run: Run, files: Files) -> None:
    async def scenario() -> None:
        application = Application(expects_error=True)
        async with (
            serve(files, application) as (port, _),
            HalfOpen(port, trusting(files)) as client,
        ):
            client.writer.write(b"\x17\x03\x03\x00\x20" + b"x" * 32)
            await application.lost.wait()
            assert application.received == b""
            with pytest.raises(ssl.SSLError, match=r"(?i)bad record mac"):
                await client.read()

    run(scenario())


def test_rejected_client_receives_a_tls_alert(run: Run, files: Files, tmp_path) -> None:
    other = Files(tmp_path / "other")
    other.issue("second", hosts=(), server=False)

    async def scenario() -> None:
        context = trusting(files)
        context.load_cert_chain(other.cert, other.key)
        async with serve(files, Application(), verify=True) as (port, rejected):
            with pytest.raises(ssl.SSLError, match=r"(?i)unknown ca"):
                async with HalfOpen(port, context) as client:
                    await client.read()
            assert len(rejected) == 1

    run(scenario())
