"""The data of an older release reaches the level floor before it is served, and older peers are refused."""

from dataclasses import replace

import pytest

from kvnode.errors import Compacted, LevelTooLow, NoLeader
from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.codec import encode
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.membership.joining.bootstrap import Pledge, cluster_id_of
from tests.support.builds import CURRENT, PREVIOUS_BUILD
from tests.support.cluster import Completion, SimulatedCluster

pytestmark = pytest.mark.slow

OLD = LEVEL_FLOOR - 1
PROCEDURE = "stop every node of an older version"


def stopped_cluster(level=OLD, count=3, **settings):
    """Return the volumes of a cluster that the previous release ran at ``level``, with the key ``k``."""
    cluster = unfinalized_cluster(level, count, **settings)
    for machine in cluster.machines:
        machine.kill()
        machine.build = CURRENT
    return cluster


def unfinalized_cluster(level=OLD, count=3, **settings):
    cluster = SimulatedCluster(count, finalize_after_s=0, **settings)
    for machine in cluster.machines:
        machine.build = PREVIOUS_BUILD
    cluster.submit(cluster.found(level).led_by(0), KvSet(b"k", b"old"))
    cluster.run(1)
    return cluster


def upgrade(machine):
    machine.kill()
    machine.build = CURRENT
    machine.start()


def condition(machine):
    active = machine.replica.conditions.active()
    return next((each.message for each in active if each.code == "level_below_floor"), "")


def is_caught_up(machine):
    return bool(machine.replica.status().catch_up_index)


@pytest.mark.parametrize("level", range(LEVEL_FLOOR))
def test_quorum_raises_the_level_before_the_first_write(level):
    cluster = stopped_cluster(level)
    *running, down = cluster.machines
    for machine in running:
        machine.start()
    writes = [machine.write(machine.name.encode()) for machine in running]
    read = running[1].read()
    cluster.until(lambda: read.calls and all(write.calls for write in writes))
    assert [each.error for each in (read, *writes)] == [None] * 3
    leader = cluster.leader()
    (raised,) = leader.events("feature_level_raised")
    assert raised == {"feature_level": LEVEL_FLOOR}
    entries = [entry.data for entry in leader.entries if entry.term == leader.replica.raft.term]
    assert entries[1].endswith(bytes([0x92, 22, LEVEL_FLOOR])), "only the term's no-op precedes it"
    down.start()
    cluster.until(lambda: is_caught_up(down))
    cluster.run(1)
    assert down.replica.store.get(b"k").value == b"old"
    assert {machine.record.level for machine in cluster.machines} == {LEVEL_FLOOR}
    assert len({machine.replica.store.digest for machine in cluster.machines}) == 1


@pytest.mark.parametrize("stored", [0, 1], ids=["no-op", "floor"])
def test_leader_appends_nothing_else_and_counts_no_time_until_the_floor_is_applied(stored):
    cluster = stopped_cluster(level=3)
    leader, follower, _ = cluster.machines
    leader.start()
    follower.start()
    cluster.run(0.01)
    before = leader.replica.raft.log.last_index
    leader.replica.raft.campaign()
    leader.replica.wake()
    cluster.until(lambda: leader.replica.raft.log.last_index > before + stored)
    follower.journal.hold = True
    write = leader.write(b"k")
    cluster.run(0.8)
    assert leader.replica.raft.log.last_index == before + stored + 1
    assert leader.replica.timers.leader_clock.now == 0
    follower.journal.hold = False
    follower.journal.release()
    cluster.until(lambda: write.calls)
    assert write.error is None


def test_old_value_counts_from_the_floor_however_long_its_entry_takes():
    cluster = unfinalized_cluster(count=1, history_keep_s=20.0)
    (machine,) = cluster.machines
    cluster.submit(machine, KvSet(b"k", b"new"))
    created = machine.replica.store.get(b"k").create_index
    cluster.run(60)
    last_index = machine.replica.raft.log.last_index
    upgrade(machine)
    cluster.until(lambda: machine.replica.raft.log.last_index > last_index + 1)
    machine.journal.hold = True
    cluster.run(3)
    assert machine.replica.store.level() == OLD
    machine.journal.hold = False
    machine.journal.release()
    cluster.run(15)
    assert machine.replica.store.as_of(b"k", created).value == b"old"
    cluster.run(10)
    with pytest.raises(Compacted):
        machine.replica.store.as_of(b"k", created)


