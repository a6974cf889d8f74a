"""The role of a node that is an agent only because that is Consul's default."""

from dataclasses import replace

import pytest

from tests.support.cluster import Machine, SimulatedCluster

pytestmark = pytest.mark.slow


def start_as_implied_agent(machine: Machine) -> None:
    machine.settings = replace(
        machine.settings, bootstrap_expect=0, read_replica=True, is_implied_agent=True
    )
    machine.start()


def test_new_name_joins_as_an_agent_and_stays_one_after_losing_its_data() -> None:
    cluster = SimulatedCluster(1).found()
    leader, client = cluster.led_by(0), cluster.add("client")
    for _ in range(2):
        start_as_implied_agent(client)
        cluster.run(10.0)
        membership = leader.replica.raft.membership
        assert (membership.voters, membership.read_replicas) == ({"n0"}, {client.record.node_id})
        assert client.events("joining_as_agent")
        client.kill()
        client.wipe()
        cluster.run(5.0)
        written = leader.write(b"k")
        cluster.run(1.0)
        assert (written.calls, written.error) == (1, None)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_wiped", [False, True])
def test_voter_stays_a_voter(is_wiped: bool) -> None:
    cluster = SimulatedCluster(3).found()
    leader, voter = cluster.led_by(0), cluster.machines[2]
    voter.kill()
    if is_wiped:
        voter.wipe()
    start_as_implied_agent(voter)
    cluster.run(20.0)
    assert leader.replica.raft.membership.voters == {"n0", "n1", voter.record.node_id}
    assert not voter.replica.node.is_read_replica
    assert not voter.events("joining_as_agent")
    assert "read replica" not in repr(voter.replica.status())
