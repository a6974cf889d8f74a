"""Of two clusters that are configured as one, at most one serves. A stray node stops none (RC-76)."""

from dataclasses import replace
from typing import Any

import pytest

from kvnode.common.diagnosis import analyze
from kvnode.errors import ClusterReplaced, PeerUnreachable
from kvnode.server.replication.replica.membership.joining import yield_rule
from kvnode.server.replication.replica.membership.joining.second_cluster_search import (
    IDLE_INTERVAL_S,
    SecondClusterSearch,
)
from kvnode.server.replication.replica.membership.joining.yield_decision import YieldDecision
from kvnode.server.replication.replica.membership.joining.yield_rule import Standing, must_yield
from kvnode.server.replication.replica.requests.service import PeerService
from kvnode.server.replication.replica.requests.use import is_tentative
from kvnode.server.replication.replica.subsystems.membership import Members
from kvnode.server.replication.transport.admission import removal_applies
from tests.support.builds import CURRENT, PREVIOUS_BUILD
from tests.support.cluster import CLUSTER, Completion, Machine, SimulatedCluster
from tests.support.mistakes import (
    bootstrap_alone,
    established,
    image,
    kill,
    recover,
    restart,
    restore,
    serving,
    write_many,
)
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow


def second_cluster(cluster: SimulatedCluster, size: int, writes: int) -> list[Machine]:
    """Bootstrap another cluster on the same network. Neither lists the other's addresses."""
    for machine in cluster.machines:
        machine.seeds = cluster.addresses()
    others = [cluster.add(f"other{number}") for number in range(size)]
    for machine in others:
        machine.settings = replace(machine.settings, bootstrap_expect=size)
        machine.seeds = [other.address for other in others]
        machine.start()
    cluster.until(lambda: all(other.replica.raft.leader_id for other in others))
    write_many(others[0], b"other", writes)
    return others


def restart_with_all_addresses(*machines: Machine) -> None:
    for machine in machines:
        machine.seeds = None
    restart(*machines)


@fails_with(Members.start, "self.cluster_search.before_serving(self._campaign)", "self._campaign()")
def test_node_that_was_recovered_from_a_healthy_cluster_never_serves() -> None:
    cluster = established(has_agent=True)
    *servers, agent = cluster.machines
    recover(agent)
    write = agent.write(b"k")
    assert serving(cluster) == servers
    assert write.value is None
    assert agent.replica.store.get(b"old")


@fails_with(yield_rule._is_outranked, "ours.is_tentative and theirs.is_serving", "False")
def test_unused_recovery_behind_a_partition_does_not_stop_the_cluster() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    cluster.isolate(n2)
    recover(n2)
    cluster.until(lambda: n2.replica.is_leader)
    n2.replica.members.cluster_search.poll = lambda _now: None  # the old cluster notices first
    cluster.network.heal()
    assert serving(cluster) == [n0, n1]


def test_forced_recovery_replaces_a_healthy_cluster_and_its_agent_follows() -> None:
    cluster = established(has_agent=True)
    n0, n1, n2, agent = cluster.machines
    recover(n2, is_forced=True)
    assert serving(cluster) == [n2]
    assert [type(machine.fatal) for machine in (n0, n1)] == [ClusterReplaced] * 2
    restart(agent)
    assert serving(cluster) == [n2, agent]


@fails_with(YieldDecision.start, "if record.superseded_by:", "if False:")
def test_replaced_servers_stay_stopped_while_the_recovered_cluster_is_down() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    kill(n0, n1)
    recover(n2)
    cluster.until(lambda: n2.replica.is_leader)
    restart(n0, n1)
    cluster.until(lambda: n0.fatal and n1.fatal)
    kill(n2)
    restart(n0, n1)
    assert serving(cluster) == []
    recover(n0)
    assert serving(cluster, 1.0) == [n0], "the operator can overrule the decision"


