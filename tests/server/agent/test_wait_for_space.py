"""After a full volume has stopped a process, its replacement waits for space (RC-8, RC-70)."""

import asyncio

import pytest

from kvnode.errors import CorruptLog, DiskFailed, DiskFull, MustStop
from kvnode.server.agent.startup import wait_for_space
from kvnode.server.agent.startup.wait_for_space import begin_waiting, wait_for_free_space
from kvnode.server.replication.space.thresholds import Thresholds

RESERVE = 16 << 20


@pytest.fixture
def free(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The free bytes that successive checks see. The last value repeats."""
    looks = [0]
    monkeypatch.setattr(wait_for_space, "INTERVAL_S", 0.001)
    monkeypatch.setattr(
        wait_for_space,
        "_measure",
        lambda _: (looks.pop(0) if looks[1:] else looks[0], Thresholds(RESERVE)),
    )
    monkeypatch.delenv("_KVNODE_WAITS_FOR_ROOM", raising=False)
    return looks


@pytest.mark.parametrize(
    ("error", "left", "waits"),
    [
        (DiskFull("no space left"), 4096, True),
        (DiskFailed("1 failed background writes"), 0, True),  # RocksDB does not give the cause
        (DiskFailed("input/output error"), 1 << 30, False),
        # the end of a quota problem cannot be detected
        (DiskFull("quota exceeded"), 1 << 30, False),
        (CorruptLog("damaged"), 0, False),
    ],
)
async def test_node_waits_only_if_the_volume_is_full(
    free: list[int], error: MustStop, left: int, waits: bool
) -> None:
    free[:] = [left]
    assert begin_waiting(error, "data") == waits
    reported: list[str] = []
    free[:] = [left, left, RESERVE]
    await wait_for_free_space("data", reported.append, asyncio.Event())
    assert bool(reported) == waits


async def test_node_waits_once_for_half_the_reserve(free: list[int]) -> None:
    assert begin_waiting(DiskFull("no space left"), "data")
    reported: list[str] = []
    free[:] = [0, RESERVE // 2 - 1, RESERVE // 2, 0]
    await wait_for_free_space("data", reported.append, asyncio.Event())
    assert len(reported) == 2
    assert reported[0] == "the volume is full: 0 KiB are free, and 8192 KiB are needed"
    await wait_for_free_space("data", reported.append, asyncio.Event())
    assert len(reported) == 2, "the next start is an ordinary one"


async def test_node_settles_for_less_space_after_a_while(
    free: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wait_for_space, "PATIENCE_S", 0.0)
    assert begin_waiting(DiskFull("no space left"), "data")
    reported: list[str] = []
    free[:] = [0, RESERVE // 8, RESERVE // 4, RESERVE]
    await wait_for_free_space("data", reported.append, asyncio.Event())
    assert len(reported) == 2


async def test_a_node_that_waits_can_be_stopped(free: list[int]) -> None:
    assert begin_waiting(DiskFull("no space left"), "data")
    stop = asyncio.Event()
    await wait_for_free_space("data", lambda _: stop.set(), stop)
    assert free == [0]
