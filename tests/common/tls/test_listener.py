"""``*`` listens on IPv6 and IPv4, as dual-stack pods require, or on IPv4 alone if the host has no IPv6."""

import asyncio
import socket
import ssl

import pytest

from kvnode.common.tls.listener import TlsListener
from kvnode.common.tls.plain import PlainListener
from kvnode.server.agent.startup.startup_probe import StartupProbeServer
from tests.support.ports import free_ports
from tests.support.waiting import HANG_S

needs_ipv6 = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this host has no IPv6")


class Echo(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport) or hasattr(transport, "write")
        self.write = transport.write

    def data_received(self, data: bytes) -> None:
        self.write(data)


async def check_echo(kind: str, hosts: tuple[str, ...]) -> None:
    """Listen on all addresses, and check that each of ``hosts`` gets a response."""
    (port,) = free_ports(1)
    listener: PlainListener | TlsListener
    if kind == "plain":
        listener = PlainListener(Echo)
    else:
        listener = TlsListener(
            ssl.create_default_context, Echo, lambda _: None, plain_response=lambda: b"",
            allow_plain=lambda: True,
        )  # fmt: skip
    await listener.start("*", port)
    try:
        for host in hosts:
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(b"hello")
            assert await reader.readexactly(5) == b"hello"
            writer.close()
            await writer.wait_closed()
    finally:
        listener.close()


@needs_ipv6
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@pytest.mark.parametrize("kind", ["plain", "tls"])
def test_both_families_are_served(kind: str, loop: str) -> None:
    pytest.importorskip(loop).run(check_echo(kind, ("127.0.0.1", "::1")))


def test_a_host_without_ipv6_serves_ipv4(monkeypatch: pytest.MonkeyPatch) -> None:
    """``PreferDualStack`` must work on single-stack clusters too."""

    class Ipv4Only(socket.socket):
        def __init__(self, family: int = socket.AF_INET, *more: int, **named: int) -> None:
            if family == socket.AF_INET6:
                raise OSError(97, "Address family not supported by protocol")
            super().__init__(family, *more, **named)

    monkeypatch.setattr(socket, "socket", Ipv4Only)
    asyncio.run(check_echo("tls", ("127.0.0.1",)))


@needs_ipv6
def test_startup_probes_are_served_on_both_families() -> None:
    (port,) = free_ports(1)
    probes = StartupProbeServer("n0", "*", port, None)
    probes.open()
    try:
        for host in ("127.0.0.1", "::1"):
            with socket.create_connection((host, port), timeout=HANG_S) as client:
                client.sendall(b"GET /health/live HTTP/1.1\r\nHost: n0\r\n\r\n")
                assert client.recv(100).startswith(b"HTTP/1.1 200")
    finally:
        probes.close()


@pytest.mark.parametrize("waiting_max", [8, 256])
def test_burst_of_connections_is_accepted_in_few_iterations(waiting_max: int) -> None:
    """A client behind the burst has to wait this long. uvloop alone needs one iteration per connection."""
    created = []

    async def connect() -> int:
        listener = PlainListener(lambda: created.append(Echo()) or created[-1], waiting_max)
        await listener.start("127.0.0.1", 0, 256)
        clients = [socket.create_connection(("127.0.0.1", listener.port)) for _ in range(200)]
        iterations = 0
        while len(created) < len(clients):
            await asyncio.sleep(0)
            iterations += 1
            assert len(listener._waiting) <= waiting_max
        listener.close()
        await listener.wait_closed()
        for client in clients:
            client.setblocking(False)
            client.send(b"x")
            assert await asyncio.get_running_loop().sock_recv(client, 1) == b"x"
            client.close()
        for each in created:
            each.write.__self__.close()
        return iterations

    assert pytest.importorskip("uvloop").run(connect()) < (20 if waiting_max == 256 else 150)
