"""A follower's request confirms the leader if the two form a quorum, and only then (RC-33, RC-61)."""

from typing import Any

import pytest

from kvnode.errors import RemoteProtocolError
from kvnode.server.core.raft import read_index
from kvnode.server.core.raft.rawnode import RawNode
from tests.server.replication.replica.clocks.sessions import create
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow

SESSION = "00000000-0000-4000-8000-000000000001"
ROUND_TRIP_S = 0.002


def started(cluster: SimulatedCluster) -> SimulatedCluster:
    """Let the first machine lead, and create a session."""
    leader = cluster.found().led_by(0)
    cluster.submit(leader, create(SESSION))
    cluster.run(0.52)  # between two heartbeats
    return cluster


def request(machine: Machine, kind: str) -> Completion:
    if kind == "read":
        return machine.read()
    machine.replica.renew_session(SESSION, renewed := Completion())
    return renewed


def round_trips(cluster: SimulatedCluster, machine: Machine, kind: str) -> int:
    began, completion = cluster.world.now, request(machine, kind)
    cluster.until(lambda: completion.calls)
    assert completion.value is not None
    return round((cluster.world.now - began) / ROUND_TRIP_S)


@pytest.mark.parametrize("kind", ["read", "renewal"])
@pytest.mark.parametrize(("voters", "expected"), [(3, 1), (5, 2)])
def test_only_larger_clusters_need_a_read_round(voters: int, expected: int, kind: str) -> None:
    cluster = started(SimulatedCluster(voters))
    assert round_trips(cluster, cluster.machines[1], kind) == expected


@pytest.mark.parametrize("kind", ["read", "renewal"])
@fails_with(read_index.is_confirmed_by, "frozenset((core.id, follower))", "core.membership.voters")
def test_leader_and_follower_in_a_minority_confirm_nothing(kind: str) -> None:
    cluster = started(SimulatedCluster(5))
    for one in ("n0", "n1"):
        for other in ("n2", "n3", "n4"):
            cluster.network.cut(one, other)
    completion = request(cluster.machines[1], kind)
    cluster.run(0.5)
    assert not completion.calls


@pytest.mark.parametrize("kind", ["read", "renewal"])
@fails_with(read_index.is_confirmed_by, "term == core.term", "True")
def test_request_from_another_term_does_not_confirm_the_leader(kind: str) -> None:
    cluster = started(SimulatedCluster(3))
    leader, sender = cluster.machines[0], cluster.machines[1].transport.hello
    cluster.isolate(leader)

    def serve(term: int) -> Completion:
        if kind == "read":
            return leader.serve(sender, "read_index_in_term", term)
        return leader.serve(sender, "renew_in_term", [term, [SESSION]])

    term = leader.replica.raft.term
    completions = [serve(term), serve(term + 1), serve(term - 1)]
    cluster.run(0.5)
    assert [each.value is not None for each in completions] == [True, False, False]


@fails_with(RawNode.report_committed, "self.log.commit_to(entry.index)", "pass")
def test_follower_reads_its_write_without_waiting_for_a_heartbeat() -> None:
    cluster = started(SimulatedCluster(3))
    follower = cluster.machines[1]
    written = follower.write(b"k")
    cluster.until(lambda: written.calls)
    assert round_trips(cluster, follower, "read") == 1
    assert follower.replica.store.get(b"k") is not None


@pytest.mark.parametrize(
    ("method", "payload"),
    [
        ("read_index_in_term", None),
        ("read_index_in_term", True),
        ("renew_in_term", [1]),
        ("renew_in_term", [1, []]),
        ("renew_in_term", ["1", [SESSION]]),
    ],
)
def test_malformed_request_is_rejected(method: str, payload: Any) -> None:
    cluster = started(SimulatedCluster(3))
    completion = cluster.machines[0].serve(cluster.machines[1].transport.hello, method, payload)
    assert isinstance(completion.error, RemoteProtocolError)
