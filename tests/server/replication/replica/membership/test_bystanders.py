"""A reused address, a common ancestor or a node's own writes stop no cluster that clients use (RC-76)."""

from dataclasses import replace

import pytest

from kvnode.common.net.payloads import MALFORMED
from kvnode.errors import ClusterReplaced
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.sessions import KvPut
from kvnode.server.core.store.encoding.catalog import Service
from kvnode.server.replication.replica.membership.joining import yield_rule
from kvnode.server.replication.replica.membership.joining.formation import Formation
from kvnode.server.replication.replica.membership.joining.second_cluster_search import (
    STANDING,
    SecondClusterSearch,
)
from kvnode.server.replication.replica.membership.joining.yield_rule import Standing, must_yield
from kvnode.server.replication.replica.requests.use import UseRecorder
from kvnode.server.replication.transport.admission import BootTracker
from tests.support.bystanders import staging, unrelated
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.mistakes import (
    bootstrap_alone,
    established,
    image,
    kill,
    recover,
    reinstate,
    restart,
    restore,
    serving,
    write_many,
)
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow


def service_of(machine: Machine) -> Register:
    return Register(machine.name, service=Service(machine.name, "web", "web"))


def register_from_file(machine: Machine) -> None:
    """Register a service as the agent does for its configuration files."""
    machine.cluster.until(lambda: machine.replica.store.catalog().node(machine.name))
    machine.replica.write_internal(service_of(machine), done := Completion())
    machine.cluster.until(lambda: done.calls)
    assert done.value.value is True


def reports_conflict(machine: Machine) -> bool:
    return "a second cluster runs on" in machine.replica.history_conflict


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("taker", [0, 1, 2], ids=["survivor", "server", "agent"])
@pytest.mark.parametrize("victim", [1, 3], ids=["server", "agent"])
def test_staging_copy_at_the_address_of_a_member_stops_neither_cluster(
    victim: int, taker: int
) -> None:
    cluster = established(has_agent=True)
    production = list(cluster.machines)
    others = staging(production[2], ["n1"], writes=1, is_forced=False, agent="agent")
    cluster.network.heal()
    others[taker].take_address_of(production.pop(victim))
    assert serving(cluster) == [*production, *others]
    assert reports_conflict(production[0])
    restart(*production)
    assert serving(cluster) == [*production, *others]


@fails_with(yield_rule._are_configured_as_one, " and not other.has_moved", "")
def test_staging_copy_at_the_address_of_its_original_stops_no_server() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    (copy,) = staging(n2, [], writes=1, is_forced=True)
    cluster.network.heal()
    copy.take_address_of(n2)
    assert serving(cluster) == [n0, n1, copy]


@fails_with(must_yield, "ours.voters > 1 or ", "")
def test_unused_staging_cluster_is_not_stopped_by_production() -> None:
    cluster = established()
    staging(cluster.machines[2], ["s1", "s2"], writes=0, is_forced=False)
    cluster.network.heal()
    assert serving(cluster) == cluster.machines


def test_recovered_cluster_is_not_stopped_by_a_staging_copy_of_the_old_one() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    others = staging(n2, ["n0"], writes=1, is_forced=False)
    kill(n0, n1, n2)
    cluster.network.heal()
    recover(n1)
    assert serving(cluster) == [n1, *others]


@fails_with(must_yield, "not theirs.is_serving_voter", "False")
def test_recovered_cluster_without_a_quorum_stops_no_server() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    kill(n0, n1)
    recover(n2, is_forced=True)
    joined = cluster.add("n3")
    joined.start()
    cluster.until(lambda: len(n2.replica.raft.membership.voters) == 2)
    kill(joined)
    cluster.until(lambda: not n2.replica.is_leader)
    restart(n0, n1)
    assert serving(cluster) == [n0, n1]


@pytest.mark.gate
def test_servers_return_after_a_wrong_volume_snapshot_was_restored() -> None:
    cluster = established(has_agent=True)
    *servers, agent = cluster.machines
    snapshot = image(servers[0])
    write_many(servers[0], b"undone", 1)
    kill(*servers)
    undone = [image(server) for server in servers]
    restore(servers[0], snapshot)
    recover(servers[0])
    for server in servers[1:]:
        server.wipe()
        server.start()
    cluster.until(lambda: agent.fatal)
    restart(agent)
    cluster.until(lambda: len(agent.replica.raft.membership.voters) == 3)
    kill(*servers)
    for server, volume in zip(servers, undone, strict=True):
        restore(server, volume)
    cluster.until(lambda: agent.fatal)
    restart(agent)
    assert serving(cluster) == cluster.machines
    assert agent.replica.store.get(b"undone")