def test_agent_follows_each_recovery_from_the_same_volume_snapshot() -> None:
    cluster = established(1, has_agent=True)
    n0, agent = cluster.machines
    copy = image(n0)
    for _ in range(2):
        restore(n0, copy)
        recover(n0)
        cluster.until(lambda: agent.fatal)
        restart(agent)
        assert serving(cluster, 2.0) == [n0, agent]


def with_standby() -> tuple[SimulatedCluster, list[Machine], list[Machine]]:
    """Return a cluster, its three servers and its three read replicas. Each node lists all others."""
    cluster = established()
    standby = [cluster.add(f"s{number}") for number in range(3)]
    for machine in standby:
        machine.settings = replace(machine.settings, bootstrap_expect=0, read_replica=True)
        machine.start()
    cluster.until(lambda: all(machine.replica.store.get(b"old") for machine in standby))
    cluster.run(5)
    return cluster, cluster.machines[:3], standby


@fails_with(SecondClusterSearch._unexplained_addresses, "node.raft.leader_id is None", "False")
def test_replicas_follow_a_recovered_replica() -> None:
    cluster, servers, (s0, s1, s2) = with_standby()
    kill(*servers)
    cluster.run(20)
    assert not any(machine.fatal for machine in (s0, s1, s2)), "an outage alone changes nothing"
    recover(s0)
    cluster.run(10)
    assert all(machine.fatal for machine in (s1, s2))
    restart(s1, s2)
    assert serving(cluster) == [s0, s1, s2]
    write_many(s2, b"new", 1)
    restart(*servers)
    assert serving(cluster) == [s0, s1, s2]


@fails_with(removal_applies, " and not are_different(ours.cluster_id, theirs.cluster_id)", "")
def test_removed_servers_exit_in_their_first_round_after_the_standby_has_grown() -> None:
    cluster, servers, standby = with_standby()
    s0, *others = standby
    kill(*servers, *others)
    recover(s0)
    write_many(s0, b"new", 1)
    for machine in servers:
        s0.replica.remove_member(machine.record.node_id, Completion())
        cluster.run(1)
        assert s0.replica.node.is_removed(machine.record.node_id)
    for machine in others:
        machine.wipe()
        machine.settings = replace(machine.settings, read_replica=False)
        machine.start()
    cluster.until(lambda: len(s0.replica.raft.membership.voters) == 3)
    # Queries between the sites are so slow that they overlap the periodic check for removed peers.
    local, first_site = cluster.network.delay, {machine.transport.host for machine in servers}
    cluster.network.delay = lambda *ends: 0.49 if len(first_site & {*ends}) == 1 else local(*ends)
    restart(*servers)
    assert serving(cluster) == standby
    assert [type(machine.fatal) for machine in servers] == [ClusterReplaced] * 3


def test_recovered_replica_is_advised_to_delete_its_setting() -> None:
    cluster, servers, (s0, _, _) = with_standby()
    kill(*servers)
    recover(s0)
    s0.settings = replace(s0.settings, read_replica=True)
    restart(s0)
    cluster.run(10)
    s0.replica.query_nodes((s0.address,), pods := Completion())
    cluster.until(lambda: pods.calls)
    problems = analyze(pods.value).problems
    (advice,) = [str(problem) for problem in problems if "is configured as" in problem.summary]
    assert "Delete the setting read_replica" in advice
    assert "remove" not in advice


def test_replica_without_join_addresses_follows_a_recovered_replica() -> None:
    cluster, servers, (s0, s1, _) = with_standby()
    s1.seeds = [s1.address]
    kill(*servers)
    recover(s0)
    cluster.until(lambda: s1.fatal)


def test_replicas_with_a_leader_ignore_a_recovered_replica() -> None:
    cluster, servers, (s0, s1, s2) = with_standby()
    recover(s0)
    assert serving(cluster, 20) == [*servers, s1, s2]


def test_replicas_without_a_leader_ignore_a_new_cluster_on_a_replicas_host() -> None:
    cluster, servers, (s0, s1, s2) = with_standby()
    kill(*servers)
    bootstrap_alone(s0, 1)
    cluster.run(20)
    assert not any(machine.fatal for machine in (s1, s2))


