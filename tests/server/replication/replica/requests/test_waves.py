"""After a burst of responses, requests wait briefly for the rest of their wave, and only then."""

import pytest

from kvnode.server.replication.replica.requests.batching import FEW
from kvnode.server.replication.replica.requests.waves import WAIT_MS_MAX
from tests.support.cluster import Machine, SimulatedCluster

pytestmark = pytest.mark.slow

WAIT_S = WAIT_MS_MAX / 1000
GAP_S = 0.0001


def after_responses(
    count: int, *, number: int = 1, **settings: int
) -> tuple[SimulatedCluster, Machine]:
    """Return a cluster right after a node, by default a follower, has completed concurrent reads."""
    cluster = SimulatedCluster(3, **settings).found()
    cluster.led_by(0)
    cluster.run(0.52)
    machine = cluster.machines[number]
    reads = [machine.read() for _ in range(count)]
    cluster.until(lambda: all(read.calls for read in reads))
    return cluster, machine


def queued_after_read(cluster: SimulatedCluster, machine: Machine) -> int:
    machine.read()
    cluster.run(GAP_S)
    return len(machine.replica.requests.pending.reads)


def test_wave_is_dispatched_as_soon_as_it_is_complete() -> None:
    cluster, machine = after_responses(8)
    assert [queued_after_read(cluster, machine) for _ in range(8)] == [1, 2, 3, 4, 5, 6, 7, 0]


def test_write_counts_toward_the_wave() -> None:
    cluster, machine = after_responses(8)
    for _ in range(7):
        machine.write(b"k")
    assert queued_after_read(cluster, machine) == 0


def test_incomplete_wave_waits_once() -> None:
    cluster, machine = after_responses(8)
    read = machine.read()
    cluster.run(WAIT_S + GAP_S)
    assert not machine.replica.requests.pending.reads
    cluster.until(lambda: read.calls)
    assert queued_after_read(cluster, machine) == 0


def test_few_clients_do_not_wait() -> None:
    assert queued_after_read(*after_responses(FEW)) == 0


def test_read_does_not_wait_on_a_node_that_has_become_idle() -> None:
    cluster, machine = after_responses(8)
    cluster.run(WAIT_S + GAP_S)
    assert queued_after_read(cluster, machine) == 0


def test_wait_can_be_disabled() -> None:
    assert queued_after_read(*after_responses(8, commit_delay_ms=0)) == 0


def test_leader_does_not_wait() -> None:
    assert queued_after_read(*after_responses(8, number=0)) == 0
