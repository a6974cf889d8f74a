"""Tasks that follow the store sleep while it is idle, and miss no change."""

import asyncio

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica import futures
from kvnode.server.replication.replica.futures import ChangePoller
from tests.support.replicas import ObservedReplica

PAUSE_S, IDLE_S = 10, 30


@pytest.fixture
async def replica(virtual_time, monkeypatch):
    monkeypatch.setattr(futures, "IDLE_POLL_S", IDLE_S)
    replica = ObservedReplica()
    await asyncio.sleep(PAUSE_S)  # a new leader writes its own entries
    return replica


async def slept_s(poller):
    clock = asyncio.get_running_loop().time
    began = clock()
    await poller.sleep(PAUSE_S)
    return (clock() - began + 1) // PAUSE_S * PAUSE_S


async def test_change_before_the_sleep_counts_once(replica):
    poller = ChangePoller(replica)
    for value in (b"1", b"2"):
        replica.apply(KvSet(b"k", value))
        assert await slept_s(poller) == PAUSE_S
        assert await slept_s(poller) == IDLE_S


async def test_change_after_the_pause_ends_the_sleep(replica):
    asyncio.get_running_loop().call_later(20, replica.apply, KvSet(b"k", b"v"))
    assert await slept_s(ChangePoller(replica)) == 20


async def test_start_and_end_of_isolation_are_changes(replica):
    for is_isolated in (True, False):
        replica.isolation.update(not is_isolated)
        poller = ChangePoller(replica)
        replica.isolation.update(is_isolated)
        assert await slept_s(poller) == PAUSE_S


async def test_poller_does_not_make_a_follower_apply_sooner(replica):
    ChangePoller(replica)
    assert not replica.watchers.is_watched()
