"""Each defence against a full volume acts when it must, and only then (RC-51, RC-70, RC-82)."""

import asyncio

import pytest

from kvnode.errors import CorruptLog, DiskFailed, DiskNearlyFull, Removed
from kvnode.server.agent.startup import wait_for_space
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.replication.disk.quarantine import TARGET_NAME
from kvnode.server.replication.replica.state.scrubber import Scrubber
from kvnode.server.replication.replica.state.shortage_reports import ShortageReporter
from kvnode.server.replication.space import quarantine_cleanup
from tests.server.replication.replica.state.small_cluster import CAPACITY, VALUE, SmallCluster
from tests.support import mistakes
from tests.support.cluster import Completion, Machine
from tests.support.disk import DATA
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow


def test_data_that_reaches_the_reserve_stops_writes_until_keys_are_deleted() -> None:
    cluster = SmallCluster(0.55, voters=1)
    node = cluster.first
    for number in range(60):
        write = node.write(b"more/%d" % number, VALUE)
        cluster.run(0.1)
        if write.error:
            break
    assert isinstance(write.error, DiskNearlyFull)
    assert not node.events("volume_full")
    cluster.submit(node, KvDeleteTree(b"more/"))
    cluster.until(lambda: not node.replica.space_state.is_short, 3.0)


@pytest.mark.gate
def test_overwriting_more_than_the_free_space_triggers_no_defence() -> None:
    cluster = SmallCluster(0.5)
    term = cluster.first.replica.raft.term
    cluster.overwrite(cluster.keys, pause_s=0.1)
    for machine in cluster.machines:
        assert not machine.events("volume_nearly_full")
        assert machine.replica.raft.term == term


def test_follower_below_the_reserve_still_accepts_entries() -> None:
    cluster = SmallCluster(0.01)
    _, short, down = cluster.machines
    cluster.fill(short)
    down.kill()
    cluster.overwrite(3)
    assert cluster.has_all_data(short)


