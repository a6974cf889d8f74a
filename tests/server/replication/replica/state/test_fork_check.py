"""After a majority of the volumes was rolled back, the other nodes never serve the undone writes (RC-77)."""

from typing import Any
from unittest import mock

import pytest

from kvnode.errors import CorruptLog, Removed, StateDiverged
from kvnode.server.replication.disk.quarantine import MARK_NAME
from kvnode.server.replication.replica.listener import TransportListener
from kvnode.server.replication.replica.membership.joining.rollback import RollbackDetector
from kvnode.server.replication.replica.state import fork_check
from kvnode.server.replication.replica.state.fork_check import ForkCheck, contradicts
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.disk import DATA
from tests.support.mistakes import established, image, kill, restart, restore, serving, write_many
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow


def rolled_back(
    elections: int, new_writes: int, **settings: Any
) -> tuple[SimulatedCluster, Machine]:
    """Undo some elections and writes on two of three servers. Return the third, which is stopped."""
    cluster = established(**settings)
    n0, n1, n2 = cluster.machines
    copies = image(n0), image(n1)
    for number in range(elections):
        cluster.transfer_leadership_to(1 + number % 2)
    write_many(n0, b"undone", 20)
    cluster.run(2.0)
    kill(n0, n1, n2)
    restore(n0, copies[0])
    restore(n1, copies[1])
    write_many(cluster.led_by(0), b"new", new_writes)
    return cluster, n2


def assert_only_the_minority_stops(cluster: SimulatedCluster, ahead: Machine) -> None:
    ahead.start()
    read = ahead.read()
    assert serving(cluster, 3.0) == cluster.machines[:2]
    assert read.value is None
    assert isinstance(ahead.fatal, StateDiverged)
    assert ahead.replica.store.get(b"undone")
    with pytest.raises(CorruptLog, match="old copies"):
        restart(ahead)


@fails_with(ForkCheck.is_verified, "peer not in self._unverified", "True")
def test_follower_that_is_ahead_of_a_leader_serves_no_read() -> None:
    cluster, ahead = rolled_back(elections=1, new_writes=1)
    with mock.patch.object(ForkCheck, "poll"):  # the client is faster than the check
        ahead.start()
        assert ahead not in serving(cluster, 0.5)
    kill(ahead)
    assert_only_the_minority_stops(cluster, ahead)


@fails_with(contradicts, "> 1", "> 2")
def test_entries_with_the_same_index_and_term_are_told_apart() -> None:
    assert_only_the_minority_stops(*rolled_back(elections=1, new_writes=40))


@fails_with(ForkCheck.serve_has_entry, "False if is_forked else ", "")
def test_undone_entries_that_the_node_had_not_applied_are_noticed() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    copies = [image(machine) for machine in cluster.machines]
    write_many(cluster.transfer_leadership_to(1), b"undone", 3)
    kill(n0, n1, n2)
    restore(n0, copies[0])
    restore(n1, copies[1])
    write_many(cluster.led_by(0), b"new", 9)
    n2.engines.restore(copies[2][1])  # a power failure loses the store's latest changes
    n2.start()
    assert serving(cluster, 1.0) == [n0, n1]
    assert isinstance(n2.fatal, StateDiverged)


@fails_with(ForkCheck.screen, "message.term >= term", "True")
def test_minority_with_a_higher_term_does_not_depose_the_leader() -> None:
    cluster, ahead = rolled_back(elections=3, new_writes=1)
    n0 = cluster.machines[0]
    term = n0.replica.raft.term
    with mock.patch.object(ForkCheck, "poll"):  # the heartbeats are faster than the check
        ahead.start()
        cluster.run(0.5)
    kill(ahead)
    assert_only_the_minority_stops(cluster, ahead)
    assert n0.replica.raft.term == term


@fails_with(TransportListener._listens_to, "sender.node_id not in self._forks.forked", "True")
def test_nodes_with_different_histories_elect_no_leader() -> None:
    cluster, ahead = rolled_back(elections=3, new_writes=1)
    n0, n1, _ = cluster.machines
    kill(n1)
    restart(n0, ahead)
    assert serving(cluster) == []
    assert cluster.leader() is None
    assert n0.fatal is ahead.fatal is None
    assert "n2 has a different history" in n0.replica.status().reason


