"""The commit delay: concurrent writes share Raft rounds while reads keep a node busy, and only then."""

import pytest

from tests.support.cluster import Completion, Machine, SimulatedCluster

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("through", ["leader", "follower"])]

STEP_S = 0.001


def entry_node(through: str, **settings: int) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(3, long_write_bytes=100, **settings).found()
    leader = cluster.led_by(0)
    cluster.run(0.5)
    return cluster, leader if through == "leader" else cluster.machines[1]


def step(cluster: SimulatedCluster, machine: Machine, reads: int) -> None:
    """Start reads in one event-loop iteration, and let a millisecond pass."""
    for _ in range(reads):
        machine.read()
    cluster.run(STEP_S)


def is_held(machine: Machine) -> bool:
    return bool(machine.replica.requests.pending.writes)


def hold_a_write(cluster: SimulatedCluster, machine: Machine) -> Completion:
    for _ in range(2):
        machine.write(b"concurrent")
    step(cluster, machine, reads=8)
    held = machine.write(b"held")
    step(cluster, machine, reads=0)
    assert is_held(machine)
    return held


def count_batches(through: str, reads: int, **settings: int) -> int:
    """Start one write in each of 100 ms, and return the number of batches that they leave the node in."""
    cluster, machine = entry_node(through, **settings)
    written, batches = [], 0
    for _ in range(100):
        written.append(machine.write(b"k"))
        step(cluster, machine, reads)
        batches += not is_held(machine)
    cluster.until(lambda: all(each.calls for each in written))
    assert not any(each.error for each in written)
    return batches


def test_writes_share_batches_while_reads_have_a_backlog(through: str) -> None:
    assert 10 <= count_batches(through, reads=16) <= 15


@pytest.mark.ci_cases(1)
def test_writes_do_not_wait_for_a_few_reads(through: str) -> None:
    assert count_batches(through, reads=3) == count_batches(through, reads=0) > 40


def test_delay_can_be_disabled(through: str) -> None:
    assert count_batches(through, reads=16, commit_delay_ms=0) > 40


def test_single_writer_never_waits(through: str) -> None:
    cluster, machine = entry_node(through)
    for _ in range(10):
        written = machine.write(b"k")
        while not written.calls:
            step(cluster, machine, reads=16)
            assert not is_held(machine)


def test_delay_ends_halfway_when_the_reads_stop(through: str) -> None:
    cluster, machine = entry_node(through)
    held = hold_a_write(cluster, machine)
    cluster.run(4 * STEP_S)
    assert not is_held(machine)
    cluster.until(lambda: held.calls)
    assert held.error is None


def test_delay_ends_halfway_when_writers_outnumber_readers(through: str) -> None:
    cluster, machine = entry_node(through)
    hold_a_write(cluster, machine)
    for _ in range(8):
        machine.write(b"more")
    for _ in range(4):
        step(cluster, machine, reads=8)
    assert not is_held(machine)


def test_long_write_does_not_wait(through: str) -> None:
    cluster, machine = entry_node(through)
    hold_a_write(cluster, machine)
    machine.write(b"long", bytes(300))
    cluster.run(0)
    assert not is_held(machine)
    assert not machine.replica.requests.pending.long_writes
