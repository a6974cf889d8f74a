"""Adding, promoting, replacing and removing members (RC-42 to RC-49)."""

import pytest

from kvnode.errors import MembershipRefused, NoLeader, NotLeader
from kvnode.server.core.raft.types import Member, NodeId
from kvnode.server.replication.replica.membership.operation.manager import MembershipManager
from tests.support.cluster import Completion, Machine, SimulatedCluster

pytestmark = pytest.mark.slow


def start(count: int = 3, **settings: float) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(count, **settings).found()
    return cluster, cluster.led_by(0)


def join(machine: Machine, node_id: str, name: str) -> Completion:
    completion = Completion()
    machine.replica.members.manager.admit(Member(NodeId(node_id), name, f"{name}:1"), completion)
    return completion


def remove(machine: Machine, name: str) -> Completion:
    completion = Completion()
    machine.replica.remove_member(NodeId(name), completion)
    return completion


def ids(machine: Machine) -> tuple[list[str], list[str]]:
    membership = machine.replica.raft.membership
    return sorted(membership.voters), sorted(membership.learners)


def test_a_new_node_becomes_a_voter_through_a_learner() -> None:
    """RC-44."""
    cluster, leader = start()
    new = cluster.add("n3")
    new.start()
    cluster.until(lambda: ids(leader)[1])
    assert ids(leader) == (["n0", "n1", "n2"], ["n3"])
    cluster.until(lambda: not ids(leader)[1])
    assert ids(leader)[0] == ["n0", "n1", "n2", "n3"]
    completion = new.write(b"k")
    cluster.until(lambda: completion.calls)
    assert completion.error is None


@pytest.mark.parametrize("stable_s", [0.5, 1.0, 3.0])
def test_learner_is_promoted_after_the_stabilization_time(stable_s: float) -> None:
    """The promotion is neither early nor delayed by a slow polling interval."""
    cluster, leader = start(promote_stable_s=stable_s)
    new = cluster.add("n3")
    new.start()
    cluster.until(lambda: leader.replica.raft.progress_state(NodeId("n3")) == "replicate")
    began = cluster.world.now
    cluster.until(lambda: not ids(leader)[1])
    assert stable_s <= cluster.world.now - began < stable_s + 0.6


def test_learner_that_falls_behind_restarts_its_stabilization_time() -> None:
    """This also applies while another change is pending and no promotion is possible."""
    cluster, leader = start(promote_stable_s=2.0, promote_lag_entries=5)
    new = cluster.add("n3")
    new.start()
    manager: MembershipManager = leader.replica.members.manager
    cluster.until(lambda: NodeId("n3") in manager._learners._states)
    new.journal.hold = True
    for number in range(10):
        leader.write(b"%d" % number)
    cluster.run(0.5)
    assert NodeId("n3") not in manager._learners._states
    new.journal.hold = False
    new.journal.release()
    cluster.until(lambda: NodeId("n3") in manager._learners._states)
    began = cluster.world.now
    cluster.until(lambda: not ids(leader)[1])
    assert cluster.world.now - began >= 1.9


def test_node_that_lost_its_volume_replaces_its_old_id() -> None:
    """RC-49: it joins as a learner and is promoted. The old id is removed last and cannot rejoin."""
    cluster, leader = start()
    lost = cluster.machines[2]
    lost.kill()
    lost.wipe()
    lost.start()
    cluster.until(lambda: ids(leader) == (["n0", "n1", "n2-2"], []))
    assert leader.replica.raft.membership.removed == ("n2",)
    names = [
        event for event, _ in leader.traces if event.endswith(("_added", "_promoted", "removed"))
    ]
    assert names == ["learner_added", "learner_promoted", "replaced_member_removed"]


def test_a_name_is_not_taken_from_a_live_member() -> None:
    cluster, leader = start()
    completion = join(leader, "other", "n2")
    cluster.run(0.5)
    assert isinstance(completion.error, MembershipRefused)


def test_a_name_is_not_taken_from_a_live_learner_whose_voter_is_gone() -> None:
    """Otherwise two processes would replace each other forever."""
    cluster, leader = start(promote_stable_s=1000.0)
    lost = cluster.machines[2]
    lost.kill()
    lost.wipe()
    lost.start()
    cluster.until(lambda: ids(leader)[1] == ["n2-2"])
    cluster.run(1.0)
    completion = join(leader, "third", "n2")
    cluster.run(1.0)
    assert isinstance(completion.error, MembershipRefused)
    assert ids(leader)[1] == ["n2-2"]


