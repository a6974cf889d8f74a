"""Which peers a node stays connected to, and how it finds unreachable ones (RC-53, RC-56)."""

from contextlib import suppress

import pytest

from kvnode.errors import RemoteProtocolError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.replica.membership.joining.peers import (
    WHERE,
    PeerFinder,
    _learn_addresses,
)
from kvnode.server.replication.replica.node import NodeContext
from tests.support.cluster import CLUSTER, Completion, Machine, SimulatedCluster
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow


def peers(machine: Machine) -> list[str]:
    return sorted(machine.transport._peers)


def count_discoveries(machine: Machine) -> list[int]:
    """Count discovery queries from now on, in the first element of the returned list."""
    count = [0]
    discover = machine.replica.members.peers._discover

    def spy(done: object) -> None:
        count[0] += 1
        discover(done)  # type: ignore[arg-type]

    machine.replica.members.peers._discover = spy
    return count


def test_members_stay_connected_and_a_removed_one_does_not() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    assert peers(leader) == ["n1", "n2"]
    done: list[object] = []
    leader.replica.remove_member(NodeId("n2"), lambda *response: done.append(response))
    cluster.until(lambda: done)
    cluster.run(0.1)
    assert peers(leader) == ["n1"]


def test_discovery_is_idle_while_all_peers_are_connected() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.run(3.0)
    count = count_discoveries(leader)
    cluster.run(20.0)
    assert count == [0]
    cluster.machines[2].kill()
    cluster.run(20.0)
    assert 3 < count[0] < 25


def test_a_member_at_a_new_address_is_found_by_discovery() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    moved = cluster.machines[2]
    moved.kill()
    moved.address = "elsewhere:1"
    moved.seeds = []
    moved.start()
    cluster.until(lambda: leader.transport.connected().get(NodeId("n2")))


def test_node_without_discovery_never_queries_it() -> None:
    cluster = SimulatedCluster(3, retry_join=()).found()
    leader = cluster.led_by(0)
    count = count_discoveries(leader)
    cluster.machines[2].kill()
    cluster.run(10.0)
    assert count == [0]


@fails_with(PeerFinder.refresh, "self._book.recently_seen(node.cluster_id)", "set()")
def test_learner_responds_before_it_knows_the_membership() -> None:
    """It has no log yet, but its responses must reach the leader."""
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    new = cluster.add("n3")
    new.start()
    cluster.until(lambda: new.replica.cluster_id)
    cluster.until(lambda: new.replica.raft.log.last_index)
    cluster.until(lambda: "n0" in peers(new))


def test_pledged_node_stays_connected_to_the_other_initial_members() -> None:
    cluster = SimulatedCluster(3)
    for machine in cluster.machines:
        machine.start()
    cluster.machines[2].worker.hold = True
    cluster.until(lambda: cluster.machines[1].record.pledge)
    assert peers(cluster.machines[1]) == ["n0", "n2"]


def moved(machine: Machine, address: str) -> None:
    machine.kill()
    machine.address = address
    machine.start()


@pytest.mark.parametrize("retry_join", [("n0",), ()])
def test_two_nodes_that_moved_find_each_other_through_a_third(
    retry_join: tuple[str, ...],
) -> None:
    """Discovery has only the old addresses, but the third node has received both new ones."""
    cluster = SimulatedCluster(3, retry_join=retry_join).found()
    cluster.led_by(2)
    for machine in cluster.machines:
        machine.seeds = ["n0:1", "n1:1", "n2:1"]
    one, two, third = cluster.machines
    one.kill()
    moved(two, "new-two:1")
    cluster.until(lambda: third.transport.connected().get(NodeId("n1")))
    one.address = "new-one:1"
    one.start()
    cluster.until(lambda: one.transport.connected().get(NodeId("n1")))
    cluster.until(lambda: two.transport.connected().get(NodeId("n0")))


