import asyncio
import socket
import threading

import pytest

from kvnode.common.net.addresses import Address, is_ip
from kvnode.errors import PeerUnreachable
from kvnode.server.replication.transport import resolve as module
from kvnode.server.replication.transport.resolve import (
    LOOKUPS_MAX,
    ThreadResolver,
    parse_candidates,
)
from tests.support.waiting import HANG_S


@pytest.fixture
def lookups(monkeypatch):
    """Replace ``getaddrinfo`` with lookups that block until ``unblocked`` is set."""

    class Lookups:
        unblocked = threading.Event()
        names: list[str] = []  # noqa: RUF012 - fresh for each test
        result: object = [(0, 0, 0, "", ("10.0.0.1", 0)), (0, 0, 0, "", ("10.0.0.1", 0))]

        def getaddrinfo(self, host, *args, **kwargs):
            self.names.append(host)
            self.unblocked.wait(HANG_S)
            if isinstance(self.result, Exception):
                raise self.result
            return self.result

    made = Lookups()
    made.names = []
    made.unblocked = threading.Event()
    monkeypatch.setattr(module.socket, "getaddrinfo", made.getaddrinfo)
    yield made
    made.unblocked.set()


async def test_ip_literals_are_not_resolved(lookups):
    resolver = ThreadResolver()
    for host in ("127.0.0.1", "::1", "fe80::1%eth0"):
        assert await resolver(Address(host, 5)) == [Address(host, 5)]
    assert lookups.names == []
    assert not is_ip("kvnode-0")


async def test_lookups_of_one_name_share_one_thread(lookups):
    resolver = ThreadResolver()
    waiting = [asyncio.create_task(resolver(Address("h", port))) for port in (1, 2)]
    await asyncio.sleep(0)
    lookups.unblocked.set()
    assert await asyncio.gather(*waiting) == [[Address("10.0.0.1", 1)], [Address("10.0.0.1", 2)]]
    assert lookups.names == ["h"]
    await resolver(Address("h", 1))
    assert lookups.names == ["h", "h"], "results must not be cached (RC-53)"


async def test_number_of_stuck_lookups_is_limited(lookups):
    """A dead name server must not cause one thread per dial."""
    resolver = ThreadResolver()
    waiting = [asyncio.create_task(resolver(Address(f"h{n}", 1))) for n in range(LOOKUPS_MAX)]
    await asyncio.sleep(0)
    with pytest.raises(PeerUnreachable):
        await resolver(Address("one more", 1))
    lookups.unblocked.set()
    await asyncio.gather(*waiting)


@pytest.mark.parametrize("error", [socket.gaierror(-2, "unknown"), UnicodeError("label too long")])
async def test_unknown_names_are_unreachable_peers(lookups, error):
    lookups.result = error
    lookups.unblocked.set()
    with pytest.raises(PeerUnreachable, match="cannot resolve"):
        await ThreadResolver()(Address("h", 1))


async def test_canceled_caller_does_not_affect_the_others(lookups):
    resolver = ThreadResolver()
    one, other = (asyncio.create_task(resolver(Address("h", 1))) for _ in range(2))
    await asyncio.sleep(0)
    one.cancel()
    await asyncio.sleep(0)
    lookups.unblocked.set()
    assert await other


def test_malformed_and_duplicate_candidates_are_skipped():
    assert parse_candidates(("a:1", "nonsense", "a:1", "[::1]:2")) == [
        Address("a", 1),
        Address("::1", 2),
    ]
    assert len(parse_candidates(tuple(f"h{n}:1" for n in range(100)))) == 8


def test_sources_expire_and_are_limited():
    now = 0.0
    sources = module.Sources(lambda: now)
    for number in range(module.SOURCES_MAX + 1):
        sources.record(str(number), "pod:8300", "10.0.0.7")
    sources.record("1", "10.0.0.1:8300", "10.0.0.7")  # an IP address needs no fallback
    assert sources.get("0") is sources.get("1") is None
    assert sources.get("2")[:2] == (Address("pod", 8300), "10.0.0.7")
    now = module.SOURCE_TTL_S
    assert sources.get("2") is None
