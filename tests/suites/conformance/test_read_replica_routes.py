"""Every route that lists members identifies the read replicas."""

from collections.abc import AsyncIterator

import pytest

from kvnode.client.results import parse_members
from tests.support.replicas import ME, OTHER, ObservedReplica
from tests.support.server import HttpNode


@pytest.fixture
async def node() -> AsyncIterator[HttpNode]:
    """Return a node that reports two members, of which the second is a read replica."""
    replica = ObservedReplica(2)
    first, second = replica.status().members
    second = second._replace(voter=False, read_replica=True)
    replica.report(members=(first, second))
    async with HttpNode(replica) as started:
        yield started


async def test_raft_configuration_shows_a_read_replica_as_non_voter(node: HttpNode) -> None:
    body = await node.request_json("GET", "/v1/operator/raft/configuration")
    assert [(s["Node"], s["Voter"]) for s in body["Servers"]] == [
        ("kvnode-0", True),
        ("kvnode-1", False),
    ]


async def test_agent_members_tags_a_read_replica(node: HttpNode) -> None:
    body = (await node.request("GET", "/v1/agent/members")).body
    assert [m.read_replica for m in parse_members(body)] == [False, True]


async def test_autopilot_state_lists_read_replicas(node: HttpNode) -> None:
    body = await node.request_json("GET", "/v1/operator/autopilot/state")
    kinds = {node: server["NodeType"] for node, server in body["Servers"].items()}
    assert kinds == {ME: "voter", OTHER: "read-replica"}
    assert body["ReadReplicas"] == [OTHER]
