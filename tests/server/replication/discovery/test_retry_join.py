"""``--retry-join``: address formats, and names that cover several nodes."""

import asyncio

import pytest
from structlog.testing import capture_logs

from kvnode.common.net.addresses import Address
from kvnode.errors import BadRequest, PeerUnreachable
from kvnode.server.replication.discovery import Discovery, DiscoverySettings
from kvnode.server.replication.discovery.retry_join import (
    ambiguous_seeds,
    parse_retry_join,
    peer_seeds_for_serf,
)

IPS = {"all": ["10.0.0.1", "10.0.0.2", "fd00::3"], "one": ["10.0.0.1"]}


async def resolve(address):
    if address.host not in IPS:
        raise PeerUnreachable("no such name", took_effect="no")
    return [Address(ip, address.port) for ip in IPS[address.host]]


async def places(*names):
    discovery = Discovery(DiscoverySettings(retry_join=names), resolve=resolve)
    found = asyncio.get_running_loop().create_future()
    discovery.discover(lambda addresses, _error: found.set_result(addresses))
    return discovery, await found


async def test_every_address_of_a_name_is_tried():
    _, found = await places("all:8301")
    assert found == ["all:8300", "10.0.0.1:8300", "10.0.0.2:8300", "[fd00::3]:8300", "all:8301"]
    _, found = await places("one", "gone", "10.0.0.9")
    assert found == ["one:8300", "gone:8300", "10.0.0.9:8300"], "names are looked up when dialled"


async def test_unreachable_address_is_logged_as_configured(monkeypatch):
    monkeypatch.setattr("kvnode.server.replication.discovery.unreachable.PATIENCE_S", 0.0)
    discovery, _ = await places("all:8301")
    with capture_logs() as logs:
        discovery.tried("10.0.0.2:8300", "refused")
        discovery.tried("10.0.0.1:8300", "refused")
    assert [entry["address"] for entry in logs] == ["all:8301"]


def test_addresses_are_parsed_with_and_without_a_port():
    values = [
        "kvnode-0",
        "kvnode-1.kvnode:8301",
        "10.0.0.1",
        "[fd00::1]:9000",
        "[fd00::2]",
        "fd00::3",
        "kvnode-2.kvnode.",
    ]
    assert [str(seed) for seed in parse_retry_join(values, 8300)] == [
        "kvnode-0:8300",
        "kvnode-1.kvnode:8301",
        "10.0.0.1:8300",
        "[fd00::1]:9000",
        "[fd00::2]:8300",
        "[fd00::3]:8300",
        "kvnode-2.kvnode:8300",
    ]


def test_the_order_is_kept_and_repetitions_and_blanks_are_dropped():
    """Templates produce empty values."""
    seeds = parse_retry_join(["b", "", " a ", "b:8300"], 8300)
    assert [str(seed) for seed in seeds] == ["b:8300", "a:8300"]


@pytest.mark.parametrize(
    "value", [":8300", "a:port", "a:99999", "a:-1", "[::1", "a b", "a:0", "provider=aws tag_key=x"]
)
def test_invalid_address_is_rejected_by_name(value):
    with pytest.raises(BadRequest, match="retry-join"):
        parse_retry_join([value], 8300)


@pytest.mark.parametrize(
    ("written", "serf_port", "found"),
    [
        (["a:8301", "b", "c:9000"], 0, {"a:8301": "a:8300"}),
        (["a:8301", "a:8300"], 0, {}),  # three nodes on one machine have these ports
        (["a:9301", "a:9311"], 9301, {"a:9301": "a:8300", "a:9311": "a:8310"}),
        (["[fd00::1]:8301"], 8301, {"[fd00::1]:8301": "[fd00::1]:8300"}),
        (["a:5"], 8301, {"a:5": "a:4"}),
        (["a:1"], 8301, {}),
    ],
)
def test_gossip_port_is_mapped_to_the_peer_port(written, serf_port, found):
    beside = peer_seeds_for_serf(parse_retry_join(written, 8300), 8300, serf_port)
    assert {str(seed): str(ours) for seed, ours in beside.items()} == found
    assert dict(ambiguous_seeds(written, 8300, serf_port)) == found