def test_only_a_follower_below_the_reserve_shortens_its_log_between_housekeeping_rounds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The leader keeps its log, because a follower that lags briefly would need a snapshot."""
    monkeypatch.setattr(ShortageReporter, "is_excused", False)  # at this rate, it would pause
    cluster = SmallCluster(0.01)
    leader, short, roomy = cluster.machines
    cluster.fill(short)
    peaks = dict.fromkeys(cluster.machines, 0)
    for _ in range(50):
        cluster.overwrite(1, pause_s=0.02)
        for machine, peak in peaks.items():
            peaks[machine] = max(peak, machine.replica.raft.log.bytes)
    limit = cluster.settings.log_bytes_max
    assert peaks[short] < 2 * limit < min(peaks[leader], peaks[roomy])


@pytest.mark.parametrize("cause", ["full volume", "I/O error"])
async def test_node_waits_for_space_only_after_a_write_failed_for_lack_of_it(
    monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    cluster = SmallCluster(0.01, voters=1)
    node = cluster.first
    monkeypatch.setattr(wait_for_space, "_measure", lambda _: (node.free_bytes(), node.thresholds))
    monkeypatch.setattr(wait_for_space, "INTERVAL_S", 0.001)
    if cause == "full volume":
        node.leave_free(0)
    else:
        node.disk.fails_writes = True
    node.write(b"key", VALUE * 60)
    cluster.until(lambda: isinstance(node.fatal, DiskFailed))
    node.kill()
    if node.ballast_bytes:  # the other program also takes what the failed write has released
        node.leave_free(0)
    reports = []

    def free_space(report: str) -> None:
        reports.append(report)
        node.ballast_bytes = 0

    wait_for_space.begin_waiting(node.fatal, DATA)
    await wait_for_space.wait_for_free_space(DATA, free_space, asyncio.Event())
    assert len(reports) == (cause == "full volume")
    node.disk.fails_writes = False
    node.start()
    cluster.until(lambda: node.replica.store.get(b"0"))


# -- old copies -------------------------------------------------------------------------------------


def rejoin(cluster: SmallCluster, machine: Machine) -> str:
    """Restart a node once it has to rejoin, and return the directory of its old copy."""
    copy = f"{DATA}/set-aside-{machine.record.node_id}"
    cluster.until(lambda: isinstance(machine.fatal, Removed))
    mistakes.restart(machine)
    return copy


def removed(full: float, **settings: float) -> tuple[SmallCluster, Machine, str]:
    cluster = SmallCluster(full, **settings)
    machine = cluster.machines[2]
    cluster.first.replica.remove_member(machine.record.node_id, Completion())
    return cluster, machine, rejoin(cluster, machine)


def follow_advice(cluster: SmallCluster, machine: Machine, copy: str) -> None:
    """Check that a node keeps a copy that blocks it and names the remedy, and that the remedy works."""
    cluster.run(15.0)
    assert f"find {copy} -mindepth 1 -delete" in machine.replica.status().reason
    assert machine.disk.exists(f"{copy}/state")
    for name in machine.disk.listdir(copy):
        machine.disk.remove_tree(f"{copy}/{name}")
    cluster.until(lambda: cluster.has_all_data(machine) and not machine.replica.status().reason)


@pytest.mark.gate
def test_removed_node_deletes_its_copy_if_the_snapshot_does_not_fit() -> None:
    cluster, machine, copy = removed(0.55)
    cluster.until(lambda: cluster.has_all_data(machine))
    assert machine.disk.listdir(copy) == []


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("full", [0.2, 0.24])
def test_removed_node_deletes_its_copy_if_the_log_does_not_fit(full: float) -> None:
    """The log and the state take half of each volume, and the leader has no need for a snapshot."""
    cluster, machine, copy = removed(full, log_bytes_max=CAPACITY)
    cluster.until(lambda: machine.replica.status().catch_up_index)
    cluster.submit(machine, KvSet(b"accepted", b"immediately"))
    assert machine.disk.listdir(copy) == []
    assert not machine.events("snapshot_receiving")


@pytest.mark.gate
def test_removed_node_keeps_its_copy_until_writes_need_the_space() -> None:
    cluster, machine, copy = removed(0.15)
    cluster.run(10.0)
    assert cluster.has_all_data(machine)
    assert machine.disk.exists(f"{copy}/state")
    for number in range(80):
        cluster.submit(machine, KvSet(b"more/%d" % number, VALUE))
        cluster.run(0.1)
    assert machine.disk.listdir(copy) == []


@pytest.mark.gate
def test_copy_expires_by_the_clocks_of_a_majority(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quarantine_cleanup, "INTERVAL_S", 1.0)
    cluster, machine, copy = removed(0.01, old_data_keep_s=86_400)
    cluster.run(2.0)
    for ahead, is_kept in (([machine], True), (cluster.machines, False)):
        for each in ahead:
            each.clock_error_s = 2 * 86_400
        cluster.run(15.0)
        assert machine.disk.exists(f"{copy}/state") == is_kept


@pytest.mark.gate
def test_agent_keeps_its_copy_after_a_recovery_and_names_the_remedy() -> None:
    cluster = SmallCluster(0.55, voters=1, old_data_keep_s=0)
    agent = cluster.join("agent", is_agent=True)
    cluster.until(lambda: cluster.has_all_data(agent))
    mistakes.recover(cluster.first)
    follow_advice(cluster, agent, rejoin(cluster, agent))


def test_agent_keeps_the_writes_that_a_rollback_of_its_cluster_lost() -> None:
    """The cluster ID is still the same."""
    cluster = SmallCluster(0.55, voters=1, old_data_keep_s=0)
    agent = cluster.join("agent", is_agent=True)
    cluster.until(lambda: cluster.has_all_data(agent))
    earlier = mistakes.image(cluster.first)
    mistakes.write_many(cluster.first, b"lost", 5)
    cluster.until(lambda: cluster.has_all_data(agent))
    mistakes.restore(cluster.first, earlier)
    copy = rejoin(cluster, agent)
    mistakes.write_many(cluster.first, b"other", 20)
    follow_advice(cluster, agent, copy)


# -- corruption -------------------------------------------------------------------------------------


def corrupted(full: float) -> tuple[SmallCluster, Machine]:
    cluster = SmallCluster(full, scrub_interval_s=0.5, heal_corruption=True)
    machine = cluster.machines[2]
    machine.disk.flip_in_place(f"{DATA}/identity.json", 240)
    cluster.until(lambda: machine.events("corruption_found"))
    return cluster, machine


@pytest.mark.gate
def test_corrupt_voter_is_rebuilt_if_a_second_copy_fits() -> None:
    cluster, machine = corrupted(0.2)
    cluster.until(lambda: isinstance(machine.fatal, CorruptLog))
    machine.kill()
    machine.quarantine_corrupt_data()
    machine.start()
    cluster.until(lambda: machine.record.node_id in cluster.first.replica.raft.membership.voters)
    assert cluster.submit(machine, KvSet(b"key", VALUE))
    assert machine.disk.exists(f"{DATA}/{TARGET_NAME}/state")


@fails_with(Scrubber._await_repair, "self._check_space() and ", "")
def test_corrupt_voter_keeps_running_if_a_second_copy_does_not_fit() -> None:
    cluster, machine = corrupted(0.55)
    cluster.run(10.0)
    assert machine.fatal is None
    assert len(machine.events("healing_refused")) == 1
    assert "for a second copy" in machine.replica.status().reason
    cluster.submit(machine, KvDeleteTree(b""))
    cluster.until(lambda: isinstance(machine.fatal, CorruptLog))


@pytest.mark.gate
def test_node_that_could_not_start_keeps_its_corrupt_copy_and_names_the_remedy() -> None:
    cluster = SmallCluster(0.55)
    machine = cluster.machines[2]
    machine.kill()
    machine.quarantine_corrupt_data()
    machine.start()
    follow_advice(cluster, machine, f"{DATA}/{TARGET_NAME}")
