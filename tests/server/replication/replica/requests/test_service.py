"""Peer requests: payloads are validated, and member-only methods are restricted to members."""

from typing import Any

import pytest

from kvnode.errors import KvnodeError, MembershipRefused, NotLeader, RemoteProtocolError
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.methods import METHODS
from tests.support.cluster import Completion, SimulatedCluster

FOR_ANY_NODE = {
    "pod",
    "standing",
    "report",
    "who",
    "pledge",
    "join",
    "invite",
    "digest",
    "lead",
    "namesake",
    "latest_process",
}


@pytest.fixture
def cluster() -> SimulatedCluster:
    found = SimulatedCluster(3).found()
    found.led_by(0)
    found.run(0.1)
    return found


def submit(
    cluster: SimulatedCluster, number: int, method: str, payload: Any, **sender: Any
) -> Completion:
    machine = cluster.machines[number]
    completion = Completion()
    hello: Hello = cluster.machines[1].transport.hello._replace(**sender)
    machine.replica.consensus.service.handle(
        hello,
        method,
        payload,
        lambda value: completion(value if value is not None else "nothing", None),
        lambda error: completion(None, error),
    )
    cluster.until(lambda: completion.calls)
    return completion


@pytest.mark.slow
@pytest.mark.parametrize("method", sorted(METHODS.keys() - FOR_ANY_NODE))
@pytest.mark.parametrize("cluster_id", ["", "another"])
def test_non_members_cannot_call_member_methods(
    cluster: SimulatedCluster, method: str, cluster_id: str
) -> None:
    completion = submit(cluster, 0, method, None, cluster_id=cluster_id)
    assert isinstance(completion.error, NotLeader)


def test_unknown_method_is_rejected(cluster: SimulatedCluster) -> None:
    assert submit(cluster, 0, "dance", None).error is not None


def test_any_node_can_query_identity_and_status(cluster: SimulatedCluster) -> None:
    assert submit(cluster, 0, "who", None, cluster_id="").value == [False, ""]
    role, term, applied, keys = submit(cluster, 0, "pod", None, cluster_id="").value
    assert (role, keys) == ("leader", 0)
    assert term > 0
    assert applied > 0


def test_leader_reports_leadership_only_after_quorum_confirmation(
    cluster: SimulatedCluster,
) -> None:
    """A peer may quarantine its data because of this response, so the leader's own belief is not enough."""
    leader = cluster.machines[0].replica
    assert submit(cluster, 0, "lead", None, cluster_id="").value == leader.raft.term
    assert isinstance(submit(cluster, 1, "lead", None, cluster_id="").error, NotLeader)
    for machine in cluster.machines[1:]:
        machine.kill()
    assert leader.is_leader
    assert submit(cluster, 0, "lead", None, cluster_id="").error is not None


def test_digest_is_returned_only_for_a_known_index(cluster: SimulatedCluster) -> None:
    applied = cluster.machines[0].replica.store.applied_index
    assert len(submit(cluster, 0, "digest", applied).value) == 32
    for index in (applied + 1, -1, "1", None, True):
        assert submit(cluster, 0, "digest", index).value == ""


def test_members_can_look_up_the_addresses_of_others(cluster: SimulatedCluster) -> None:
    response = submit(cluster, 0, "where", ["n2", "nobody"]).value
    assert response == [("n2", 1, "n2:1")]
    for payload in (None, "n2", [1], ["n"] * 65):
        assert isinstance(submit(cluster, 0, "where", payload).error, RemoteProtocolError)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["join", "join_hop"])
@pytest.mark.parametrize(
    "payload", [None, [], ["a", "b"], [1, 2, 3], ["", "b", "c"], ["a" * 600, "b", "c"]]
)
def test_malformed_join_is_rejected(cluster: SimulatedCluster, method: str, payload: Any) -> None:
    assert isinstance(submit(cluster, 0, method, payload).error, KvnodeError)


def test_join_is_forwarded_to_the_leader_only_once(cluster: SimulatedCluster) -> None:
    """RC-59."""
    new = {"node_id": NodeId("x"), "name": "x", "cluster_id": ""}
    completion = submit(cluster, 1, "join", ["x", "x", "x:1"], **new)
    assert completion.value == "n0"
    completion = submit(cluster, 1, "join_hop", ["y", "y", "y:1", False, LEVEL, ""])
    assert isinstance(completion.error, NotLeader)


def test_removing_an_unknown_member_is_rejected(cluster: SimulatedCluster) -> None:
    for payload in ("stranger", ["stranger", 60]):
        assert isinstance(submit(cluster, 0, "remove", payload).error, MembershipRefused)
    for payload in (None, 5, [], ["n1"], ["n1", "60"], [1, 60]):
        assert isinstance(submit(cluster, 0, "remove", payload).error, RemoteProtocolError)


@pytest.mark.parametrize("payload", ["", None, 5, ["n1"]])
def test_transfer_without_a_target_picks_another_voter(
    cluster: SimulatedCluster, payload: Any
) -> None:
    assert submit(cluster, 0, "transfer", payload).value in ("n1", "n2")


def test_stopped_node_rejects_requests(cluster: SimulatedCluster) -> None:
    cluster.machines[0].replica.node.life.handle(Trigger.STOP)
    completion = Completion()
    cluster.machines[1].transport.request(NodeId("n0"), "who", None, 1.0, completion)
    cluster.until(lambda: completion.calls)
    assert completion.effect == "no"
