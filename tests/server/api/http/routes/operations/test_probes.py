"""Tests of ``/health/leader``, which returns 200 only on a confirmed leader."""

import pytest
from multidict import CIMultiDict

from kvnode.errors import NoLeader
from kvnode.server.api.http.context import HttpContext, HttpSettings
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.routes.operations import probes
from kvnode.server.core.raft.types import Role
from kvnode.server.replication.replica.facade import Consistency
from tests.support.replicas import OTHER, ObservedReplica

pytestmark = pytest.mark.usefixtures("virtual_time")


async def call_leader_route(replica: ObservedReplica) -> Response:
    context = HttpContext(replica=replica, settings=HttpSettings(node_name="kvnode-0"))  # type: ignore[arg-type]
    request = Request("GET", b"/health/leader", b"", CIMultiDict(), b"")
    return await probes.HealthRoutes(context).leader(request)


async def test_leader_passes_after_a_quorum_confirms_it() -> None:
    replica = ObservedReplica()
    response = await call_leader_route(replica)
    assert (response.status, response.body.splitlines()[0]) == (200, b"leading")
    assert replica.reads == [Consistency.CONSISTENT]


async def test_follower_fails_and_names_the_leader_without_a_read() -> None:
    replica = ObservedReplica()
    replica.report(role=Role.FOLLOWER, leader_id=OTHER, leader_name="kvnode-1")
    response = await call_leader_route(replica)
    assert response.status == 503
    assert b"kvnode-1 is the leader" in response.body
    assert b"X-Kvnode-Error: unhealthy\r\n" in response.head
    assert replica.reads == []


async def test_partitioned_leader_fails() -> None:
    replica = ObservedReplica()
    replica.read_error = NoLeader("No cluster leader")
    assert (await call_leader_route(replica)).status == 503


async def test_leader_fails_if_the_confirmation_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(probes, "CONFIRM_S", 0.02)
    replica = ObservedReplica()
    replica.held = []
    response = await call_leader_route(replica)
    assert response.status == 503
    assert b"no quorum confirmed the leadership within" in response.body
    replica.release()


async def test_stopping_leader_fails() -> None:
    replica = ObservedReplica()
    replica.report(state="stopping", reason="this node is shutting down")
    assert (await call_leader_route(replica)).status == 503
