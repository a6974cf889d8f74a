import asyncio
from dataclasses import replace

import pytest

from kvnode.common.net.addresses import Address
from kvnode.errors import BadRequest, PeerUnreachable
from kvnode.server.replication.discovery import discovery as module
from kvnode.server.replication.discovery.discovery import Discovery
from kvnode.server.replication.discovery.dns import DiscoverySettings, DnsResult

pytestmark = pytest.mark.usefixtures("virtual_time")

DNS = DiscoverySettings(join_srv="kvnode")


def found(*hosts, ttl_s=0.0):
    return DnsResult([Address(host, 8300) for host in hosts], ttl_s, "", False)


class Script:
    """Fake DNS rounds with preset results. ``unblocked`` delays them."""

    def __init__(self, *results):
        self.results = list(results)
        self.rounds = 0
        self.unblocked = asyncio.Event()
        self.unblocked.set()

    async def __call__(self, settings):
        self.rounds += 1
        await self.unblocked.wait()
        return self.results.pop(0) if len(self.results) > 1 else self.results[0]


@pytest.fixture(autouse=True)
def no_floor(monkeypatch):
    monkeypatch.setattr(module, "TTL_FLOOR_S", 0.0)


async def test_static_addresses_precede_dns_without_duplicates():
    script = Script(found("b", "a"))
    discovery = Discovery(replace(DNS, retry_join=("z", "a")), query_dns=script)
    assert await discovery.lookup() == ["z:8300", "a:8300", "b:8300"]


async def test_no_query_is_sent_without_join_srv():
    discovery = Discovery(
        DiscoverySettings(retry_join=("a",), peer_port=1), query_dns=Script(found("never"))
    )
    assert await discovery.lookup() == ["a:1"]


@pytest.mark.parametrize("failed", [True, False])
async def test_last_result_is_kept_when_dns_fails_or_is_empty(failed):
    """Only a non-empty DNS result replaces the known addresses (RC-56)."""
    script = Script(found("a", "b"), DnsResult([], 0.0, "why", failed), found("b"))
    discovery = Discovery(DNS, query_dns=script)
    assert await discovery.lookup() == ["a:8300", "b:8300"]
    assert await discovery.lookup() == ["a:8300", "b:8300"]
    assert (discovery.reason, discovery.failed) == ("why", failed)
    assert await discovery.lookup() == ["b:8300"]
    assert (discovery.reason, discovery.failed) == ("", False)


async def test_result_is_cached_for_its_clamped_ttl(monkeypatch):
    monkeypatch.setattr(module, "TTL_FLOOR_S", 60.0)
    script = Script(found("a", ttl_s=0.0))
    discovery = Discovery(DNS, query_dns=script)
    assert await discovery.lookup() == ["a:8300"]
    assert await discovery.lookup() == ["a:8300"]
    assert script.rounds == 1
    monkeypatch.setattr(module, "TTL_FLOOR_S", 0.05)
    monkeypatch.setattr(module, "TTL_CEILING_S", 0.1)
    script = Script(found("a", ttl_s=0.0), found("b", ttl_s=3600.0))
    discovery = Discovery(DNS, query_dns=script)
    async with asyncio.timeout(30):
        while script.rounds < 3:
            assert await discovery.lookup() == (["a:8300"] if script.rounds == 1 else ["b:8300"])
            await asyncio.sleep(0.01)


async def test_rounds_never_overlap():
    script = Script(found("a"))
    script.unblocked.clear()
    discovery = Discovery(DNS, query_dns=script)
    waiting = [asyncio.create_task(discovery.lookup()) for _ in range(5)]
    await asyncio.sleep(0)
    waiting[0].cancel()
    await asyncio.sleep(0)
    script.unblocked.set()
    results = await asyncio.gather(*waiting[1:])
    assert script.rounds == 1
    assert all(len(result) == 1 for result in results)


async def test_discover_calls_back_later_with_addresses():
    discovery = Discovery(DiscoverySettings(retry_join=("a",), peer_port=1))
    future = asyncio.get_running_loop().create_future()
    discovery.discover(lambda value, error: future.set_result((value, error)))
    assert not future.done(), "a completion never comes from inside the call"
    assert await future == (["a:1"], None)


async def test_close_cancels_pending_lookups():
    script = Script(found("a"))
    script.unblocked.clear()
    discovery = Discovery(DNS, query_dns=script)
    got = []
    discovery.discover(lambda value, error: got.append((value, error)))
    while not script.rounds:  # noqa: ASYNC110  # takes one or two iterations
        await asyncio.sleep(0)
    await discovery.close()
    assert got[0][0] is None
    assert isinstance(got[0][1], PeerUnreachable)
    await discovery.close()


def test_invalid_static_address_is_rejected_at_startup():
    with pytest.raises(BadRequest):
        Discovery(DiscoverySettings(retry_join=("a:b",)))


async def test_discovery_follows_a_real_server(server, settings):
    """The Service scales from no pods to three, and then DNS fails."""
    discovery = Discovery(settings())
    assert await discovery.lookup() == []
    server.pods("kvnode", 3)
    server.ttl = 0
    assert [seed.partition(".")[0] for seed in await discovery.lookup()] == [
        "kvnode-0",
        "kvnode-1",
        "kvnode-2",
    ]
    server.rcode = 2
    assert len(await discovery.lookup()) == 3
    assert discovery.failed
