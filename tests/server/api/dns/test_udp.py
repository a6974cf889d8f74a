"""The UDP listener: source addresses and its time budget."""

import asyncio
import socket
from contextlib import closing

import pytest

from kvnode.common.scheduling.budget import TimeBudget
from kvnode.server.api.dns.udp import Send, UdpListener
from tests.support.work import Counted, measure


def loopback_socket(family: int, host: str) -> socket.socket:
    """Create a socket that receives only from the loopback interface, even on a wildcard address."""
    sock = socket.socket(family, socket.SOCK_DGRAM)
    sock.setblocking(False)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        sock.bind((host, 0))
    except (AttributeError, OSError) as error:
        sock.close()
        pytest.skip(f"cannot bind to {host} on the loopback interface: {error}")
    return sock


@pytest.mark.parametrize(
    ("family", "wildcard", "source", "destination"),
    [(socket.AF_INET, "0.0.0.0", "127.0.0.1", "127.0.0.2"), (socket.AF_INET6, "::", "::1", "::1")],
)
async def test_response_comes_from_the_queried_address(
    family: int, wildcard: str, source: str, destination: str
) -> None:
    with loopback_socket(family, source) as client:
        server = loopback_socket(family, wildcard)
        address = (destination, server.getsockname()[1])
        with closing(UdpListener(server, lambda data, send: send(data.upper()), TimeBudget(1))):
            client.sendto(b"query", address)
            response, sender = await asyncio.get_running_loop().sock_recvfrom(client, 100)
    assert (response, sender[:2]) == (b"QUERY", address)


async def test_waiting_datagrams_share_a_time_budget() -> None:
    counted, done = Counted(), asyncio.Event()

    def handle(data: bytes, _: Send) -> None:
        counted.now += 1
        if data == b"last":
            done.set()

    with loopback_socket(socket.AF_INET, "127.0.0.1") as client:
        server = loopback_socket(socket.AF_INET, "127.0.0.1")
        with closing(UdpListener(server, handle, TimeBudget(0))):
            for data in [*[b""] * 9, b"last"]:
                client.sendto(data, server.getsockname())
            await measure(counted, done.wait)
    assert (counted.most, counted.all) == (1, 10)
