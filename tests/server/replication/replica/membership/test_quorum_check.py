"""A stopping node waits while the others have no quorum without it, but only if waiting can help."""

import pytest

from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.replica.membership.leaving.quorum_check import missing_voters
from tests.server.replication.replica.membership.pods import stop
from tests.support.cluster import Machine, SimulatedCluster


def nodes(letters: str) -> frozenset[NodeId]:
    return frozenset(map(NodeId, letters))


@pytest.mark.parametrize(
    ("voters", "healthy", "stopping", "staying", "waits_for"),
    [
        ("b", "b", "b", "", ""),  # a single node
        ("ab", "ab", "b", "a", ""),  # with two voters, both are always needed
        ("abc", "abc", "b", "ac", ""),
        ("abc", "bc", "b", "c", "a"),  # a is down
        ("abc", "bc", "b", "ac", "a"),  # a is connected but has not caught up
        ("abc", "", "b", "ac", "ac"),  # no leader reports health
        ("abc", "abc", "abc", "", ""),  # all nodes are stopping
        ("abc", "bc", "bc", "", ""),  # all remaining nodes are stopping
        ("abc", "abc", "bc", "a", ""),  # b stops before c …
        ("abc", "abc", "ab", "c", "a"),  # … and after a
        ("abcde", "abcde", "ab", "cde", ""),
        ("abcde", "abcd", "ab", "cd", "ae"),
        ("acd", "acd", "b", "acd", ""),  # a learner
    ],
)
def test_missing_voters_lists_the_nodes_to_wait_for(
    voters: str, healthy: str, stopping: str, staying: str, waits_for: str
) -> None:
    found = missing_voters(NodeId("b"), *map(nodes, (voters, healthy, stopping, staying)))
    assert found == nodes(waits_for)


def led(count: int, leader: int = 0, **settings: float) -> SimulatedCluster:
    cluster = SimulatedCluster(count, **{"majority_wait_s": 30.0, **settings}).found()
    cluster.led_by(leader)
    cluster.run(1.0)
    return cluster


def writes(machine: Machine) -> bool:
    completion = machine.write(b"k")
    machine.cluster.until(lambda: completion.calls, 12.0)
    return completion.error is None


@pytest.mark.slow
@pytest.mark.parametrize("leader", [0, 2])
def test_stopping_node_waits_until_the_third_is_back(leader: int) -> None:
    """It votes and serves but is not ready. A leader transfers leadership early, as no Service lists it."""
    cluster = led(3, leader)
    staying, dead, going = cluster.machines
    dead.kill()
    cluster.run(1.0)
    ended = stop(going)
    cluster.run(10.0)
    assert not ended
    assert writes(staying)
    assert writes(going)
    assert cluster.leader() is staying
    status = going.replica.status()
    assert status.state == "stopping"
    assert "is waiting for n1 to be up" in status.reason
    assert [event["lacks"] for event in going.events("majority_awaited")] == ["n1"]
    dead.start()
    cluster.until(lambda: ended, 10.0)
    assert going.events("majority_reached")
    assert writes(staying)


def test_wait_for_the_quorum_times_out() -> None:
    cluster = led(3, majority_wait_s=5.0)
    cluster.machines[1].kill()
    cluster.run(1.0)
    began = cluster.world.now
    ended = stop(cluster.machines[2])
    cluster.until(lambda: ended, 20.0)
    assert cluster.world.now - began < 5.0 + 4.0
    assert cluster.machines[2].events("majority_not_reached")


@pytest.mark.slow
@pytest.mark.parametrize("dead", [0, 1])
@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_nodes_that_all_stop_do_not_wait_for_each_other(count: int, dead: int) -> None:
    """As with ``helm uninstall``, 0 replicas or Ctrl-C in ``kvnode dev``. Some stop a second later."""
    if dead == count:
        return
    cluster = led(count)
    left = cluster.machines[: count - dead]
    for machine in cluster.machines[count - dead :]:
        machine.kill()
    cluster.run(1.0)
    ended = stop(*left[1:])
    cluster.run(1.0)
    ended += stop(left[0])
    began = cluster.world.now
    cluster.until(lambda: all(machine.replica.stopped for machine in left), 8.0)
    assert cluster.world.now - began < 5.0
    assert not [event for machine in left for event in machine.events("majority_not_reached")]


def test_two_nodes_that_stop_together_exit_one_after_the_other() -> None:
    """As with ``kubectl delete pod kv-1 kv-2``: both return, and the third keeps serving throughout."""
    cluster = led(3)
    staying, *going = cluster.machines
    ended = stop(*going)
    cluster.until(lambda: ended, 5.0)
    cluster.run(5.0)
    assert ended == ["n1"]
    assert writes(staying)
    going[0].start()
    cluster.until(lambda: going[1].replica.stopped, 10.0)
    assert writes(staying)


def test_node_does_not_wait_after_sigint_or_if_waiting_is_disabled() -> None:
    for awaits_quorum, wait_s in ((False, 30.0), (True, 0.0)):
        cluster = led(3, majority_wait_s=wait_s)
        cluster.machines[1].kill()
        cluster.run(1.0)
        ended: list[int] = []
        cluster.machines[2].replica.stop(
            lambda ended=ended: ended.append(1),  # type: ignore[misc]
            awaits_quorum=awaits_quorum,
        )
        cluster.until(lambda ended=ended: ended, 5.0)  # type: ignore[misc]
