"""The leader removes members that were scaled away but died before they could request their removal."""

import pytest

from tests.server.replication.replica.membership.pods import start, voters

pytestmark = pytest.mark.slow


def test_dead_member_that_was_scaled_away_is_removed_after_the_grace_period() -> None:
    cluster, statefulset, leader = start(5)
    for machine in cluster.machines[3:]:
        machine.kill()
    statefulset.replicas = 3
    cluster.run(10.0)
    assert len(voters(leader)) == 5, "not before the grace period is over"
    cluster.until(lambda: len(leader.events("scaled_away_member_removed")) == 2)
    assert voters(leader) == ["n0", "n1", "n2"]
    order = [event["member"] for event in leader.events("scaled_away_member_removed")]
    assert order == ["n4", "n3"], "one at a time, highest ordinal first"


@pytest.mark.integration
def test_dead_member_within_the_statefulset_stays() -> None:
    cluster, _, leader = start(3)
    cluster.machines[2].kill()
    cluster.run(120.0)
    assert voters(leader) == ["n0", "n1", "n2"]


@pytest.mark.integration
def test_no_member_is_removed_while_the_size_is_unknown() -> None:
    """The same holds for 0 replicas, where the whole cluster is stopped and will be restarted."""
    cluster, statefulset, leader = start(3)
    cluster.machines[2].kill()
    statefulset.replicas = 2
    statefulset.failure = "forbidden: give it a Role"
    cluster.run(60.0)
    assert len(voters(leader)) == 3
    assert leader.replica.status().reason == "forbidden: give it a Role"
    assert len(leader.events("scale_unknown")) == 1
    statefulset.failure, statefulset.replicas = "", 0
    cluster.run(60.0)
    assert len(voters(leader)) == 3
    assert leader.replica.status().reason == ""
    statefulset.replicas = 2
    cluster.until(lambda: len(voters(leader)) == 2)


@pytest.mark.integration
def test_live_member_is_removed_only_at_its_own_request() -> None:
    """It will request its removal when it stops, unless the StatefulSet is scaled up again first."""
    cluster, statefulset, leader = start(3)
    statefulset.replicas = 1
    cluster.run(120.0)
    assert len(voters(leader)) == 3


def test_removals_always_leave_a_majority_of_live_voters() -> None:
    """A member stays if the live voters are too few to commit its removal."""
    cluster, statefulset, leader = start(5)
    statefulset.replicas = 1
    for machine in cluster.machines[3:]:
        machine.kill()
    cluster.until(lambda: voters(leader) == ["n0", "n1", "n2"], 60.0)
    cluster.machines[2].kill()
    cluster.until(lambda: voters(leader) == ["n0", "n1"], 60.0)
    cluster.machines[1].kill()
    cluster.run(60.0)
    assert voters(leader) == ["n0", "n1"], "one of two voters cannot commit a removal"


@pytest.mark.integration
def test_size_is_reread_for_each_decision() -> None:
    """A size that was read before the members became unreachable may be outdated."""
    cluster, statefulset, leader = start(5)
    statefulset.replicas = 3
    cluster.run(70.0)
    request_count = statefulset.request_count
    statefulset.replicas = 5
    cluster.machines[4].kill()
    cluster.run(40.0)
    assert statefulset.request_count > request_count
    assert len(voters(leader)) == 5


@pytest.mark.integration
def test_healthy_nodes_query_the_size_once_a_minute() -> None:
    cluster, statefulset, _ = start(3)
    cluster.run(10.0)
    assert statefulset.request_count == 3, "each node checks its permissions at startup"
    statefulset.delay_s = 90.0
    cluster.run(200.0)
    assert statefulset.request_count <= 3 * 4


def test_follower_removes_no_member() -> None:
    cluster, statefulset, leader = start(3)
    statefulset.replicas = 2
    cluster.machines[2].kill()
    leader.scale = None
    leader.replica.members.scaling._source = None
    cluster.run(60.0)
    assert len(voters(leader)) == 3


def test_learner_that_was_scaled_away_is_removed_too() -> None:
    cluster, statefulset, leader = start(3, promote_stable_s=1000.0)
    new = cluster.add("kv-3")
    new.start()
    cluster.until(lambda: leader.replica.raft.membership.learners)
    new.kill()
    cluster.until(lambda: not leader.replica.raft.membership.learners, 60.0)
    assert statefulset.replicas == 3