@pytest.mark.parametrize(
    "response", [None, 3, [3], [["n1"]], [["n1", "1", "x:1"]], [["n9", 9, "x:1"]], [["n1", 9, ""]]]
)
def test_malformed_where_response_changes_nothing(response: object) -> None:
    cluster = SimulatedCluster(3).found()
    machine = cluster.led_by(0)
    book = machine.replica.members.book
    before = book.candidates(NodeId("n1"), machine.replica.raft.membership, "")
    with suppress(RemoteProtocolError):
        assert not _learn_addresses(book, [NodeId("n1")], WHERE.parse_response(response))
    assert book.candidates(NodeId("n1"), machine.replica.raft.membership, "") == before


def with_uncommitted_removal() -> tuple[SimulatedCluster, Machine]:
    """Return a cluster and its isolated leader, whose log alone contains the removal of n2."""
    cluster = SimulatedCluster(3).found()
    lonely = cluster.led_by(0)
    cluster.isolate(lonely)
    raft = lonely.replica.raft
    raft.propose_membership(raft.membership.without(NodeId("n2")))
    lonely.replica.wake()
    cluster.run(0.01)
    return cluster, lonely


def test_node_responds_to_a_leader_whose_removal_was_rolled_back() -> None:
    """The uncommitted removal is truncated with the log (RC-42), so the leader is a peer again."""
    cluster, lonely = with_uncommitted_removal()
    cluster.run(3.0)
    lonely.replica.members.peers.refresh()
    successor = cluster.machines[2]
    if cluster.leader() is not successor:
        cluster.transfer_leadership_to(2)
    cluster.network.heal()
    completion = successor.write(b"k")
    cluster.until(lambda: completion.calls)
    cluster.until(lambda: lonely.replica.store.get(b"k") is not None)
    assert peers(lonely) == ["n1", "n2"]


def test_learner_removed_before_any_contact_learns_of_its_removal() -> None:
    """Its log is empty, so it knows no member to dial, and no member dials it any more.

    This happens to a pod that is added, scaled away immediately, and later restarted on the same
    volume.
    """
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    new = cluster.add("n3")
    new.start()
    new.journal.hold = True
    cluster.until(lambda: new.record.cluster_id)
    new.kill()
    removed = Completion()
    leader.replica.remove_member(NodeId("n3"), removed)
    cluster.until(lambda: removed.calls)
    assert removed.error is None
    new.start()
    cluster.until(lambda: new.stored_identity.set_aside, 20.0)


@fails_with(PeerFinder.poll, "self._repeat_join_request(addresses)", "pass")
def test_learner_whose_admission_was_rolled_back_joins_again() -> None:
    """The leader that admitted it was replaced, and the entry was overwritten (thesis §4.1)."""
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    new = cluster.add("n3")
    new.record = new.record._replace(cluster_id=CLUSTER)
    new.start()
    cluster.until(lambda: "n3" in cluster.machines[0].replica.raft.membership.voters, 30.0)


@fails_with(PeerFinder.refresh, "log.membership_at(log.commit_index)", "log.membership")
def test_node_responds_to_a_leader_whose_removal_is_uncommitted_in_its_log() -> None:
    """Otherwise it could not report the conflict, and the leader would never replace that entry."""
    _, lonely = with_uncommitted_removal()
    lonely.replica.members.peers.refresh()
    assert peers(lonely) == ["n1", "n2"]


@fails_with(NodeContext.is_removed, "log.membership_at(log.commit_index)", "log.membership")
def test_uncommitted_removal_does_not_stop_the_removed_node() -> None:
    """The entry may be rolled back, but a node that learns of its removal gives up its data (RC-47)."""
    cluster, _ = with_uncommitted_removal()
    cluster.network.heal()
    cluster.network.cut("n0", "n1")
    cluster.run(3.0)
    assert cluster.machines[2].fatal is None
    assert not cluster.machines[2].stored_identity.set_aside
