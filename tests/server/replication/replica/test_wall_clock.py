"""One wrong clock is reported, and lets no deadline pass early (RC-83)."""

import pytest

from kvnode.server.replication.replica.wall_clock import WallClock
from tests.support.cluster import SimulatedCluster
from tests.support.machine import EPOCH
from tests.support.planted import fails_with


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
        assert not clock.has_passed(now + 1, 0)
        assert ("clock is 7200 s" in machine.replica.status().reason) == (
            number == wrong or count == 2
        )
        if count > 2:
            assert clock.has_passed(EPOCH, 3600)
            assert clock.time() == pytest.approx(now, abs=0.1)
    cluster.machines[wrong].clock_error_s = 0
    assert not cluster.machines[wrong].replica.status().reason


@pytest.mark.parametrize(("jump_s", "is_read_again"), [(0, False), (0.5, False), (60, True)])
def test_clocks_are_read_early_only_after_a_jump(jump_s: float, is_read_again: bool) -> None:
    cluster = SimulatedCluster(3).found()
    machine = cluster.led_by(0)
    clock = machine.replica.wall_clock
    clock.read_now()
    cluster.run(0.1)
    before = clock.read_at
    machine.clock_error_s = jump_s
    cluster.run(2)
    after = clock.read_at
    assert (after != before) == is_read_again
    cluster.run(5)
    assert clock.read_at == after
    assert clock.confirms(clock.time())


@fails_with(WallClock.known, "tuple(self._running.spans)", "(Span(0.0, self.time()),)")
def test_single_node_measures_the_lifetime_again_after_a_jump() -> None:
    cluster = SimulatedCluster(1).found()
    machine = cluster.led_by(0)
    cluster.run(11)
    deadline = machine.wall_clock() + 10
    machine.clock_error_s = 7200
    cluster.run(9)
    assert not machine.replica.wall_clock.has_passed(deadline, 10)
    cluster.run(3)
    assert machine.replica.wall_clock.has_passed(deadline, 10)