def test_empty_node_in_an_unfinalized_cluster_names_the_cause():
    cluster = unfinalized_cluster(log_entries_max=4)
    for number in range(20):
        cluster.submit(cluster.machines[0], KvSet(b"%d" % number, b""))
    cluster.until(lambda: cluster.machines[0].replica.raft.log.base.index)
    new = cluster.add("new")
    new.start()
    cluster.until(lambda: condition(new))
    assert condition(new).startswith(f"the cluster is at feature level {OLD}, and kvnode")
    cluster.machines[0].replica.finalize_upgrade(Completion())
    cluster.until(lambda: is_caught_up(new))


def test_node_without_a_quorum_leaves_its_volume_to_the_old_version():
    cluster = stopped_cluster()
    alone = cluster.machines[0]
    alone.start()
    write = alone.write(b"k")
    cluster.run(30)
    assert str(write.error) == "No cluster leader"
    assert alone.record.level == OLD


def test_cluster_at_the_floor_gets_no_entry_and_no_condition():
    cluster = SimulatedCluster(3).found()
    late = cluster.add("late")
    late.start()

    def has_joined():
        assert not any(map(condition, cluster.machines))
        return is_caught_up(late)

    cluster.until(has_joined)
    assert not any(machine.events("feature_level_raised") for machine in cluster.machines)


def test_follower_holds_requests_until_the_previous_release_is_finalized():
    cluster = unfinalized_cluster()
    leader, follower, _ = cluster.machines
    upgrade(follower)
    cluster.until(lambda: follower.replica.raft.leader_id)
    cluster.run(1)
    last_index = leader.replica.raft.log.last_index
    write, read, stale = follower.write(b"k", b"new"), follower.read(), Completion()
    follower.replica.read(Consistency.STALE, stale)
    cluster.run(30)
    for held in (write, read):
        assert isinstance(held.error, NoLeader)
        assert held.effect == "no"
        assert "run kvnode operator upgrade finalize on n0" in str(held.error)
    assert stale.error is None
    assert leader.replica.raft.log.last_index == last_index
    assert not is_caught_up(follower)
    assert "run kvnode operator upgrade finalize on n0" in follower.replica.status().reason
    assert follower.events("level_below_floor") == [{"reason": condition(follower)}]
    assert follower.record.level == OLD, "it can still be rolled back"

    finalized = Completion()
    follower.replica.finalize_upgrade(finalized)
    forwarded = follower.serve(leader.transport.hello, "write", [encode(KvSet(b"k", b"peer"))])
    cluster.run(0.01)
    assert isinstance(finalized.error, LevelTooLow)
    assert "finalize on n0" in str(finalized.error)
    assert forwarded.value[0][0] == "not_leader", "a peer's write is returned, not held"

    write = follower.write(b"k", b"new")
    leader.replica.finalize_upgrade(Completion())
    cluster.until(lambda: write.calls and is_caught_up(follower))
    assert write.error is None
    assert not condition(follower)


