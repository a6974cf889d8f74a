"""Probes are served while a node opens its data."""

import asyncio
import http.client
import socket
import ssl
import urllib.error
import urllib.request
from contextlib import closing, suppress
from pathlib import Path

import pytest

from kvnode.server.agent.startup import startup_probe
from kvnode.server.agent.startup.startup_probe import StartupProbeServer
from tests.support.chaos.machines import lacks_strace, tool
from tests.support.deployment.api_server import certificates
from tests.support.ports import free_ports
from tests.support.processes import Node
from tests.support.server import HttpNode as ServerNode
from tests.support.waiting import HANG_S, block_until


def get(url: str, context: ssl.SSLContext | None = None) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(url, timeout=HANG_S, context=context) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


@pytest.fixture
def long_startup(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(startup_probe, "HOLD_S", 0.1)


@pytest.mark.usefixtures("long_startup")
def test_probes_are_served_and_the_port_is_released() -> None:
    (port,) = free_ports(1)
    probes = StartupProbeServer("n0", "127.0.0.1", port, None)
    probes.open()
    try:
        probes.report("loading a snapshot, 35 MiB so far")
        url = f"http://127.0.0.1:{port}"
        assert get(f"{url}/health/live")[0] == 200
        for path, word in (("/startup", "started"), ("/ready", "ready"), ("", "ready")):
            status, body = get(f"{url}/health{path}")
            assert status == 503
            assert body.startswith(f"not {word}: started\nFAIL started: loading a snapshot, 35 MiB")
        # This response keeps Consul's clients from dropping their locks, and lets kvnode's client
        # retry.
        assert get(f"{url}/v1/kv/a") == (500, "No cluster leader")
        status, body = get(f"{url}/kv/a")
        assert status == 503
        assert "nothing was stored" in body
    finally:
        probes.close()
    with socket.create_server(("127.0.0.1", port)):
        probes.close()


@pytest.mark.usefixtures("long_startup")
def test_write_with_a_body_gets_a_complete_response() -> None:
    """After a connection reset, the client could not know whether its write was stored."""
    (port,) = free_ports(1)
    probes = StartupProbeServer("n0", "127.0.0.1", port, None)
    probes.open()
    try:
        request = urllib.request.Request(
            f"http://127.0.0.1:{port}/v1/kv/a", data=b"v" * 400_000, method="PUT"
        )
        with pytest.raises(urllib.error.HTTPError) as rejected:
            urllib.request.urlopen(request, timeout=HANG_S)
        with rejected.value as response:
            assert response.read() == b"No cluster leader"
            assert response.headers["Retry-After"] == "1"
            assert response.headers["X-Kvnode-Node"] == "n0"
    finally:
        probes.close()


def test_silent_or_malformed_client_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(startup_probe, "_CLIENT_S", 0.1)
    (port,) = free_ports(1)
    probes = StartupProbeServer("n0", "127.0.0.1", port, None)
    probes.open()
    try:
        silent = socket.create_connection(("127.0.0.1", port))
        for rubbish in (b"x", b"\r\n\r\n", b"\x00" * 50_000, b"GET\r\n\r\n"):
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(rubbish)
        assert get(f"http://127.0.0.1:{port}/health/live")[0] == 200
        silent.close()
    finally:
        probes.close()


@pytest.mark.parametrize("iterations", range(8))
@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
def test_clients_that_connect_during_the_handover_are_disconnected(
    iterations: int, secure: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Accepting takes several event-loop iterations, and the server may close after any of them."""
    monkeypatch.setattr(startup_probe, "_SHUTDOWN_TIMEOUT_S", 0.01)
    (port,) = free_ports(1)
    clients: list[socket.socket] = []

    class Server(StartupProbeServer):
        async def _end(self, *, hands_over: bool) -> None:
            clients.extend(socket.create_connection(("127.0.0.1", port), HANG_S) for _ in range(4))
            for _ in range(iterations):
                await asyncio.sleep(0)
            await super()._end(hands_over=hands_over)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    probes = Server("n0", "127.0.0.1", port, (lambda: context) if secure else None)
    probes.open()
    probes.close()
    assert clients
    for client in clients:
        with client, suppress(ConnectionResetError):
            assert client.recv(1) == b""


def test_port_in_use_or_disabled_is_not_an_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for port in (taken.getsockname()[1], 0, -1):
            probes = StartupProbeServer("n0", "127.0.0.1", port, None)
            probes.open()
            probes.close()


def test_probe_server_uses_https_if_the_node_does(tmp_path: Path) -> None:
    ca, crt, key = certificates(tmp_path, ["127.0.0.1"])
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(crt, key)
    (port,) = free_ports(1)
    probes = StartupProbeServer("n0", "127.0.0.1", port, lambda: server)
    probes.open()
    try:
        with socket.create_connection(("127.0.0.1", port)) as plain:
            plain.sendall(b"GET / HTTP/1.1\r\n\r\n")
        client = ssl.create_default_context(cafile=str(ca))
        client.verify_flags &= ~ssl.VERIFY_X509_STRICT  # this CA has no key usage extension
        assert get(f"https://127.0.0.1:{port}/health/live", client)[0] == 200
    finally:
        probes.close()


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
async def test_main_server_serves_the_held_requests(
    secure: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup_probe, "HOLD_S", 2 * HANG_S)
    ca, crt, key = certificates(tmp_path, ["127.0.0.1"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(crt, key)
    trust = ssl.create_default_context(cafile=str(ca))
    trust.verify_flags &= ~ssl.VERIFY_X509_STRICT
    tls = (lambda: context) if secure else None
    (port,) = free_ports(1)
    url = f"{'https' if secure else 'http'}://127.0.0.1:{port}"
    value = b"v" * 400_000
    node = ServerNode(context={"tls": tls})
    with closing(StartupProbeServer("n0", "127.0.0.1", port, tls)) as probes:
        probes.open()
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=trust if secure else None
        )
        writer.write(b"PUT /v1/kv/a HTTP/1.0\r\nContent-Length: 400000\r\n\r\n" + value)
        assert (await asyncio.to_thread(get, f"{url}/health/live", trust))[0] == 200
        probes.hand_over()
        socket.create_connection(("127.0.0.1", port)).close()  # the port stays open
        await node.start(port, probes.sockets)
        await probes.resume(node.server.make_protocol)
    try:
        assert (await reader.read()).strip().endswith(b"true")
        assert await asyncio.to_thread(get, f"{url}/v1/kv/a?raw", trust) == (200, value.decode())
    finally:
        writer.close()
        await node.close()
    socket.create_server(("127.0.0.1", port)).close()


def test_failed_startup_rejects_the_held_requests() -> None:
    (port,) = free_ports(1)
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=HANG_S)) as client:
        with closing(StartupProbeServer("n0", "127.0.0.1", port, None)) as probes:
            probes.open()
            client.request("PUT", "/v1/kv/a")
            assert get(f"http://127.0.0.1:{port}/health/live")[0] == 200
        assert client.getresponse().read() == b"No cluster leader"


@pytest.mark.integration
@pytest.mark.skipif(bool(lacks_strace()), reason=lacks_strace() or "strace")
def test_slow_startup_reports_its_progress(tmp_path: Path) -> None:
    """Each sync takes a third of a second, and probes are served from the first sync on."""
    http, peer = free_ports(2)
    node = Node("kvnode-0", tmp_path, http, peer, ["--bootstrap"])
    node.wrapper = [
        str(tool("strace")), "-D", "-f", "-o", "/dev/null", "-e", "trace=fsync",
        "-e", "inject=fsync:delay_exit=300000",
    ]  # fmt: skip
    node.start()
    seen: list[tuple[int, str]] = []

    def has_started() -> bool:
        with suppress(OSError):
            seen.append(get(f"{node.url}/health/startup"))
        return bool(seen) and seen[-1][0] == 200

    try:
        block_until(has_started, node.tail)
        waiting = [body for status, body in seen if status == 503]
        assert any("FAIL started: opening" in body for body in waiting), waiting[:3]
    finally:
        node.kill()