def test_replica_queries_only_listed_replicas_and_only_without_a_leader() -> None:
    cluster, servers, (s0, s1, _) = with_standby()
    s0.seeds = [machine.address for machine in (*servers, s1)]
    search = s0.replica.members.cluster_search
    assert s1.address not in search._unexplained_addresses()
    kill(*servers)
    cluster.run(20)
    assert search._unexplained_addresses() == s0.seeds


@fails_with(yield_rule._are_configured_as_one, "one.has_peer_as_member", "False")
def test_second_recovered_survivor_never_serves() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    kill(n0, n1, n2)
    n1.seeds = n2.seeds = [n0.address]
    recover(n1)
    write_many(n1, b"k", 1)
    recover(n2)
    write = n2.write(b"k")
    assert serving(cluster) == [n1]
    assert write.value is None


@pytest.mark.parametrize("lists_others", [True, False])
def test_first_node_that_bootstrapped_again_yields_and_keeps_its_data(lists_others: bool) -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    kill(n1, n2)
    bootstrap_alone(n0, writes=20)
    n0.seeds = None if lists_others else n0.seeds
    restart(n1, n2)
    cluster.until(lambda: n1.replica.is_leader or n2.replica.is_leader)
    assert serving(cluster, 0.1) == [n1, n2]
    assert n0.replica.store.get(b"alone")
    for machine in cluster.machines:
        assert "second cluster" in machine.replica.history_conflict
        machine.replica.query_nodes(tuple(cluster.addresses()), pods := Completion())
        cluster.run(0.1)
        (problem,) = analyze(pods.value).problems
        assert "the one on n1, n2 serves; the one on n0 does not" in problem.summary
        assert "from n0 with kvnode kv export" in problem.action
    kill(n0)
    n0.wipe()
    restart_with_all_addresses(n0)
    assert serving(cluster) == [n0, n1, n2]
    assert not any(machine.replica.history_conflict for machine in cluster.machines)


@fails_with(yield_rule._is_outranked, "theirs.rank > ours.rank", "True")
def test_nodes_that_ran_alone_leave_the_one_with_the_most_writes() -> None:
    cluster = SimulatedCluster(3)
    for machine, writes in zip(cluster.machines, (5, 10, 1), strict=True):
        bootstrap_alone(machine, writes)
    restart_with_all_addresses(*cluster.machines)
    assert serving(cluster, 0.0) == [cluster.machines[1]]


@fails_with(Standing.rank, "return self.is_used,", "return True,")
def test_larger_empty_cluster_yields_as_a_whole() -> None:
    cluster = established(1)
    others = second_cluster(cluster, 3, writes=0)
    restart_with_all_addresses(*cluster.machines)
    assert serving(cluster) == cluster.machines[:1]
    assert all(other.record.superseded_by for other in others)


@fails_with(must_yield, "not theirs.is_serving_voter", "False")
def test_leftover_of_a_larger_cluster_stops_no_node() -> None:
    cluster = established(1)
    leftover, *lost = second_cluster(cluster, 3, writes=9)
    kill(*lost)
    restart_with_all_addresses(cluster.machines[0], leftover)
    assert serving(cluster) == cluster.machines[:1]


@fails_with(
    yield_rule._are_configured_as_one, "ours.lists_peer and theirs", "ours.lists_peer or theirs"
)
def test_wrong_address_on_one_side_is_only_reported() -> None:
    cluster = established(2)
    second_cluster(cluster, 3, writes=9)
    restart_with_all_addresses(*cluster.machines[:2])
    assert serving(cluster) == cluster.machines
    assert "other0" in cluster.machines[0].replica.status().reason


@fails_with(SecondClusterSearch._is_listed, " and not _is_misdirected(address, hello.address)", "")
def test_outdated_dns_record_stops_no_node() -> None:
    cluster = SimulatedCluster(1).found()
    n0, (other,) = cluster.machines[0], second_cluster(cluster, 1, writes=9)
    cluster.network.endpoints["n1:1"], n0.seeds = other.transport, ["n1:1"]
    restart(n0)
    assert serving(cluster, 1.0) == [n0, other]


