"""A node reacts if its cluster no longer lists it, and for no weaker reason (RC-47)."""

from dataclasses import replace

import pytest

from kvnode.errors import Removed
from kvnode.server.core.raft.types import Member, NodeId
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.disk.quarantine import intact_copies
from kvnode.server.replication.replica.membership.leaving.removal_check import (
    INTERVAL_S,
    IS_MEMBER,
    RemovalCheck,
)
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.machine import DATA
from tests.support.mistakes import established, image, kill, restart, restore, write_many
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _one_removal_is_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.server.core.raft.types.REMOVED_MAX", 1)


def remove(leader: Machine, node_id: NodeId) -> None:
    leader.replica.remove_member(node_id, done := Completion())
    leader.cluster.until(lambda: done.calls)
    assert done.error is None


def remove_and_forget(leader: Machine, machine: Machine) -> None:
    remove(leader, machine.record.node_id)
    passing = Member(NodeId("passing"), "passing", "passing:1")
    leader.replica.members.manager.admit(passing, done := Completion(), read_replica=True)
    leader.cluster.until(lambda: done.calls)
    remove(leader, passing.node_id)
    assert machine.record.node_id not in leader.replica.raft.membership.removed


def add_agent(cluster: SimulatedCluster) -> Machine:
    agent = cluster.add("agent")
    agent.settings = replace(agent.settings, bootstrap_expect=0, read_replica=True)
    agent.start()
    cluster.until(lambda: agent.replica.members.lag.start_index)
    return agent


def check_rejoins(agent: Machine) -> None:
    agent.cluster.until(lambda: agent.fatal, 60)
    assert isinstance(agent.fatal, Removed)
    restart(agent)
    agent.cluster.until(lambda: agent.replica.store.get(b"new") is not None)


@pytest.mark.ci_cases(1)
@pytest.mark.interpreted
@pytest.mark.parametrize("knows_leader", [True, False])
def test_forgotten_replica_rejoins(knows_leader: bool) -> None:
    cluster = established(has_agent=True)
    leader, follower, _, agent = cluster.machines
    kill(agent)
    remove_and_forget(leader, agent)
    leader.write(b"new")
    if not knows_leader:
        agent.seeds = [follower.address]
        cluster.network.cut(agent.name, leader.name)
    agent.start()
    cluster.until(lambda: agent.fatal, 60)
    cluster.network.heal()
    check_rejoins(agent)


@pytest.mark.gate
@pytest.mark.interpreted
def test_forgotten_replica_rejoins_after_all_servers_were_replaced() -> None:
    cluster = established(has_agent=True)
    *servers, agent = cluster.machines
    kill(agent)
    remove(servers[0], agent.record.node_id)
    cluster.submit(servers[0], KvSet(b"new", b"v"))
    for server in servers:
        old = server.record.node_id
        kill(server)
        server.wipe()
        server.settings = replace(server.settings, bootstrap_expect=0)
        server.start()
        cluster.until(lambda new=server, old=old: old in new.replica.raft.membership.removed, 60)
        cluster.run(1)
    agent.start()
    check_rejoins(agent)


@pytest.mark.gate
@pytest.mark.interpreted
@pytest.mark.parametrize("is_cut_off_at_first", [False, True])
def test_forgotten_server_reports_the_cause_and_keeps_its_data(is_cut_off_at_first: bool) -> None:
    cluster = established()
    leader, _, server = cluster.machines
    kill(server)
    remove_and_forget(leader, server)
    cluster.run(1)  # until the follower has forgotten it too
    server.start()
    if is_cut_off_at_first:
        cluster.isolate(server)
        cluster.until(lambda: server.events("no_leader"), 60)
        cluster.network.heal()
    cluster.run(8 * INTERVAL_S)
    causes = [event.get("removed", False) for event in server.events("no_leader")]
    assert causes == [False] * is_cut_off_at_first + [True]
    assert server.fatal is None


@fails_with(RemovalCheck._on_response, " or value[1]", "")
def test_listed_server_that_reaches_only_followers_reports_no_removal() -> None:
    cluster = established()
    leader, _, server = cluster.machines
    cluster.network.cut(server.name, leader.name)
    cluster.run(6 * INTERVAL_S)
    (event,) = server.events("no_leader")
    assert "removed" not in event


def test_replica_keeps_its_data_while_no_leader_responds() -> None:
    cluster = established(has_agent=True)
    *servers, agent = cluster.machines
    kill(*servers[:2])
    cluster.run(6 * INTERVAL_S)
    kill(servers[2])
    cluster.run(6 * INTERVAL_S)
    assert agent.fatal is None


@fails_with(RemovalCheck._on_response, " or value[1]", "")
def test_listed_replica_that_reaches_only_followers_keeps_its_data() -> None:
    cluster = established(has_agent=True)
    leader, *_, agent = cluster.machines
    cluster.network.cut(agent.name, leader.name)
    cluster.run(6 * INTERVAL_S)
    assert agent.fatal is None
    assert agent.replica.raft.leader_id is None


@fails_with(RemovalCheck.serve_is_member, "Consistency.CONSISTENT", "Consistency.STALE")
def test_deposed_leader_does_not_deny_a_newer_member() -> None:
    cluster = established()
    deposed = cluster.machines[0]
    cluster.run(1)
    cluster.isolate(deposed)
    newer = cluster.machines[1].transport.hello._replace(node_id=NodeId("newer"))
    assert deposed.replica.is_leader
    response = deposed.serve(newer, IS_MEMBER.name, None)
    cluster.until(lambda: response.calls)
    assert response.error is not None


def test_copy_with_writes_that_rolled_back_servers_lack_is_never_deleted() -> None:
    cluster = established()
    servers = list(cluster.machines)
    snapshots = [image(server) for server in servers]
    agent = add_agent(cluster)
    kill(agent, *servers)
    for server, snapshot in zip(servers, snapshots, strict=True):
        restore(server, snapshot)
    cluster.until(cluster.leader)
    write_many(cluster.leader(), b"other", 20)
    cluster.leader().write(b"new")
    agent.settings = replace(agent.settings, old_data_keep_s=0)
    agent.start()
    check_rejoins(agent)
    cluster.run(10)
    assert len(intact_copies(agent.disk, DATA)) == 1