def test_member_below_the_floor_gets_no_entries_and_does_not_stop_the_others():
    cluster = stopped_cluster()
    first, second, old = cluster.machines
    old.build, old.level = PREVIOUS_BUILD, OLD
    first.start()
    old.start()
    cluster.run(30)
    assert cluster.leader() is None
    assert f"n2 runs kvnode 0.8.0, but its peers need 0.10.0 or newer: {PROCEDURE}" in condition(
        first
    )
    last_index = old.replica.raft.log.last_index
    second.start()
    cluster.until(lambda: is_caught_up(first))
    cluster.submit(first, KvSet(b"k", b"new"))
    cluster.run(5)
    assert not condition(first)
    pods = Completion()
    first.replica.query_nodes((), pods)
    cluster.until(lambda: pods.calls)
    codes = {pod.name: [each.code for each in pod.conditions] for pod in pods.value}
    assert codes == {"n0": [], "n1": [], "n2": ["version_too_old"]}
    assert [bool(pod.digest) for pod in pods.value] == [True, True, False]
    assert (old.fatal, old.replica.raft.log.last_index) == (None, last_index)
    old.level = LEVEL
    upgrade(old)
    cluster.until(lambda: is_caught_up(old))
    assert old.replica.store.get(b"k").value == b"new"


def empty_node(cluster, name, **settings):
    machine = cluster.add(name)
    machine.level = LEVEL
    machine.settings = replace(machine.settings, **settings)
    return machine


@pytest.mark.parametrize("expect", [0, 1])
def test_empty_node_neither_joins_nor_bootstraps_beside_an_old_cluster(expect):
    cluster = SimulatedCluster(1, level=OLD)
    cluster.machines[0].build = PREVIOUS_BUILD
    old = cluster.found().led_by(0)
    new = empty_node(cluster, "a", bootstrap_expect=expect)
    new.start()
    cluster.run(30)
    assert (new.record.cluster_id, new.record.pledge) == ("", "")
    assert len(old.replica.raft.membership.members) == 1
    assert PROCEDURE in new.replica.status().reason


@pytest.mark.parametrize("old_number", [0, 2], ids=["old bootstrapper", "new bootstrapper"])
def test_empty_nodes_do_not_bootstrap_with_an_old_one(old_number):
    cluster = SimulatedCluster(3)
    old = cluster.machines[old_number]
    old.build, old.level = PREVIOUS_BUILD, OLD
    for machine in cluster.machines:
        machine.start()
    cluster.run(30)
    assert not any(machine.record.cluster_id for machine in cluster.machines)
    assert PROCEDURE in cluster.machines[1].replica.status().reason
    old.level = LEVEL
    upgrade(old)
    cluster.until(lambda: all(map(is_caught_up, cluster.machines)))


@pytest.mark.parametrize(("level", "is_given"), [(OLD, False), (LEVEL_FLOOR, True)])
def test_only_a_node_at_the_floor_gets_a_pledge(level, is_given):
    cluster = SimulatedCluster(2)
    asking, asked = cluster.machines
    asking.seeds = asked.seeds = []
    asking.start()
    asked.start()
    members = (asking.member(), asked.member())
    own = asking.record.node_id
    pledge = Pledge(cluster_id_of(own, members), own, members)
    response = asked.serve(asking.transport.hello._replace(level=level), "pledge", pledge.encode())
    cluster.until(lambda: response.calls)
    assert response.value is is_given


@pytest.mark.parametrize("is_invited", [False, True])
def test_forgotten_old_member_does_not_keep_an_empty_node_from_joining(is_invited):
    cluster = stopped_cluster()
    old = cluster.machines[0]
    old.build, old.level = PREVIOUS_BUILD, OLD
    for machine in cluster.machines:
        machine.start()
    new = empty_node(
        cluster, "new", **({"bootstrap_expect": 0, "retry_join": ()} if is_invited else {})
    )
    new.start()
    if is_invited:
        new.serve(old.transport.hello, "who", (True, False))  # the old member calls first
    cluster.until(lambda: is_caught_up(new))
    assert new.replica.store.get(b"k").value == b"old"


def test_old_empty_node_is_told_why_it_cannot_join():
    cluster = SimulatedCluster(3, level=LEVEL_FLOOR).found()
    old = cluster.add("old")
    old.build, old.level = PREVIOUS_BUILD, OLD
    old.start()
    cluster.run(15)
    assert f"old runs kvnode 0.8.0, but its peers need 0.10.0 or newer: {PROCEDURE}" in (
        old.replica.status().reason
    )
    assert len(cluster.leader().replica.raft.membership.members) == 3
