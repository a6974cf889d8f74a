"""HTTP and TCP checks against real sockets: their results, and which results are written."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from kvnode.agent import health_checks
from kvnode.agent.health_checks import CheckRunner, ProbeResult, ResultCounter
from kvnode.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.store.encoding.catalog import Check, CheckDefinition
from kvnode.store.encoding.catalog import Service as ServiceRecord
from kvnode.tls.authority import make_ca, make_certificate
from kvnode.tls.ssl_context import trusting_context
from tests.http.fake_replica import FakeReplica


@pytest.fixture
async def replica() -> FakeReplica:
    return FakeReplica()


@pytest.fixture
async def runner(
    replica: FakeReplica, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[CheckRunner]:
    monkeypatch.setattr(health_checks, "INTERVAL_MIN_S", 0.02)
    monkeypatch.setattr(health_checks, "POLL_S", 0.01)
    made = CheckRunner(replica, "kvnode-0")
    yield made
    await made.close()


class Service:
    """A server that sends a preset response on each connection, and counts the connections."""

    def __init__(self) -> None:
        self.answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
        self.answers: Iterator[bytes] = iter(())
        """Responses that are sent before the default one."""
        self.asked: list[bytes] = []
        self.port = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                self.asked.append(await reader.readuntil(b"\r\n\r\n"))
                writer.write(next(self.answers, self.answer))
                await writer.drain()
        finally:
            writer.close()


@pytest.fixture
async def service() -> AsyncIterator[Service]:
    made = Service()
    server = await asyncio.start_server(made.serve, "127.0.0.1", 0)
    made.port = server.sockets[0].getsockname()[1]
    yield made
    server.close()
    await server.wait_closed()


def check(kind: str, target: str, **definition: object) -> Check:
    looks = CheckDefinition(**{kind: target}, interval_ns=1, **definition)  # type: ignore[arg-type]
    return Check("kvnode-0", "c", "c", type=kind, definition=looks, is_local=True)


@pytest.mark.parametrize(
    ("status", "found"),
    [(200, "passing"), (204, "passing"), (429, "warning"), (404, "critical"), (503, "critical")],
)
async def test_response_status_determines_the_check_status(
    runner: CheckRunner, service: Service, status: int, found: str
) -> None:
    service.answer = b"HTTP/1.1 %d X\r\nContent-Length: 2\r\n\r\nok" % status
    if status == 204:
        service.answer = b"HTTP/1.1 204 X\r\n\r\n"
    url = f"http://127.0.0.1:{service.port}/h"
    finding = await runner.probe(check("http", url, header=(("X-A", ("1",)),)))
    assert finding.status == found
    assert finding.output.startswith(f"HTTP GET {url}: {status} X Output: ")
    assert b"GET /h HTTP/1.1\r\n" in service.asked[0]
    assert b"X-A: 1\r\n" in service.asked[0]


async def test_cookies_are_not_passed_to_other_checks(
    runner: CheckRunner, service: Service
) -> None:
    service.answer = b"HTTP/1.1 204 X\r\nSet-Cookie: session=secret; Path=/\r\n\r\n"
    url = f"http://localhost:{service.port}/"  # aiohttp stores no cookies for IP addresses
    await runner.probe(check("http", url + "a", header=(("Cookie", ("own=1",)),)))
    await runner.probe(check("http", url + "b"))
    assert b"Cookie: own=1\r\n" in service.asked[0]
    assert b"cookie" not in service.asked[1].lower()


async def test_hanging_checks_of_one_service_do_not_starve_others(
    runner: CheckRunner, replica: FakeReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    running: list[Check] = []
    changed = asyncio.Event()

    async def hang(probed: Check) -> None:
        running.append(probed)
        changed.set()
        try:
            await asyncio.Future()
        finally:
            running.remove(probed)
            changed.set()

    async def expect(names: list[str]) -> None:
        async with asyncio.timeout(30):
            while [probed.service_name for probed in running] != names:
                changed.clear()
                await changed.wait()

    def register(name: str, count: int) -> None:
        template = check("tcp", "127.0.0.1:1")._replace(service_id=name, service_name=name)
        checks = tuple(template._replace(check_id=f"{name}{number}") for number in range(count))
        record = ServiceRecord("kvnode-0", name, name)
        replica.write(Register("kvnode-0", service=record, checks=checks), lambda _r, _e: None)

    monkeypatch.setattr(runner, "probe", hang)
    register("slow", 2 * health_checks.PROBES_MAX)
    runner.start()
    slow = ["slow"] * health_checks.SERVICE_PROBES_MAX
    await expect(slow)
    register("other", 1)
    await expect([*slow, "other"])
    replica.write(Deregister("kvnode-0", service_id="slow"), lambda _r, _e: None)
    await expect(["other"])


async def test_a_body_and_another_method_are_sent(runner: CheckRunner, service: Service) -> None:
    url = f"http://127.0.0.1:{service.port}/"
    assert (await runner.probe(check("http", url, method="put", body="hi"))).status == "passing"
    assert service.asked[0].startswith(b"PUT / HTTP/1.1\r\n")


async def test_long_response_is_truncated(runner: CheckRunner, service: Service) -> None:
    service.answer = b"HTTP/1.1 200 OK\r\nContent-Length: 99999\r\n\r\n" + b"x" * 99_999
    finding = await runner.probe(check("http", f"http://127.0.0.1:{service.port}/"))
    assert len(finding.output) == health_checks.OUTPUT_BYTES_MAX


@pytest.mark.parametrize("kind", ["http", "tcp"])
async def test_closed_port_is_critical(runner: CheckRunner, kind: str) -> None:
    listener = await asyncio.start_server(lambda _r, _w: None, "127.0.0.1", 0)
    port = listener.sockets[0].getsockname()[1]
    listener.close()
    await listener.wait_closed()
    target = f"127.0.0.1:{port}" if kind == "tcp" else f"http://127.0.0.1:{port}/"
    assert (await runner.probe(check(kind, target))).status == "critical"


@pytest.mark.parametrize("target", ["nonsense", "http://", "http://[::1", "ftp://h/"])
async def test_invalid_address_is_critical(runner: CheckRunner, target: str) -> None:
    for kind in ("http", "tcp"):
        assert (await runner.probe(check(kind, target))).status == "critical"


async def test_timeout_is_critical(runner: CheckRunner, service: Service) -> None:
    service.answer = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"
    url = f"http://127.0.0.1:{service.port}/"
    finding = await runner.probe(check("http", url, timeout_ns=50_000_000))
    assert finding.status == "critical"


async def test_open_tcp_port_passes(runner: CheckRunner, service: Service) -> None:
    target = f"127.0.0.1:{service.port}"
    assert await runner.probe(check("tcp", target)) == (
        "passing",
        f"TCP connect {target}: Success",
    )


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110  # another task changes the condition
            await asyncio.sleep(0.01)


async def test_only_changes_are_written(
    replica: FakeReplica, runner: CheckRunner, service: Service
) -> None:
    def status() -> str:
        found = replica.store.catalog().check("kvnode-0", "c")
        return found.status if found is not None else ""

    looked = check("http", f"http://127.0.0.1:{service.port}/")
    foreign = looked._replace(check_id="foreign", is_local=False)
    replica.write(Register("kvnode-0", checks=(looked, foreign)), lambda _r, _e: None)
    runner.start()
    await until(lambda: status() == "passing")
    seen = len(service.asked)
    await until(lambda: len(service.asked) > seen + 3)
    assert sum(isinstance(command, UpdateCheck) for command in replica.commands) == 1
    service.answer = b"HTTP/1.1 500 X\r\nContent-Length: 0\r\n\r\n"
    await until(lambda: status() == "critical")
    replica.write(Deregister("kvnode-0", check_id="c"), lambda _r, _e: None)
    await until(lambda: not status())
    await asyncio.sleep(0.05)
    seen = len(service.asked)
    await asyncio.sleep(0.1)
    assert len(service.asked) <= seen + 1
    assert all(
        command.check_id == "c" for command in replica.commands if isinstance(command, UpdateCheck)
    )


@pytest.mark.parametrize(
    ("thresholds", "began", "found", "became"),
    [
        ((0, 0, 0), "passing", "pcpw", "pcpw"),
        ((0, 0, 3), "passing", "pcccpccp", "p--cp--p"),
        ((0, 1, 3), "passing", "pcccp", "pwwcp"),
        ((3, 0, 0), "critical", "pcppp", "pc--p"),
        ((2, 0, 2), "critical", "cpcpp", "c---p"),
    ],
)
def test_a_status_changes_at_its_thresholds(
    thresholds: tuple[int, int, int], began: str, found: str, became: str
) -> None:
    """The thresholds are for passing, warning and critical. A dash means no status change."""
    names = {"p": "passing", "w": "warning", "c": "critical"}
    definition = CheckDefinition("http://h/")._replace(
        success_before_passing=thresholds[0],
        failures_before_warning=thresholds[1],
        failures_before_critical=thresholds[2],
    )
    tally = ResultCounter(Check("n", "c", "c", began, definition=definition))
    results = [tally.record(ProbeResult(names[letter], "")) for letter in found]
    assert [result.status[0] if result else "-" for result in results] == list(became)


async def test_single_failure_is_tolerated_with_a_threshold_of_three(
    replica: FakeReplica, runner: CheckRunner, service: Service
) -> None:
    def status() -> str:
        found = replica.store.catalog().check("kvnode-0", "c")
        return found.status if found is not None else ""

    url = f"http://127.0.0.1:{service.port}"
    replica.write(
        Register("kvnode-0", checks=(check("http", url, failures_before_critical=3),)),
        lambda _r, _e: None,
    )
    runner.start()
    await until(lambda: status() == "passing")
    good, bad = service.answer, b"HTTP/1.1 500 X\r\nContent-Length: 0\r\n\r\n"
    service.answers = iter([bad, bad, good, bad, bad, good])
    seen = len(service.asked)
    await until(lambda: len(service.asked) > seen + 7)
    assert sum(isinstance(command, UpdateCheck) for command in replica.commands) == 1
    assert status() == "passing"
    service.answer = bad
    await until(lambda: status() == "critical")


async def test_redirects_are_followed_unless_disabled(
    runner: CheckRunner, service: Service
) -> None:
    url = f"http://127.0.0.1:{service.port}"
    service.answer = b"HTTP/1.1 302 Found\r\nLocation: /x\r\nContent-Length: 0\r\n\r\n"
    finding = await runner.probe(check("http", url, disable_redirects=True))
    assert finding.status == "critical"
    assert ": 302 Found" in finding.output
    assert len(service.asked) == 1
    await runner.probe(check("http", url))
    assert len(service.asked) > 2


@pytest.mark.parametrize("kind", ["tcp", "http"])
async def test_certificate_is_verified_against_the_configured_name(
    runner: CheckRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, kind: str
) -> None:
    authority = make_ca()
    pair = make_certificate(authority, "db", ("db.example",))
    for name, content in (("ca", authority.cert), ("cert", pair.cert), ("key", pair.key)):
        (tmp_path / name).write_bytes(content)
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(tmp_path / "cert", tmp_path / "key")
    monkeypatch.setattr(
        health_checks, "trusting_context", partial(trusting_context, str(tmp_path / "ca"))
    )
    made = Service()
    server = await asyncio.start_server(made.serve, "127.0.0.1", 0, ssl=serving)
    target = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    if kind == "http":
        target = f"https://{target}/"
    looked = check(kind, target, tcp_use_tls=kind == "tcp")

    async def status(**changes: object) -> str:
        definition = looked.definition._replace(**changes)
        return (await runner.probe(looked._replace(definition=definition))).status

    assert await status() == "critical"
    assert await status(tls_server_name="db.example") == "passing"
    assert await status(tls_server_name="other.example") == "critical"
    assert await status(tls_skip_verify=True) == "passing"
    server.close()


async def test_many_checks_are_read_in_pages_and_not_reread_immediately(
    replica: FakeReplica, runner: CheckRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health_checks, "PAGE_SIZE", 10)
    one = check("tcp", "127.0.0.1:1")  # it is never run
    checks = tuple([one._replace(check_id=f"c{number}") for number in range(100)])
    replica.store.apply_batch([(10, Register("kvnode-0", checks=checks))])
    learning, iterations = asyncio.create_task(runner._refresh(0.0)), 0
    while not learning.done():
        await asyncio.sleep(0)
        iterations += 1
        if iterations == 5:  # it was read already
            replica.store.apply_batch([(11, Deregister("kvnode-0", check_id="c0"))])
    assert iterations >= 10
    for now, followed in ((9 * health_checks.REST_S, 100), (11 * health_checks.REST_S, 99)):
        await runner._refresh(now)
        assert len(runner._scheduled) == followed
