"""A leader with a slow disk transfers leadership if, and only if, that makes writes faster (RC-69)."""

from collections.abc import Callable

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.membership.operation.unfit_leader import COOLDOWN_S
from tests.support.cluster import Machine, SimulatedCluster

pytestmark = pytest.mark.slow


def start() -> SimulatedCluster:
    cluster = SimulatedCluster(3)
    cluster.found().led_by(0)
    return cluster


def set_sync_time(machine: Machine, seconds: Callable[[], float]) -> None:
    """Complete the journal's calls in groups, each of which takes ``seconds()``."""
    queue = machine.journal
    queue.hold = True

    def next_group(count: int) -> None:
        queue.release(count)
        machine.clock.call_later(seconds() if queue.held else 0.01, next_group, len(queue.held))

    next_group(0)


def write_for(cluster: SimulatedCluster, seconds: float, pause_s: float = 0.13) -> None:
    """Send overlapping writes, and check that all of them succeed."""
    writes = []
    for _ in range(round(seconds / pause_s)):
        writes.append(cluster.machines[0].submit(KvSet(b"k", b"v")))
        cluster.run(pause_s)
    cluster.until(lambda: all(write.calls for write in writes))
    assert [write.error for write in writes if write.error] == []


def transfers(cluster: SimulatedCluster) -> int:
    return sum(len(machine.events("transfer_started")) for machine in cluster.machines)


@pytest.mark.parametrize("pause_s", [0.13, 1.5])
def test_slow_leader_transfers_leadership_without_failing_a_write(pause_s: float) -> None:
    cluster = start()
    slow = cluster.machines[0]
    set_sync_time(slow, lambda: 0.5)
    write_for(cluster, 15.0, pause_s)
    assert cluster.leader() not in (None, slow)
    assert transfers(cluster) == len(slow.events("disk_slow")) == 1


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "sync_s", [(0.5, 0.5, 0.5), (0.5, 0.3, 0.4), (0.5, 0.5, 0.001), (0.05, 0.001, 0.001)]
)
def test_leader_stays_if_no_quorum_is_much_faster(sync_s: tuple[float, ...]) -> None:
    cluster = start()
    for machine, seconds in zip(cluster.machines, sync_s, strict=True):
        set_sync_time(machine, lambda seconds=seconds: seconds)  # type: ignore[misc]
    write_for(cluster, 15.0)
    assert transfers(cluster) == 0


def test_leader_stays_after_isolated_stalls() -> None:
    cluster = start()
    stalls: list[float] = []
    set_sync_time(cluster.machines[0], lambda: stalls.pop() if stalls else 0.001)
    for _ in range(6):
        stalls.append(3.5)
        write_for(cluster, 4.5, 0.3)
    assert transfers(cluster) == 0


def test_slow_leader_does_not_transfer_to_a_voter_without_free_space() -> None:
    cluster = start()
    cluster.fill(cluster.machines[1])
    set_sync_time(cluster.machines[0], lambda: 0.5)
    write_for(cluster, 12.0)
    assert cluster.leader() is cluster.machines[2]


@pytest.mark.gate
@pytest.mark.integration
def test_second_transfer_waits_for_the_cooldown() -> None:
    cluster = start()
    slow = cluster.machines[0]
    set_sync_time(slow, lambda: 0.25)
    write_for(cluster, 10.0)
    cluster.transfer_leadership_to(0)
    write_for(cluster, COOLDOWN_S - 15, 0.5)
    assert cluster.leader() is slow
    write_for(cluster, 20.0, 0.5)
    assert len(slow.events("disk_slow")) == 2
