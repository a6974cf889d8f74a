"""Writes are rejected before the volume is full, and accepted again when there is space (RC-70)."""

import pytest

from kvnode.errors import DiskFailed, KvnodeError
from kvnode.server.replication.space.monitor import SETTLE_S, DiskSpaceMonitor
from kvnode.server.replication.space.reclaimer import PAUSE_S, Reclaimer, StoreUsage
from kvnode.server.replication.space.thresholds import Thresholds
from kvnode.server.replication.space.volume import Volume
from tests.server.replication.space.manual_loop import Loop
from tests.support.disk import DATA, SimDisk


class Disk:
    """A volume whose free space the test sets, or that raises an error."""

    def __init__(self, free: int) -> None:
        self.free: int | KvnodeError = free
        self.loop, self.events = Loop(), list[str]()
        self.volume = Volume(
            SimDisk(), DATA, Thresholds(100), self._free_bytes, self.loop, self.loop
        )

    def _free_bytes(self) -> int:
        if isinstance(self.free, KvnodeError):
            raise self.free
        return self.free

    def trace(self, event: str, _fields: object) -> None:
        self.events.append(event)

    def monitor(self, *, is_reclaiming: bool = False, backlog: int = 0) -> DiskSpaceMonitor:
        monitor = DiskSpaceMonitor(
            self.volume,
            self.loop,
            self.trace,
            measured=int,
            is_reclaiming=lambda: is_reclaiming,
            backlog_bytes=lambda: backlog,
            is_compacting=lambda: False,
        )
        monitor.start()
        return monitor


@pytest.fixture
def world() -> tuple[Loop, Disk, list[str], DiskSpaceMonitor]:
    disk = Disk(1000)
    return disk.loop, disk, disk.events, disk.monitor()


def run_next_check(loop: Loop) -> float:
    """Run the next check, and return the delay that was scheduled for it."""
    delay, again = loop.later.pop(0)
    assert not loop.later, "only one poll runs at a time"
    again()
    return delay


def test_writes_are_rejected_below_the_reserve_with_hysteresis(
    world: tuple[Loop, Disk, list[str], DiskSpaceMonitor],
) -> None:
    """Without hysteresis, the state would flap at the threshold."""
    loop, volume, messages, monitor = world
    for free, rejected in ((100, False), (99, True), (110, True), (125, True), (126, False)):
        volume.free = free
        run_next_check(loop)
        assert monitor.state.is_short == rejected, free
    assert messages == ["volume_nearly_full", "volume_has_space_again"]


def test_full_volume_pauses_the_log_until_there_is_space(
    world: tuple[Loop, Disk, list[str], DiskSpaceMonitor],
) -> None:
    """The threshold is an eighth of the reserve, with the same hysteresis."""
    loop, volume, messages, watch = world
    for free, full in ((12, False), (11, True), (15, True), (16, False), (0, True), (1000, False)):
        volume.free = free
        run_next_check(loop)
        assert watch.is_full == full, free
    assert messages.count("volume_full") == messages.count("volume_not_full") == 2
    assert messages.count("volume_nearly_full") == 1, "writes were rejected throughout"


def test_checks_are_more_frequent_when_space_is_low(
    world: tuple[Loop, Disk, list[str], DiskSpaceMonitor],
) -> None:
    loop, volume, _, _ = world
    relaxed = run_next_check(loop)
    volume.free = 300
    run_next_check(loop)
    assert run_next_check(loop) < relaxed / 5


def test_fast_writes_are_rejected_before_the_next_interval() -> None:
    """No time passes here, and each logged byte takes four on the volume."""
    disk = Disk(free := 1000)
    monitor = disk.monitor()
    while not monitor.state.is_short:
        disk.free = free = free - 4
        monitor.note_logged(1)
        assert free > 90
    assert len(disk.loop.later) == 1, "only one poll is scheduled"


def test_writes_cause_no_extra_check_while_there_is_plenty_of_space() -> None:
    disk = Disk(1_000_000)
    monitor = disk.monitor()
    disk.free = 900_000
    monitor.note_logged(25_000)
    assert monitor.free == 1_000_000


def test_failed_first_check_is_not_repeated_for_every_write() -> None:
    disk = Disk(0)
    disk.free = DiskFailed("gone")
    monitor = disk.monitor()
    disk.free = 1000
    monitor.note_logged(disk.volume.thresholds.unchecked_log)
    assert monitor.free is None
    monitor.note_logged(1)
    assert monitor.free == 1000


def test_failing_volume_does_not_change_the_state(
    world: tuple[Loop, Disk, list[str], DiskSpaceMonitor],
) -> None:
    """The next sync detects the failure and stops the node."""
    loop, volume, messages, watch = world
    volume.free = 1
    run_next_check(loop)
    volume.free = DiskFailed("gone")
    run_next_check(loop)
    assert watch.state.is_short
    assert messages == ["volume_full", "volume_nearly_full"]
    volume.free = 1000
    run_next_check(loop)
    assert not watch.state.is_short