def request_across_clusters(method: str, payload: Any) -> Completion:
    cluster = established(1)
    (other,) = second_cluster(cluster, 1, writes=0)
    other.transport.request_address("n0:1", method, payload, 1.0, response := Completion())
    cluster.until(lambda: response.calls)
    return response


@fails_with(PeerService._denial, "are_different(sender.cluster_id, node.cluster_id)", "False")
def test_node_of_another_cluster_cannot_join() -> None:
    response = request_across_clusters("join", ["other0", "other0", "other0:1"])
    assert isinstance(response.error, PeerUnreachable)


@pytest.mark.parametrize("payload", [None, [], ["id"] * 13])
def test_malformed_standing_is_rejected(payload: Any) -> None:
    assert "malformed standing" in str(request_across_clusters("standing", payload).error)


def test_standing_that_describes_a_third_cluster_is_rejected() -> None:
    stronger = Standing(
        "third", False, True, True, False, True, False, True, 3, 99, True, True, True
    )
    assert "malformed standing" in str(request_across_clusters("standing", stronger).error)


@pytest.mark.parametrize(
    ("sender", "winner", "yields"),
    [(0, "other", True), (1, "other", False), (0, CLUSTER, False), (0, None, False)],
)
def test_follower_yields_only_to_another_cluster_that_its_leader_names(
    sender: int, winner: str | None, yields: bool
) -> None:
    cluster = established()
    follower = cluster.machines[2]
    follower.serve(cluster.machines[sender].transport.hello, "superseded", winner)
    cluster.run(0.1)
    assert bool(follower.events("cluster_superseded")) is yields


@pytest.mark.parametrize("has_written", [False, True])
def test_node_recovered_from_old_data_is_tentative_until_a_client_writes(
    has_written: bool,
) -> None:
    """A tentative cluster yields to its predecessor, which discards its writes."""
    cluster = SimulatedCluster(3, finalize_after_s=0)
    for machine in cluster.machines:
        machine.build = PREVIOUS_BUILD
    survivor = cluster.found(level=2).led_by(0)
    write_many(survivor, b"old", 1)
    kill(*cluster.machines)
    survivor.build = CURRENT
    recover(survivor)
    cluster.until(lambda: survivor.replica.is_leader)
    write_many(survivor, b"new", int(has_written))
    assert is_tentative(survivor.replica.node, CLUSTER) is not has_written


def dials_per_minute(machine: Machine, seeds: list[str], pair: tuple[str, str]) -> int:
    """Restart a node with further join addresses, and count how often it dials the first of ``pair``."""
    cluster = machine.cluster
    machine.seeds = [*cluster.addresses()[:3], *seeds]
    machine.settings = replace(machine.settings, ambiguous_seeds=(pair,))
    restart(machine)
    cluster.run(5.0)
    transport, dialed = machine.replica.transport, []
    dial = transport.request_address

    def record(address: str, *arguments: Any) -> None:
        dialed.append(address)
        dial(address, *arguments)

    transport.request_address = record
    cluster.run(60.0)
    return dialed.count(pair[0])


@pytest.mark.gate
def test_gossip_port_of_a_connected_member_is_dialed_rarely() -> None:
    _, n1, n2 = established().machines
    assert 1 <= dials_per_minute(n2, ["n1:8301"], ("n1:8301", n1.address)) <= 2


@pytest.mark.gate
def test_join_address_without_a_member_on_either_port_is_dialed_often() -> None:
    pair = ("absent:8301", "absent:8300")
    assert dials_per_minute(established().machines[2], list(pair), pair) >= 25


@pytest.mark.gate
def test_second_cluster_on_the_gossip_port_of_a_member_is_found() -> None:
    cluster = established()
    _, n1, n2 = cluster.machines
    (other,) = second_cluster(cluster, 1, 0)
    kill(other)
    dials_per_minute(n2, [other.address], (other.address, n1.address))
    restart(other)
    cluster.run(IDLE_INTERVAL_S + 5)
    assert "other0" in n2.replica.members.cluster_search.problem
