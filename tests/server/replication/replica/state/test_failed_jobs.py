"""Whichever disk job of a follower fails, it serves no wrong state, and a restart repairs it (RC-8)."""

from collections.abc import Callable
from itertools import count
from unittest import mock

import pytest

from kvnode.errors import DiskFailed
from kvnode.server.core.store import store as store_module
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.core.store.commands.purge import PurgeHistory
from tests.server.replication.replica.state.restores import RESERVE, ROWS, submit, tight, used
from tests.server.replication.replica.state.volumes import cut_power, nearly_full
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.followers import assert_identical, behind
from tests.support.mistakes import established, write_many
from tests.support.store.restores import pieces

pytestmark = pytest.mark.slow

FAILURE = DiskFailed("I/O error")
Scenario = Callable[[], tuple[SimulatedCluster, Machine]]
"""Returns a cluster, and a follower whose worker is about to get jobs."""


def deleting_a_tree() -> tuple[SimulatedCluster, Machine]:
    cluster = established(apply_steps_max=1)
    cluster.machines[0].submit(KvDeleteTree(b"old"))
    return cluster, cluster.machines[2]


def receiving_a_snapshot() -> tuple[SimulatedCluster, Machine]:
    cluster, _, late = behind()
    cluster.network.heal()
    return cluster, late


def discarding_the_state_for_a_snapshot() -> tuple[SimulatedCluster, Machine]:
    cluster, _, late = nearly_full()
    return cluster, late


def restoring() -> tuple[SimulatedCluster, Machine]:
    cluster, leader, follower = tight(lambda: RESERVE)
    for piece in pieces(ROWS, 3):
        leader.submit(piece)
    return cluster, follower


def fail_job(cluster: SimulatedCluster, machine: Machine, number: int) -> bool:
    """Fail one job of a machine's worker after ``number`` others. Return False if it has no such job."""
    worker = machine.worker
    worker.hold = True
    idle_at = cluster.world.now + 3.0
    for position in range(number + 1):
        cluster.until(lambda: worker.held or cluster.world.now > idle_at)
        if not worker.held:
            return False
        job, _ = worker.held[0]
        can_fail = getattr(job, "__name__", "") != "close"  # an engine ignores errors as it closes
        worker.submit_error = FAILURE if position == number and can_fail else None
        worker.release(1)
    worker.submit_error = None
    worker.hold = False
    worker.release()
    return True


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("scenario", "harmless_jobs"),
    [
        (deleting_a_tree, 0),
        (restoring, 1),  # closing the old state
        (receiving_a_snapshot, 2),  # and measuring the free space
        (discarding_the_state_for_a_snapshot, 3),  # and closing the discarded state
    ],
)
def test_failed_job_stops_the_node_and_a_restart_repairs_it(
    scenario: Scenario, harmless_jobs: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if scenario is deleting_a_tree:
        monkeypatch.setattr(store_module, "SMALL_BATCH_ROWS_MAX", 0)
    outcomes = []
    for number in count():
        cluster, follower = scenario()
        if not fail_job(cluster, follower, number):
            break
        outcomes.append(follower.fatal)
        if follower.fatal:
            cut_power(follower)
        cluster.run(0.1)
        assert_identical(cluster)
    assert FAILURE in outcomes
    assert outcomes.count(None) == harmless_jobs


def test_failed_erasure_of_purged_values_stops_the_node() -> None:
    cluster = established(1)
    (machine,) = cluster.machines
    machine.replica.node.volume.sweeper.submit_error = FAILURE
    cluster.submit(machine, KvSet(b"old", b"new"))
    cluster.submit(machine, PurgeHistory(b"old"))
    cluster.until(lambda: machine.fatal is FAILURE)


def test_failed_flush_after_a_burst_stops_the_node() -> None:
    cluster = established(1)
    (machine,) = cluster.machines
    job = mock.Mock(side_effect=FAILURE)
    with mock.patch.object(type(machine.replica.store.engine), "review_bursts", return_value=job):
        cluster.until(lambda: machine.fatal is FAILURE)


def test_flush_of_a_replaced_state_does_not_compact_the_log() -> None:
    """The new state may not be on disk yet."""
    cluster, leader = used(1, log_entries_max=10)
    leader.flusher.hold = True
    write_many(leader, b"key", 10)
    cluster.until(lambda: leader.flusher.held)
    submit(cluster, leader, pieces(ROWS, 3))
    leader.flusher.release(1)
    cluster.run(0.1)
    assert leader.replica.raft.log.base.index == 0
    assert leader.fatal is None