@fails_with(must_yield, "is_stray and not ours.is_used", "is_stray")
def test_unrelated_cluster_at_outdated_addresses_is_reported_by_both() -> None:
    cluster = established(1)
    (n0,) = cluster.machines
    others = unrelated(cluster, ["n1", "n2"], writes=1)
    n0.seeds = [other.address for other in others]
    restart(n0)
    assert serving(cluster) == cluster.machines
    assert all(map(reports_conflict, cluster.machines))
    kill(n0)
    cluster.run(11)
    assert not any(map(reports_conflict, others))


@fails_with(must_yield, " and not has_agents", "")
def test_server_with_agents_does_not_yield_to_a_wrong_address() -> None:
    cluster = SimulatedCluster(1).found()
    n0, agent = cluster.led_by(0), cluster.add("agent")
    agent.settings = replace(agent.settings, bootstrap_expect=0, read_replica=True)
    agent.start()
    register_from_file(agent)
    (other,) = unrelated(cluster, ["n1"], writes=1)
    n0.seeds = [other.address]
    restart(n0)
    assert serving(cluster) == cluster.machines


@fails_with(must_yield, "not has_addresses and ", "")
def test_server_with_its_own_addresses_does_not_yield_to_a_namesake() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    (other,) = unrelated(cluster, ["n2"], writes=1)
    other.seeds = [other.address, "other-n1:1"]
    other.take_address_of(n2)
    assert serving(cluster) == [n0, n1, other]


@fails_with(must_yield, " or not ours.is_in_charge", "")
def test_joining_server_without_data_does_not_yield_to_a_staging_copy() -> None:
    cluster = established()
    n0, _, n2 = cluster.machines
    (copy,) = staging(n2, [], writes=1, is_forced=True)
    cluster.network.heal()
    joining = cluster.add("n3")
    joining.seeds = [n0.address]
    joining.start()
    joining.journal.hold = True
    cluster.until(lambda: joining.replica.cluster_id)
    joining.seeds = [n0.address, copy.address]
    cluster.network.cut(joining.name, n0.name)
    cluster.until(lambda: joining.replica.history_conflict, 60.0)
    cluster.run(10)
    assert not joining.replica.raft.membership.voters
    assert joining.fatal is None


@fails_with(Formation._adopted, "self._book.forget_other_clusters(cluster_id)", "pass")
def test_empty_node_does_not_take_a_staging_copy_for_the_member() -> None:
    cluster = established(5)
    *_, n3, n4 = members = list(cluster.machines)
    (copy,) = staging(n4, [], writes=1, is_forced=True)
    cluster.network.heal()
    kill(n3, n4)
    n3.wipe()
    n3.settings, n3.seeds = replace(n3.settings, bootstrap_expect=0), [n3.address]
    n3.start()
    cluster.until(lambda: n3.replica.members.book.hello_of(n4.record.node_id))
    n3.seeds = [members[0].address]
    assert serving(cluster, 15.0) == [*members[:4], copy]


@pytest.mark.gate
@fails_with(BootTracker.enter, " or are_different(seen.cluster_id, hello.cluster_id)", "")
def test_boots_of_a_staging_copy_do_not_keep_the_leader_from_a_new_node() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    (copy,) = staging(n0, [], writes=1, is_forced=True)
    cluster.network.heal()
    kill(n2)
    n2.wipe()
    n2.settings, n2.seeds = replace(n2.settings, bootstrap_expect=0), [n2.address]
    n2.start()
    cluster.until(lambda: "+" in getattr(n2.replica.members.book.hello_of("n0"), "cluster_id", ""))
    n2.seeds = [n1.address]
    assert serving(cluster, 15.0) == [n0, n1, n2, copy]


@pytest.mark.parametrize("by_client", [False, True])
def test_only_a_service_of_a_client_counts_as_use(by_client: bool) -> None:
    cluster = established(1)
    (n0,) = cluster.machines
    kill(n0)
    others = unrelated(cluster, ["n1", "n2"], writes=0)
    if by_client:
        cluster.until(lambda: others[0].replica.store.catalog().node("n1"))
        cluster.submit(others[0], service_of(others[0]))
    else:
        register_from_file(others[0])
    for machine in cluster.machines:
        machine.seeds = None
    n0.start()
    assert serving(cluster) == (others if by_client else [n0])


