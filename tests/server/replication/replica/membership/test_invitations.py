"""A formed cluster does not absorb another one that starts at an outdated join address (RC-85)."""

from dataclasses import replace

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.membership.joining.invitations import (
    NEW_CLUSTER_S,
    Invitations,
)
from kvnode.server.replication.replica.membership.joining.join_graph import JoinGraph
from tests.support.cluster import Completion, SimulatedCluster
from tests.support.join_graphs import is_complete, join_graph, start_empty
from tests.support.mistakes import recover
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow

NEIGHBORS = dict.fromkeys("xyz", "x")


def production(
    others: dict[str, str], age_s: float = NEW_CLUSTER_S, **roles: str
) -> SimulatedCluster:
    """Form a cluster of ``a``, ``b`` and ``c``, which also list ``x``. The others have not started."""
    cluster = join_graph(dict.fromkeys("abc", "abcx") | others, **roles)
    for machine in cluster.machines[:3]:
        machine.start()
    cluster.until(cluster.leader)
    cluster.run(age_s)
    cluster.submit(cluster.machines[0], KvSet(b"k", b"production"))
    return cluster


def start_others(cluster: SimulatedCluster) -> None:
    for machine in cluster.machines[3:]:
        machine.start()


def assert_separate(cluster: SimulatedCluster) -> None:
    a, _, _, x, _, _ = cluster.machines
    cluster.until(lambda: all(m.replica.raft.leader_id for m in cluster.machines), 60.0)
    cluster.submit(x, KvSet(b"k", b"test"))
    cluster.run(10.0)
    assert a.replica.store.get(b"k").value == b"production"
    assert {member.name for member in a.replica.raft.membership.members} == set("abc")
    assert {machine.replica.state for machine in cluster.machines} == {"running"}


@pytest.mark.gate
@fails_with(Invitations.consider, "not hello.expect", "True")
def test_neighbor_at_an_outdated_address_forms_its_own_cluster() -> None:
    cluster = production(NEIGHBORS)
    start_others(cluster)
    assert_separate(cluster)
    expected = {"name": "x", "command": "kvnode join x:1"}
    assert cluster.machines[0].events("node_not_invited") == [expected]


@pytest.mark.gate
def test_neighbor_with_bootstrap_forms_its_own_cluster() -> None:
    cluster = production(dict.fromkeys("xyz", "xyz"), bootstrap="ay")
    start_others(cluster)
    assert_separate(cluster)


@pytest.mark.gate
def test_restart_does_not_make_a_cluster_new() -> None:
    cluster = production(NEIGHBORS)
    for machine in cluster.machines[:3]:
        machine.kill()
        machine.start()
    start_others(cluster)
    assert_separate(cluster)


@pytest.mark.gate
@fails_with(JoinGraph._has_invited, "not self._node.settings.bootstrap_expect", "True")
def test_server_that_called_while_it_was_empty_has_not_invited() -> None:
    cluster = production(NEIGHBORS)
    start_others(cluster)
    start_empty(cluster.machines[2])
    assert_separate(cluster)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("number", "address"), [(0, "x:1"), (3, "a:1")])
def test_join_command_adds_an_uninvited_node(number: int, address: str) -> None:
    cluster = production({"x": ""})
    start_others(cluster)
    cluster.until(lambda: cluster.machines[0].events("node_not_invited"))
    cluster.machines[number].replica.join(address, Completion())
    cluster.until(lambda: is_complete(cluster))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("others", "age_s", "roles"),
    [
        ({"x": "a"}, NEW_CLUSTER_S, {}),
        ({"x": ""}, NEW_CLUSTER_S, {"plain": "x"}),
        ({"x": ""}, NEW_CLUSTER_S - 10, {}),
        ({"d": "ae", "e": ""}, 10, {}),
        ({"d": "ae", "e": ""}, 10, {"agents": "d"}),
    ],
    ids=["lists the cluster", "no flag", "late", "through a late server", "through a late agent"],
)
def test_intended_server_joins(others: dict[str, str], age_s: float, roles: dict[str, str]) -> None:
    cluster = production(others, age_s, **roles)
    start_others(cluster)
    cluster.until(lambda: is_complete(cluster))
    assert not any(machine.events("node_not_invited") for machine in cluster.machines)


@pytest.mark.gate
@pytest.mark.parametrize("address", ["c:1", "x:1"])
def test_wiped_server_is_invited_under_its_name(address: str) -> None:
    cluster = production({})
    wiped = cluster.machines[2]
    wiped.kill()
    wiped.address = address
    wiped.seeds = []
    wiped.settings = replace(wiped.settings, retry_join=())
    start_empty(wiped)
    cluster.until(lambda: is_complete(cluster))


@pytest.mark.gate
def test_recovered_cluster_invites_its_former_servers() -> None:
    cluster = production({})
    survivor, *lost = cluster.machines
    for machine in lost:
        machine.kill()
        machine.seeds = []
        machine.settings = replace(machine.settings, retry_join=())
    recover(survivor, is_forced=True)
    start_empty(*lost)
    cluster.until(lambda: is_complete(cluster))