@fails_with(RollbackDetector.is_witness, "node_id not in membership.read_replicas", "True")
def test_agent_that_knows_later_runs_of_the_servers_rejoins_instead_of_stopping_them() -> None:
    cluster = established(has_agent=True)
    *servers, agent = cluster.machines
    copies = [image(server) for server in servers]
    restart(*servers)
    write_many(agent, b"undone", 1)
    kill(*servers)
    for server, copy in zip(servers, copies, strict=True):
        restore(server, copy)
    assert serving(cluster) == servers
    restart(agent)
    assert serving(cluster) == cluster.machines
    assert agent.replica.store.get(b"undone") is None


def test_newest_copy_stops_if_older_copies_form_a_quorum() -> None:
    """A backup tool copies one volume after the other, so the copies can differ."""
    cluster = established()
    n0, n1, n2 = cluster.machines
    copies = image(n0), image(n1)
    write_many(n0, b"undone", 1)
    cluster.run(2.0)
    newest = image(n2)
    kill(n0, n1, n2)
    restore(n0, copies[0])
    restore(n1, copies[1])
    cluster.led_by(0)
    restore(n2, newest)
    n2.kill()
    assert_only_the_minority_stops(cluster, n2)


def test_follower_serves_no_read_while_the_leader_gives_no_verdict() -> None:
    """Only a leader of an earlier version is accepted for its read index alone."""
    cluster, ahead = rolled_back(elections=1, new_writes=40)
    with (
        mock.patch.object(fork_check, "contradicts", return_value=False),
        mock.patch.object(
            fork_check, "compare_with_committed", return_value=fork_check.Agreement.MAY_LAG
        ),
    ):
        ahead.start()
        assert serving(cluster, 1.0) == cluster.machines[:2]
        assert ahead.fatal is None


@pytest.mark.parametrize("restarted", ["follower", "majority"])
@fails_with(ForkCheck.screen, "not isinstance(message, AppendEntries)", "True")
def test_restart_before_a_delayed_verdict_does_not_hide_the_fork(restarted: str) -> None:
    cluster, ahead = rolled_back(elections=1, new_writes=40, compare_interval_s=3600.0)
    majority = cluster.machines[:2]
    with mock.patch.object(ForkCheck, "poll"):
        ahead.start()
        cluster.run(1.0)
        restart(*([ahead] if restarted == "follower" else majority))
    assert serving(cluster) == majority
    assert isinstance(ahead.fatal, StateDiverged)
    assert ahead.replica.store.get(b"new") is None


def test_leader_that_needs_a_restarted_follower_commits_after_a_delayed_verdict() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    kill(n2)
    with mock.patch.object(ForkCheck, "poll"):
        restart(n0, n1)
        cluster.until(cluster.leader)
        cluster.run(1.0)
    assert serving(cluster, 1.0) == [n0, n1]


def test_data_that_is_marked_as_diverged_is_not_also_quarantined() -> None:
    """The next process would start empty instead of waiting for the operator."""
    cluster = established(1)
    (machine,) = cluster.machines
    error = StateDiverged("forked")
    machine.replica.node.fail_permanently(error)
    machine.replica.node.rejoin("replaced")
    cluster.run(1.0)
    assert machine.fatal is error
    assert machine.disk.exists(f"{DATA}/{MARK_NAME}")
    assert not machine.stored_identity.set_aside


def test_node_that_is_about_to_rejoin_is_not_also_marked_as_diverged() -> None:
    cluster = established(1)
    (machine,) = cluster.machines
    machine.replica.node.rejoin("replaced")
    machine.replica.node.fail_permanently(StateDiverged("forked"))
    cluster.run(1.0)
    assert isinstance(machine.fatal, Removed)
    assert machine.stored_identity.set_aside
    assert not machine.disk.exists(f"{DATA}/{MARK_NAME}")
