"""Every route that lists members identifies the read replicas."""

from __future__ import annotations

import json

import pytest

from kvnode.client.results import parse_members
from kvnode.http import HttpContext, HttpServer, HttpSettings
from tests.support.http.wire import Wire
from tests.support.replicas import ME, OTHER, ObservedReplica


@pytest.fixture
def context() -> HttpContext:
    """Return a context with two members, of which the second is a read replica."""
    replica = ObservedReplica(2)
    first, second = replica.status().members
    second = second._replace(voter=False, read_replica=True)
    replica.report(members=(first, second))
    return HttpContext(replica=replica, settings=HttpSettings(node_name="kvnode-0"))  # type: ignore[arg-type]


async def get(context: HttpContext, path: str) -> bytes:
    server = HttpServer(context)
    await server.start("127.0.0.1", 0)
    wire = Wire("127.0.0.1", server.port)
    try:
        return (await wire("GET", path)).body
    finally:
        await wire.close()
        await server.close()


async def test_raft_configuration_shows_a_read_replica_as_non_voter(context: HttpContext) -> None:
    body = json.loads(await get(context, "/v1/operator/raft/configuration"))
    assert [(s["Node"], s["Voter"]) for s in body["Servers"]] == [
        ("kvnode-0", True),
        ("kvnode-1", False),
    ]


async def test_agent_members_tags_a_read_replica(context: HttpContext) -> None:
    body = await get(context, "/v1/agent/members")
    assert [m.read_replica for m in parse_members(body)] == [False, True]


async def test_autopilot_state_lists_read_replicas(context: HttpContext) -> None:
    body = json.loads(await get(context, "/v1/operator/autopilot/state"))
    kinds = {node: server["NodeType"] for node, server in body["Servers"].items()}
    assert kinds == {ME: "voter", OTHER: "read-replica"}
    assert body["ReadReplicas"] == [OTHER]