def test_unreachable_learner_with_the_same_name_is_replaced() -> None:
    cluster, leader = start(promote_stable_s=1000.0)
    first = cluster.add("n3")
    first.start()
    cluster.until(lambda: ids(leader)[1] == ["n3"])
    first.kill()
    first.wipe()
    first.start()
    cluster.until(lambda: ids(leader)[1] == ["n3-2"])


def test_repeated_join_succeeds_without_a_change() -> None:
    cluster, leader = start()
    before = leader.replica.raft.log.membership_index
    completion = join(leader, "n1", "n1")
    cluster.run(0.1)
    assert completion.value == "n0"
    assert leader.replica.raft.log.membership_index == before


def test_removed_node_id_cannot_rejoin() -> None:
    """RC-47, RC-51."""
    cluster, leader = start()
    removed = Completion()
    leader.replica.remove_member(NodeId("n2"), removed)
    cluster.until(lambda: removed.calls)
    completion = join(leader, "n2", "n2")
    cluster.run(0.1)
    assert isinstance(completion.error, MembershipRefused)


def test_one_change_at_a_time() -> None:
    """RC-43: the second change is rejected rather than queued, so the caller must retry."""
    cluster, leader = start()
    first, second = join(leader, "x", "x"), join(leader, "y", "y")
    cluster.until(lambda: first.calls)
    assert first.error is None
    assert isinstance(second.error, MembershipRefused)


def test_follower_neither_adds_nor_removes_members() -> None:
    cluster, _ = start()
    completion = join(cluster.machines[1], "x", "x")
    assert isinstance(completion.error, NotLeader)
    removed = Completion()
    cluster.machines[1].replica.members.manager.remove_here(NodeId("n2"), removed)
    assert isinstance(removed.error, NotLeader)


@pytest.mark.interpreted
def test_rejected_promotion_is_logged_once() -> None:
    """RC-45: the core rejects a promotion after which no quorum would be reachable."""
    cluster, leader = start(5)
    new = cluster.add("n5")
    new.start()
    cluster.until(lambda: leader.replica.members.manager._learners._states)
    for machine in cluster.machines[3:5]:
        machine.kill()
    replica = leader.replica
    refuse = MembershipRefused("the reachable voters would not be a majority after the change")

    def propose(_membership: object) -> None:
        raise refuse

    replica.raft.propose_membership = propose  # type: ignore[method-assign, assignment]
    cluster.run(5.0)
    assert len(leader.events("membership_refused")) == 1
    assert leader.events("learner_promoted") == []
    assert ids(leader)[1] == ["n5"]


@pytest.mark.interpreted
def test_rejected_change_does_not_block_the_next_one() -> None:
    """The pending changes are tried in order until one is accepted."""
    _, leader = start(3, promote_stable_s=0.0)
    manager, raft = leader.replica.members.manager, leader.replica.raft
    tried: list[str] = []

    def changes(_now: float) -> list[tuple[str, NodeId, object]]:
        return [(name, NodeId(name), raft.membership.with_ban(name, 1)) for name in "abc"]

    def propose(membership) -> object:
        tried.append(membership.kept_out[0][0])
        if tried == ["a"]:
            raise MembershipRefused("no")
        return raft.log.last

    manager._changes = changes  # type: ignore[method-assign, assignment]
    raft.propose_membership = propose  # type: ignore[method-assign, assignment]
    manager.run(0.0)
    assert tried == ["a", "b"]


def test_join_interrupted_by_a_leader_change_is_completed_by_the_next_leader() -> None:
    cluster, leader = start()
    new = cluster.add("n3")
    new.start()
    cluster.until(lambda: ids(leader)[1])
    cluster.network.cut(NodeId("n0"), NodeId("n1"))
    cluster.network.cut(NodeId("n0"), NodeId("n2"))
    cluster.network.cut(NodeId("n0"), NodeId("n3"))
    cluster.until(lambda: any("n3" in ids(machine)[0] for machine in cluster.machines[1:3]), 60.0)
    assert new.replica.cluster_id


