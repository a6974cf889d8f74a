"""One wrong clock is reported, and does not mislead the others (RC-83)."""

from datetime import UTC, datetime

import pytest

from kvnode.errors import NotNow
from tests.support.cluster import SimulatedCluster
from tests.support.machine import EPOCH


@pytest.mark.parametrize("error_s", [-7200, 7200])
@pytest.mark.parametrize(("count", "wrong"), [(2, 0), (3, 0), (3, 1), (4, 0)])
def test_wrong_clock_is_reported_and_outvoted(count: int, wrong: int, error_s: int) -> None:
    cluster = SimulatedCluster(count)
    cluster.machines[wrong].clock_error_s = error_s
    cluster.found().led_by(0)
    cluster.run(2)
    now = EPOCH + cluster.world.now
    for number, machine in enumerate(cluster.machines):
        clock = machine.replica.wall_clock
        assert ("clock is 7200 s" in machine.replica.status().reason) == (
            number == wrong or count == 2
        )
        if count > 2:
            assert clock.time() == pytest.approx(now, abs=0.1)
    times = []
    cluster.machines[0].replica.wall_clock.read(lambda *both: times.extend(both))
    cluster.until(lambda: times)
    earliest, latest = (each / 1e6 - now for each in times)
    assert max(earliest, -latest) < 0.1
    assert (latest - earliest < 0.1) == (count > 2)
    cluster.machines[wrong].clock_error_s = 0
    assert not cluster.machines[wrong].replica.status().reason


@pytest.mark.parametrize(("jump_s", "is_read_again"), [(0, False), (0.5, False), (60, True)])
def test_clocks_are_read_early_only_after_a_jump(jump_s: float, is_read_again: bool) -> None:
    cluster = SimulatedCluster(3).found()
    machine = cluster.led_by(0)
    clock = machine.replica.wall_clock
    clock.read(lambda *_: None)
    cluster.run(0.1)
    before = clock.read_at
    machine.clock_error_s = jump_s
    cluster.run(2)
    after = clock.read_at
    assert (after != before) == is_read_again
    cluster.run(5)
    assert clock.read_at == after


def test_expiry_is_unknown_only_between_a_jump_and_the_next_readings() -> None:
    """The machine may have been suspended, or its wall clock may be wrong."""
    cluster = SimulatedCluster(3).found()
    machine = cluster.led_by(0)
    cluster.run(2)

    def has_expired(lifetime_s: float) -> bool:
        expires = datetime.fromtimestamp(EPOCH + cluster.world.now + lifetime_s, UTC)
        return machine.replica.wall_clock.judge(lambda now: now >= expires)

    machine.clock_error_s = 3600
    assert (has_expired(-10), has_expired(7200)) == (True, False)
    with pytest.raises(NotNow):
        has_expired(60)
    cluster.run(0.05)
    assert not has_expired(60)