def partitioned_recovery() -> SimulatedCluster:
    """Recover ``n2`` behind a partition, with a key whose TTL passes there."""
    cluster = established()
    n0, _, n2 = cluster.machines
    cluster.submit(n0, KvPut(b"lease", b"v", ttl_ns=2 * 10**9))
    cluster.until(lambda: n2.replica.store.get(b"lease"))
    cluster.isolate(n2)
    recover(n2)
    cluster.until(lambda: not n2.replica.store.get(b"lease"))
    write_many(n0, b"new", 3)
    return cluster


def test_expiry_in_a_mistaken_recovery_does_not_count_as_use() -> None:
    cluster = partitioned_recovery()
    n0, n1, n2 = cluster.machines
    register_from_file(n2)
    cluster.network.heal()
    assert serving(cluster) == [n0, n1]
    assert n2.record.superseded_by


def test_server_that_joined_a_mistaken_recovery_does_not_count_as_use() -> None:
    cluster = partitioned_recovery()
    n0, n1, n2 = cluster.machines
    joined = cluster.add("n3")
    joined.seeds = [n2.address]
    for server in (n0, n1):
        cluster.network.cut(server.name, joined.name)
    joined.start()
    cluster.until(lambda: len(n2.replica.raft.membership.voters) == 2)
    cluster.network.heal()
    assert serving(cluster) == [n0, n1]


@fails_with(UseRecorder.before, "self._write(RecordUse(node.cluster_id), self._written)", "pass")
def test_recovery_that_a_client_has_used_replaces_the_cluster() -> None:
    cluster = partitioned_recovery()
    n0, n1, n2 = cluster.machines
    cluster.submit(n2, service_of(n2))
    cluster.network.heal()
    assert serving(cluster) == [n2]
    assert [type(machine.fatal) for machine in (n0, n1)] == [ClusterReplaced] * 2


@fails_with(SecondClusterSearch._standing, " or is_electing", "")
def test_majority_that_reconnects_wins_over_an_unused_recovery() -> None:
    cluster = partitioned_recovery()
    n0, n1, _ = cluster.machines
    cluster.isolate(n0)
    cluster.run(20)
    cluster.network.heal()
    cluster.network.cut(n0.name, n1.name)
    cluster.until(lambda: reports_conflict(n0))
    cluster.run(0.1)
    cluster.network.heal()
    assert serving(cluster) == [n0, n1]


@pytest.mark.gate
def test_minority_yields_to_an_unused_recovery() -> None:
    cluster = partitioned_recovery()
    n0, n1, _ = cluster.machines
    kill(n0)
    cluster.run(20)
    cluster.network.heal()
    cluster.until(lambda: isinstance(n1.fatal, ClusterReplaced))


@pytest.mark.gate
@fails_with(must_yield, " and not theirs.has_moved", "")
def test_agent_without_a_leader_does_not_follow_a_staging_copy() -> None:
    cluster = established(has_agent=True)
    n0, n1, n2, agent = cluster.machines
    others = staging(n2, ["s1"], writes=1, is_forced=True)
    cluster.network.heal()
    others[1].take_address_of(n1)
    kill(n0, n2)
    cluster.run(20)
    assert agent.fatal is None
    assert reports_conflict(agent)


def test_recovered_cluster_counts_as_used_against_an_unrelated_one() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    kill(n0, n1, n2)
    recover(n2)
    bootstrap_alone(n0, writes=3)
    n0.seeds = None
    restart(n0)
    assert serving(cluster) == [n2]


def test_reinstated_servers_serve_again_once_the_other_cluster_is_gone() -> None:
    cluster = established()
    n0, n1, n2 = cluster.machines
    recover(n2, is_forced=True)
    cluster.until(lambda: n0.fatal and n1.fatal)
    reinstate(n0, n1)
    assert serving(cluster) == [n2], "the decision is made again while its reason holds"
    kill(n2)
    reinstate(n0, n1)
    assert serving(cluster) == [n0, n1]


def test_standing_of_an_older_release_is_understood() -> None:
    fields = ["id", False, True, True, False, True, False, True, 3, 9, True, True, False]
    assert STANDING.parse_request(fields) == Standing(*fields, has_moved=False)
    assert STANDING.parse_request([*fields, True, "appended"]).has_moved
    assert STANDING.parse_request(fields[:-1]) is MALFORMED
