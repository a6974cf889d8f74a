"""A node's status never claims more than the node knows (RC-35)."""

from kvnode.server.replication.replica.last_contact import LeaderContact
from tests.support.clock import NodeClock, World
from tests.support.cluster import SimulatedCluster


def test_contact_age_counts_from_startup_until_a_leader_is_heard() -> None:
    world = World()
    contact = LeaderContact(NodeClock(world, "n"))
    world.run_until(2.0)
    assert contact.age_ms(False) == 2000
    assert contact.lost_ms() == 2000
    assert contact.age_ms(True) == 0


def test_losing_and_finding_a_leader() -> None:
    world = World()
    contact = LeaderContact(NodeClock(world, "n"))
    world.run_until(1.0)
    contact.leader_known(True)
    assert (contact.age_ms(False), contact.lost_ms()) == (0, 0)
    world.run_until(3.0)
    contact.leader_known(False)
    assert contact.lost_ms() == 1, "0 would mean that a leader is known"
    contact.leader_known(False)
    world.run_until(4.0)
    assert contact.lost_ms() == 1000
    assert contact.age_ms(False) == 3000


def test_status_of_each_role() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.until(lambda: all(m.replica.members.lag.start_index for m in cluster.machines))
    cluster.run(0.5)
    status = leader.replica.status()
    assert (status.state, status.reason) == ("running", "")
    assert status.leader_name == "n0"
    assert status.leader_address == "n0:1"
    assert [member.leader for member in status.members] == [True, False, False]
    assert all(member.connected and member.voter for member in status.members)
    assert {member.match_index for member in status.members} == {status.last_index}
    follower = cluster.machines[1].replica.status()
    assert {member.match_index for member in follower.members} == {0}
    assert follower.last_contact_ms < 200


def test_restarted_leader_reports_its_new_address() -> None:
    """Every pod may have a new address, but the membership retains the ones they joined with."""
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    leader.transport._hello = leader.transport.hello._replace(address="elsewhere:1")
    status = leader.replica.status()
    assert status.leader_address == status.members[0].address == "elsewhere:1"


def test_waiting_node_reports_what_it_waits_for() -> None:
    cluster = SimulatedCluster(3)
    cluster.machines[0].start()
    cluster.run(3.0)
    status = cluster.machines[0].replica.status()
    assert status.state == "bootstrapping"
    assert status.reason == "found 1 of 3 expected nodes"
    joining = cluster.add("n3")
    joining.settings = SimulatedCluster(0).settings
    joining.start()
    cluster.run(3.0)
    assert joining.replica.status().state == "joining"
    assert "no cluster found" in joining.replica.status().reason


def test_isolated_node_reports_no_leader_and_no_connections() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    n2 = cluster.machines[2]
    cluster.isolate(n2)
    cluster.run(10.0)
    status = n2.replica.status()
    assert status.leader_id is None
    assert status.leader_name == status.leader_address == ""
    assert 5000 < status.leader_lost_ms < 10_000
    assert [member.connected for member in status.members] == [False, False, True]