def test_stopped_monitor_reports_nothing(
    world: tuple[Loop, Disk, list[str], DiskSpaceMonitor],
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
    world: tuple[Loop, Disk, list[str], DiskSpaceMonitor],
) -> None:
    loop, volume, _, monitor = world
    for volume.free in (99, 101):
        run_next_check(loop)
        assert monitor.state.is_short
    loop.now += SETTLE_S
    run_next_check(loop)
    assert not monitor.state.is_short


@pytest.mark.parametrize(
    ("free", "usage", "is_swept"),
    [
        pytest.param(99, StoreUsage(1, 100, 600), False, id="nearly full and unchanged"),
        pytest.param(99, StoreUsage(2, 100, 600), True, id="nearly full and overwritten"),
        pytest.param(150, StoreUsage(2, 100, 605), False, id="low and grown a little"),
        pytest.param(150, StoreUsage(2, 100, 620), True, id="low and grown"),
        pytest.param(150, StoreUsage(2, 95, 600), True, id="low and some keys deleted"),
        pytest.param(900, StoreUsage(2, 95, 900), False, id="plenty and some keys deleted"),
        pytest.param(900, StoreUsage(2, 50, 600), True, id="plenty and many keys deleted"),
        pytest.param(99, None, False, id="snapshot in progress"),
    ],
)
def test_space_is_reclaimed_when_that_may_help(
    free: int, usage: StoreUsage | None, is_swept: bool
) -> None:
    reclaimer, loop, usages, steps = swept_once()
    usages.append(usage)
    for _ in range(3):
        loop.now += PAUSE_S
        reclaimer.poll(free, may_sweep=True)
    assert len(steps) == 1 + is_swept


def swept_once() -> tuple[Reclaimer, Loop, list[StoreUsage | None], list[bytes]]:
    disk, usages, steps = Disk(0), list[StoreUsage | None]([StoreUsage(1, 100, 600)]), list[bytes]()
    reclaimer = Reclaimer(
        disk.volume, disk.loop, disk.trace, usage=lambda: usages[-1], step=steps.append
    )
    reclaimer.poll(99, may_sweep=True)
    return reclaimer, disk.loop, usages, steps


@pytest.mark.parametrize(
    ("free", "usage", "is_urgent"),
    [
        pytest.param(125, StoreUsage(2, 100, 900), False, id="enough space"),
        pytest.param(124, StoreUsage(2, 100, 900), True, id="short and grown"),
        pytest.param(110, StoreUsage(2, 100, 610), False, id="half of the headroom is left"),
        pytest.param(109, StoreUsage(2, 100, 611), True, id="less is left"),
        pytest.param(99, StoreUsage(2, 100, 600), False, id="nearly full with nothing to free"),
        pytest.param(99, StoreUsage(2, 99, 600), True, id="nearly full after a delete"),
    ],
)
def test_sweep_is_urgent_only_if_writes_depend_on_it(
    free: int, usage: StoreUsage, is_urgent: bool
) -> None:
    reclaimer, loop, usages, steps = swept_once()
    usages.append(usage)
    loop.now += PAUSE_S
    reclaimer.poll(free, may_sweep=False)
    assert (reclaimer.is_urgent, len(steps)) == (is_urgent, 1)


def test_sweep_that_lacks_space_is_not_urgent() -> None:
    """Otherwise the data could never be copied to a node with a larger volume."""
    disk = Disk(0)
    reclaimer = Reclaimer(
        disk.volume, disk.loop, disk.trace, usage=lambda: StoreUsage(1, 100, 600), step=bytes
    )
    for _ in range(2):
        reclaimer.poll(50, may_sweep=True)
    assert not reclaimer.is_urgent


@pytest.mark.parametrize(("free", "is_rejecting"), [(75, False), (74, True)])
def test_reclaiming_may_borrow_a_quarter_of_the_reserve(free: int, is_rejecting: bool) -> None:
    monitor = Disk(free).monitor(is_reclaiming=True)
    assert monitor.state.is_short == is_rejecting


@pytest.mark.parametrize(
    ("backlog", "state"), [(250, (False, False)), (251, (True, False)), (289, (True, True))]
)
def test_space_for_an_overdue_compaction_is_kept_free(
    backlog: int, state: tuple[bool, bool]
) -> None:
    monitor = Disk(300).monitor(backlog=backlog)
    assert (monitor.state.is_short, monitor.is_full) == state


def test_table_of_thresholds_is_in_descending_order() -> None:
    table = vars(Thresholds(256 << 20))
    values, amounts_at = list(table.values()), list(table).index("compaction")
    for group in (values[:amounts_at], values[amounts_at:]):
        assert group == sorted(group, reverse=True)
