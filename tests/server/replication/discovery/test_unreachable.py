"""Unreachable join addresses are logged periodically."""

import asyncio

import pytest
from structlog.testing import capture_logs

from kvnode.server.replication.discovery import Discovery, DiscoverySettings
from kvnode.server.replication.discovery.unreachable import EVERY_S, PATIENCE_S, SilentAddresses

REFUSED = "h:8300: connection refused"


def logged(silence, address, problem, times):
    with capture_logs() as logs:
        for now in times:
            silence.note(address, problem, now)
    return [(entry["address"], entry["reason"], entry["for_s"]) for entry in logs]


def test_warning_is_delayed_and_then_rate_limited():
    silence = SilentAddresses()
    times = [*range(2 * int(EVERY_S))]
    assert logged(silence, "h", REFUSED, times) == [
        ("h", REFUSED, PATIENCE_S),
        ("h", REFUSED, PATIENCE_S + EVERY_S),
    ]


def test_successful_connection_resets_the_timer():
    silence = SilentAddresses()
    assert not logged(silence, "h", REFUSED, [0, PATIENCE_S - 1])
    assert not logged(silence, "h", "", [PATIENCE_S])
    assert not logged(silence, "h", REFUSED, [PATIENCE_S + 1, 2 * PATIENCE_S])


async def dialled(discovery):
    found = asyncio.get_running_loop().create_future()
    discovery.discover(lambda addresses, _error: found.set_result(addresses))
    return await found


async def test_unreachable_gossip_port_is_not_logged(monkeypatch):
    monkeypatch.setattr("kvnode.server.replication.discovery.unreachable.PATIENCE_S", 0.0)
    discovery = Discovery(DiscoverySettings(retry_join=("h:8301",)))
    assert await dialled(discovery) == ["h:8300", "h:8301"]
    assert await discovery.lookup() == ["h:8300"]
    with capture_logs() as logs:
        discovery.tried("h:8301", "h:8301: connection refused")
        discovery.tried("h:8300", "")
        assert not logs
        discovery.tried("h:8300", REFUSED)
    assert [(entry["address"], entry["reason"]) for entry in logs] == [("h:8301", REFUSED)]


@pytest.mark.parametrize("address", ["h:8300", "other:1"])
async def test_other_unreachable_addresses_are_logged(address, monkeypatch):
    monkeypatch.setattr("kvnode.server.replication.discovery.unreachable.PATIENCE_S", 0.0)
    with capture_logs() as logs:
        Discovery(DiscoverySettings(retry_join=("h",))).tried(address, REFUSED)
    assert logs[0]["address"] == address
