"""Addresses where nobody answers are told to the operator, once in a while."""

import asyncio

import pytest
from structlog.testing import capture_logs

from kvnode.discovery import Discovery, DiscoverySettings
from kvnode.discovery.unreachable import EVERY_S, PATIENCE_S, SilentAddresses

REFUSED = "h:8300: connection refused"


def told(silence, address, problem, times):
    with capture_logs() as logs:
        for now in times:
            silence.note(address, problem, now)
    return [(entry["address"], entry["reason"], entry["for_s"]) for entry in logs]


def test_after_a_while_and_then_seldom():
    silence = SilentAddresses()
    times = [*range(2 * int(EVERY_S))]
    assert told(silence, "h", REFUSED, times) == [
        ("h", REFUSED, PATIENCE_S),
        ("h", REFUSED, PATIENCE_S + EVERY_S),
    ]


def test_an_answer_ends_it():
    silence = SilentAddresses()
    assert not told(silence, "h", REFUSED, [0, PATIENCE_S - 1])
    assert not told(silence, "h", "", [PATIENCE_S])
    assert not told(silence, "h", REFUSED, [PATIENCE_S + 1, 2 * PATIENCE_S])


async def dialled(discovery):
    found = asyncio.get_running_loop().create_future()
    discovery.discover(lambda addresses, _error: found.set_result(addresses))
    return await found


async def test_consuls_port_is_tried_and_its_silence_is_no_news(monkeypatch):
    monkeypatch.setattr("kvnode.discovery.unreachable.PATIENCE_S", 0.0)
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
async def test_any_other_address_is_told_as_it_is(address, monkeypatch):
    monkeypatch.setattr("kvnode.discovery.unreachable.PATIENCE_S", 0.0)
    with capture_logs() as logs:
        Discovery(DiscoverySettings(retry_join=("h",))).tried(address, REFUSED)
    assert logs[0]["address"] == address