def test_deposed_leader_forgets_which_learners_have_caught_up() -> None:
    """If it is reelected, the stabilization time must start again."""
    cluster, leader = start(promote_stable_s=1000.0)
    new = cluster.add("n3")
    new.start()
    manager = leader.replica.members.manager
    cluster.until(lambda: manager._learners._states)
    cluster.isolate(leader)
    cluster.until(lambda: not leader.replica.is_leader)
    cluster.run(0.5)
    assert manager._learners._states == {}


def test_removal_on_a_partitioned_leader_does_not_succeed() -> None:
    cluster, leader = start()
    cluster.isolate(leader)
    completion = Completion()
    leader.replica.members.manager.remove_here(NodeId("n2"), completion)
    cluster.until(lambda: completion.calls)
    assert completion.value is None
    assert completion.effect in ("unknown", "no")


def test_removal_does_not_count_on_a_voter_that_just_died() -> None:
    """The core trusts that voter for an election timeout, but the removal could never be committed."""
    cluster, leader = start()
    cluster.machines[1].kill()
    completion = Completion()
    leader.replica.remove_member(NodeId("n2"), completion)
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, MembershipRefused)
    assert ids(leader)[0] == ["n0", "n1", "n2"]
    assert leader.write(b"k").calls == 0
    cluster.run(1.0)
    assert leader.replica.is_leader


def test_name_removed_before_a_shutdown_is_banned_temporarily() -> None:
    """Kubernetes restarts the removed pod immediately, and it must not rejoin before it is scaled away."""
    cluster, leader = start()
    completion = Completion()
    cluster.machines[1].replica.remove_member(NodeId("n2"), completion, readmit_s=30.0)
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    removed = cluster.machines[2]
    removed.kill()
    removed.wipe()
    removed.start()
    cluster.run(20.0)
    assert ids(leader) == (["n0", "n1"], [])
    assert "can rejoin in" in removed.replica.status().reason
    # The next leader enforces the ban too, because a removed node may have been the leader.
    leader.replica.transfer_leadership(None, Completion())
    cluster.until(lambda: cluster.machines[1].replica.raft.has_term_commit)
    cluster.run(5.0)
    assert ids(leader) == (["n0", "n1"], [])
    cluster.until(lambda: ids(leader)[0] == ["n0", "n1", "n2-2"], 30.0)
    assert leader.replica.raft.membership.kept_out == ()


def test_ban_expires_without_a_join_request() -> None:
    cluster, leader = start()
    completion = Completion()
    cluster.machines[2].kill()
    leader.replica.remove_member(NodeId("n2"), completion, readmit_s=5.0)
    cluster.until(lambda: completion.calls)
    assert leader.replica.raft.membership.kept_out == (("n2", 5),)
    cluster.until(lambda: not leader.replica.raft.membership.kept_out, 10.0)


# -- removing a member ----------------------------------------------------------------------------------


def test_any_node_accepts_a_removal_request() -> None:
    cluster, leader = start()
    completion = remove(cluster.machines[1], "n2")
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    assert leader.replica.raft.membership.nodes() == ["n0", "n1"]


def test_leader_transfers_leadership_before_removing_itself() -> None:
    cluster, leader = start()
    completion = remove(leader, "n0")
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    cluster.until(lambda: leader.fatal)
    successor = cluster.leader()
    assert successor is not None
    assert successor.replica.raft.membership.nodes() == ["n1", "n2"]


def test_leader_that_cannot_transfer_reports_why_its_removal_failed() -> None:
    """The error must not claim that there is no leader."""
    cluster, leader = start()
    cluster.isolate(leader)
    completion = remove(leader, "n0")
    cluster.until(lambda: completion.calls)
    assert not isinstance(completion.error, NoLeader)


def test_last_voter_and_non_members_cannot_be_removed() -> None:
    cluster, leader = start(1)
    for name in ("n0", "somebody"):
        completion = remove(leader, name)
        cluster.until(lambda found=completion: found.calls)  # type: ignore[misc]
        assert isinstance(completion.error, MembershipRefused)


def test_repeated_join_succeeds_only_after_the_admission_is_committed() -> None:
    """Otherwise the node would wait forever for a next leader that has never heard of it."""
    cluster, leader = start()
    first = join(leader, "new", "new")
    assert isinstance(join(leader, "new", "new").error, MembershipRefused)
    cluster.until(lambda: first.calls)
    repeated = join(leader, "new", "new")
    assert repeated.calls
    assert repeated.error is None
