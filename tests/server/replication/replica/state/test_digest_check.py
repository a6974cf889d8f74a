"""Members with diverging data are detected, and the minority stops (RC-74)."""

from typing import Any

import pytest

from kvnode.errors import CorruptLog, StateDiverged
from kvnode.server.core.raft.types import NodeId
from kvnode.server.core.store.encoding.records import DIGEST_MASK
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.state.digest_check import DigestChecker
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow


def start(count: int = 3, **settings: Any) -> SimulatedCluster:
    cluster = SimulatedCluster(count, compare_interval_s=1.0, **settings).found()
    cluster.led_by(0)
    return cluster


def report_divergence(machine: Machine, sender: Hello, payload: Any) -> Completion:
    return machine.serve(sender, "diverged", payload)


def diverge(machine: Machine) -> None:
    """Make the machine's next entries produce a different state from the other machines'."""
    store = machine.replica.store
    meta = store.meta
    store.meta = meta._replace(digest=(meta.digest + 1) & DIGEST_MASK)


def traffic(cluster: SimulatedCluster, seconds: float = 6.0) -> None:
    leader = cluster.leader()
    assert leader is not None
    end = cluster.world.now + seconds
    while cluster.world.now < end:
        if not leader.replica.stopped:
            leader.write(b"%d" % cluster.world.events)
        cluster.run(0.2)


def test_equal_data_raises_no_alarm() -> None:
    cluster = start()
    traffic(cluster)
    for machine in cluster.machines:
        assert machine.fatal is None
        assert machine.events("digest_mismatch") == []
        assert machine.replica.status().reason == ""


@fails_with(DigestChecker._stop, "fail_permanently", "fail", pytest.fail.Exception)
def test_follower_that_differs_from_the_majority_stops_with_an_error() -> None:
    cluster = start()
    wrong = cluster.machines[2]
    diverge(wrong)
    traffic(cluster)
    assert isinstance(wrong.fatal, StateDiverged)
    assert wrong.events("digest_mismatch")
    assert [e["member"] for e in cluster.machines[0].events("digest_mismatch")][:1] == ["n2"]
    assert wrong.replica.status().state == "failed"
    assert [machine.fatal for machine in cluster.machines[:2]] == [None, None]
    wrong.kill()
    with pytest.raises(CorruptLog, match="differs from that of a majority"):
        wrong.start()


def test_a_leader_that_differs_from_a_majority_stops() -> None:
    cluster = start()
    diverge(cluster.machines[0])
    traffic(cluster)
    assert isinstance(cluster.machines[0].fatal, StateDiverged)
    assert [machine.fatal for machine in cluster.machines[1:]] == [None, None]
    cluster.until(lambda: cluster.leader() in cluster.machines[1:])


def test_mismatch_without_a_majority_raises_an_alarm_and_stops_no_node() -> None:
    """It is impossible to tell which member is correct."""
    cluster = start(2)
    diverge(cluster.machines[1])
    traffic(cluster)
    leader = cluster.machines[0]
    assert [machine.fatal for machine in cluster.machines] == [None, None]
    assert leader.events("digest_mismatch")
    assert "none has a majority" in leader.replica.status().reason
    assert leader.replica.status().state == "running"
    store = cluster.machines[1].replica.store
    meta = store.meta
    store.meta = meta._replace(digest=(meta.digest - 1) & DIGEST_MASK)
    traffic(cluster)
    assert leader.replica.status().reason == ""


def test_a_learner_does_not_make_a_majority() -> None:
    cluster = start(2, promote_stable_s=1000.0)
    new = cluster.add("n9")
    new.start()
    cluster.until(lambda: new.replica.store.applied_index)
    diverge(cluster.machines[1])
    traffic(cluster)
    assert [machine.fatal for machine in cluster.machines] == [None] * 3


def test_diverged_learner_stops_and_does_not_count_as_a_vote() -> None:
    cluster = start(promote_stable_s=1000.0)
    new = cluster.add("n9")
    new.start()
    cluster.until(lambda: new.replica.store.applied_index)
    diverge(new)
    traffic(cluster)
    assert isinstance(new.fatal, StateDiverged)
    assert not any(machine.fatal for machine in cluster.machines[:3])


def test_lagging_or_unreachable_member_is_not_a_mismatch() -> None:
    cluster = start()
    cluster.machines[2].kill()
    cluster.machines[1].worker.hold = True
    traffic(cluster)
    cluster.machines[2].start()
    traffic(cluster)
    assert not any(machine.events("digest_mismatch") for machine in cluster.machines)


@pytest.mark.parametrize(
    "payload", [None, [], [1], ["1", "x"], [10**9, "x"], [-1, "x"], [2, 5], "diverged", [1, "x", 2]]
)
def test_only_a_valid_report_from_the_leader_stops_a_node(payload: Any) -> None:
    cluster = start()
    n1 = cluster.machines[1]
    leader, follower = cluster.machines[0].transport.hello, cluster.machines[2].transport.hello
    assert report_divergence(n1, leader, payload).calls
    index = n1.replica.store.applied_index
    assert report_divergence(n1, follower, [index, "00"]).calls, "not the leader"
    assert n1.fatal is None
    completion = Completion()
    cluster.machines[0].transport.request(NodeId("n1"), "diverged", payload, 1.0, completion)
    cluster.until(lambda: completion.calls)
    assert n1.fatal is None
    report_divergence(n1, leader, [index, "00"])
    assert n1.replica.status().state == "suspended"
    cluster.until(lambda: n1.fatal)
    assert isinstance(n1.fatal, StateDiverged)
