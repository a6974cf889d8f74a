"""Writes are rejected before the volume is full, and accepted again when there is space (RC-70)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from kvnode.errors import DiskFailed, KvnodeError
from kvnode.space.monitor import SETTLE_S, DiskSpaceMonitor
from kvnode.space.reclaimer import PAUSE_S, Reclaimer, Usage
from kvnode.space.thresholds import Thresholds


class Timer:
    def cancel(self) -> None: ...


class Loop:
    """A scheduler and a worker that the test steps manually."""

    def __init__(self) -> None:
        self.later: list[tuple[float, Callable[..., object]]] = []

    now = 100.0

    def time(self) -> float:
        return self.now

    def call_soon(self, callback: Callable[..., object], *args: Any) -> object:
        raise AssertionError("not used")

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any) -> Timer:
        self.later.append((delay, callback))
        return Timer()

    def submit(self, job: Callable[[], Any], done: Callable[..., None]) -> None:
        try:
            done(job(), None)
        except KvnodeError as error:
            done(None, error)


class Volume:
    """A volume whose free space the test sets, or that raises an error."""

    def __init__(self, free: int) -> None:
        self.free: int | KvnodeError = free
        self.paused: list[bool] = []

    def free_bytes(self) -> int:
        if isinstance(self.free, KvnodeError):
            raise self.free
        return self.free


@pytest.fixture
def world() -> tuple[Loop, Volume, list[str], DiskSpaceMonitor]:
    loop, volume, messages = Loop(), Volume(1000), list[str]()
    watch = DiskSpaceMonitor(
        free_bytes=volume.free_bytes,
        thresholds=Thresholds(100),
        refuse=messages.append,
        pause=volume.paused.append,
        scheduler=loop,
        worker=loop,
        measured=lambda _free: None,
    )
    watch.start()
    return loop, volume, messages, watch


def run_next_check(loop: Loop) -> float:
    """Run the next check, and return the delay that was scheduled for it."""
    delay, again = loop.later.pop(0)
    assert not loop.later, "only one poll runs at a time"
    again()
    return delay


def test_writes_are_rejected_below_the_reserve_with_hysteresis(
    world: tuple[Loop, Volume, list[str], DiskSpaceMonitor],
) -> None:
    """Without hysteresis, the state would flap at the threshold."""
    loop, volume, messages, _ = world
    for free, rejected in ((100, False), (99, True), (110, True), (125, True), (126, False)):
        volume.free = free
        run_next_check(loop)
        assert bool(messages and messages[-1]) == rejected, free
    assert len(messages) == 2, "each is logged once, not at every poll"
    assert "nearly full" in messages[0]


def test_full_volume_pauses_the_log_until_there_is_space(
    world: tuple[Loop, Volume, list[str], DiskSpaceMonitor],
) -> None:
    """The threshold is an eighth of the reserve, with the same hysteresis."""
    loop, volume, messages, watch = world
    for free, full in ((12, False), (11, True), (15, True), (16, False), (0, True), (1000, False)):
        volume.free = free
        run_next_check(loop)
        assert watch.full == full, free
    assert volume.paused == [True, False, True, False]
    assert len(messages) == 2, "writes were rejected throughout"


def test_checks_are_more_frequent_when_space_is_low(
    world: tuple[Loop, Volume, list[str], DiskSpaceMonitor],
) -> None:
    loop, volume, _, _ = world
    relaxed = run_next_check(loop)
    volume.free = 300
    run_next_check(loop)
    assert run_next_check(loop) < relaxed / 5


def test_failing_volume_does_not_change_the_state(
    world: tuple[Loop, Volume, list[str], DiskSpaceMonitor],
) -> None:
    """The next sync detects the failure and stops the node."""
    loop, volume, messages, watch = world
    volume.free = 1
    run_next_check(loop)
    volume.free = DiskFailed("gone")
    run_next_check(loop)
    assert watch.is_rejecting
    assert len(messages) == 1
    volume.free = 1000
    run_next_check(loop)
    assert not watch.is_rejecting


def test_stopped_monitor_reports_nothing(
    world: tuple[Loop, Volume, list[str], DiskSpaceMonitor],
) -> None:
    loop, volume, messages, watch = world
    watch.stop()
    volume.free = 1
    run_next_check(loop)
    assert messages == []
    assert loop.later == []


@pytest.mark.parametrize(
    ("volume", "reserve"), [(1 << 20, 1 << 18), (1 << 30, 1 << 28), (1 << 40, 1 << 28)]
)
def test_the_reserve_is_a_quarter_of_a_small_volume_and_bounded_on_a_large_one(
    volume: int, reserve: int
) -> None:
    assert Thresholds.of_volume(volume).reserve == reserve


def test_writes_resume_if_little_more_than_the_reserve_stays_free(
    world: tuple[Loop, Volume, list[str], DiskSpaceMonitor],
) -> None:
    loop, volume, _, monitor = world
    for volume.free in (99, 101):
        run_next_check(loop)
        assert monitor.is_rejecting
    loop.now += SETTLE_S
    run_next_check(loop)
    assert not monitor.is_rejecting


@pytest.mark.parametrize(
    ("free", "usage", "is_swept"),
    [
        pytest.param(99, Usage(1, 100, 600), False, id="nearly full and unchanged"),
        pytest.param(99, Usage(2, 100, 600), True, id="nearly full and overwritten"),
        pytest.param(150, Usage(2, 100, 605), False, id="low and grown a little"),
        pytest.param(150, Usage(2, 100, 620), True, id="low and grown"),
        pytest.param(150, Usage(2, 95, 600), True, id="low and some keys deleted"),
        pytest.param(900, Usage(2, 95, 900), False, id="plenty and some keys deleted"),
        pytest.param(900, Usage(2, 50, 600), True, id="plenty and many keys deleted"),
        pytest.param(99, None, False, id="snapshot in progress"),
    ],
)
def test_space_is_reclaimed_when_that_may_help(
    free: int, usage: Usage | None, is_swept: bool
) -> None:
    loop, usages, steps = Loop(), [Usage(1, 100, 600)], list[bytes]()
    reclaimer = Reclaimer(
        usage=lambda: usages[-1],
        step=steps.append,
        thresholds=Thresholds(100),
        scheduler=loop,
        worker=loop,
    )
    reclaimer.poll(99)
    usages.append(usage)
    for _ in range(3):
        loop.now += PAUSE_S
        reclaimer.poll(free)
    assert len(steps) == 1 + is_swept


@pytest.mark.parametrize(("free", "is_rejecting"), [(75, False), (74, True)])
def test_reclaiming_may_borrow_a_quarter_of_the_reserve(free: int, is_rejecting: bool) -> None:
    loop = Loop()
    monitor = DiskSpaceMonitor(
        free_bytes=lambda: free,
        thresholds=Thresholds(100),
        refuse=str,
        pause=bool,
        scheduler=loop,
        worker=loop,
        measured=int,
        is_reclaiming=lambda: True,
    )
    monitor.start()
    assert monitor.is_rejecting == is_rejecting


@pytest.mark.parametrize(
    ("backlog", "state"), [(250, (False, False)), (251, (True, False)), (289, (True, True))]
)
def test_space_for_an_overdue_compaction_is_kept_free(
    backlog: int, state: tuple[bool, bool]
) -> None:
    loop = Loop()
    monitor = DiskSpaceMonitor(
        free_bytes=lambda: 300,
        thresholds=Thresholds(100),
        refuse=str,
        pause=bool,
        scheduler=loop,
        worker=loop,
        measured=int,
        backlog_bytes=lambda: backlog,
    )
    monitor.start()
    assert (monitor.is_rejecting, monitor.full) == state


def test_table_of_thresholds_is_in_descending_order() -> None:
    table = vars(Thresholds(256 << 20))
    values, amounts_at = list(table.values()), list(table).index("compaction")
    for group in (values[:amounts_at], values[amounts_at:]):
        assert group == sorted(group, reverse=True)
