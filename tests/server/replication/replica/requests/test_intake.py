"""Which requests are admitted and which are rejected (RC-57, RC-67, RC-70)."""

from kvnode.errors import DiskNearlyFull, Overloaded
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet, ReapTombstones
from kvnode.server.replication.replica.lifecycle import Trigger
from tests.support.cluster import Completion, SimulatedCluster


def test_nearly_full_node_rejects_only_writes_that_add_data() -> None:
    """RC-70: reads, deletes, votes and housekeeping continue, and writes resume once there is space."""
    cluster = SimulatedCluster(3).found()
    leader, follower, _ = (cluster.led_by(0), *cluster.machines[1:])
    kept = leader.write(b"k")
    cluster.until(lambda: kept.calls)
    cluster.fill(*cluster.machines)
    for machine in (leader, follower):
        rejected = machine.write(b"more")
        cas = machine.submit(KvSet(b"more", b"", 0, 0))
        cluster.until(lambda a=rejected, b=cas: a.calls and b.calls)  # type: ignore[misc]
        for completion in (rejected, cas):
            assert isinstance(completion.error, DiskNearlyFull)
            assert completion.effect == "no"
            assert "nearly full" in str(completion.error)
    going_on = [leader.read(), follower.read()]
    going_on += [follower.submit(KvDelete(b"k")), leader.submit(KvDeleteTree(b"x"))]
    going_on.append(leader.submit(ReapTombstones(1)))
    removed = Completion()
    leader.replica.remove_member(cluster.machines[2].record.node_id, removed)
    cluster.until(lambda: all(completion.calls for completion in [*going_on, removed]))
    assert [completion.error for completion in [*going_on, removed]] == [None] * 6
    assert "nearly full" in leader.replica.status().reason
    assert leader.replica.status().state == "running"
    cluster.free_space(leader)
    back = follower.write(b"more")
    cluster.until(lambda: back.calls)
    assert back.error is None


def test_nearly_full_follower_forwards_its_clients_writes() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    follower = cluster.machines[1]
    cluster.fill(follower)
    cluster.submit(follower, KvSet(b"k", b"v"))
    cluster.until(lambda: follower.replica.store.get(b"k"))


def test_excess_requests_are_rejected_before_they_are_appended() -> None:
    """RC-67."""
    cluster = SimulatedCluster(3, waiting_requests_max=10).found()
    leader = cluster.led_by(0)
    # The new leader's own registrations count against the limit too.
    cluster.until(lambda: not leader.replica.requests.pending.count)
    completions = [leader.write(b"%d" % number) for number in range(15)]
    cluster.until(lambda: all(found.calls for found in completions))
    rejected = [found for found in completions if found.error is not None]
    assert len(rejected) == 5
    assert all(isinstance(found.error, Overloaded) for found in rejected)
    assert leader.replica.store.count() == 10


def test_leader_without_a_quorum_limits_its_pending_writes() -> None:
    """RC-67: loss of the quorum cannot exhaust memory."""
    cluster = SimulatedCluster(3, uncommitted_bytes_max=10_000).found()
    leader = cluster.led_by(0)
    cluster.isolate(leader)
    completions = []
    for number in range(20):
        completions.append(leader.write(b"%d" % number, bytes(2000)))
        cluster.run(0.001)
    rejected = [found for found in completions if found.calls]
    assert len(rejected) > 10
    assert all(isinstance(found.error, Overloaded) for found in rejected)
    assert all(found.effect == "no" for found in rejected)


def test_write_callback_is_never_called_synchronously() -> None:
    cluster = SimulatedCluster(1).found()
    cluster.until(lambda: cluster.leader())
    node = cluster.machines[0]
    completion = node.write(b"k", bytes(cluster.settings.command_bytes_max))
    assert completion.calls == 0
    node.replica.node.life.handle(Trigger.STOP)
    late = node.read()
    assert late.calls == 0
    cluster.run(0.01)
    assert (completion.calls, late.calls) == (1, 1)
