"""The agent API reports the latest results of this node's checks while there is no leader."""

from collections.abc import AsyncIterator

import pytest

from kvnode.errors import NoLeader
from kvnode.server.core.catalog.definitions import service_registration
from kvnode.server.core.catalog.local_health import LocalHealth
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode


class Agent:
    """A node without a leader, whose service ``web`` has a passing TTL check and a passing TCP check."""

    def __init__(self) -> None:
        self.now = 0.0
        self.local = LocalHealth(lambda: self.now)
        self.replica = ObservedReplica()
        checks = [
            {"CheckID": "ttl", "TTL": "10s", "Status": "passing"},
            {"CheckID": "tcp", "TCP": "h:1", "Interval": "1s", "Status": "passing"},
        ]
        body = {"Name": "web", "Checks": checks}
        command = service_registration(body, "kvnode-0", replace_checks=False)
        self.replica.apply(command)
        self.replica.write_error = NoLeader("No cluster leader")
        self.node = HttpNode(self.replica, {"local_health": self.local})

    async def request(self, method: str, path: str) -> tuple[int, str]:
        response = await self.node.request(method, f"/v1/agent/{path}")
        return response.status, response.text

    async def is_healthy(self) -> bool:
        by_id, _ = await self.request("GET", "health/service/id/web")
        by_name, _ = await self.request("GET", "health/service/name/web")
        _, checks = await self.request("GET", "checks")
        assert by_id == by_name == (503 if "critical" in checks else 200)
        return by_id == 200


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    agent = Agent()
    async with agent.node:
        yield agent


async def test_unsaved_result_is_reported(agent: Agent) -> None:
    assert await agent.is_healthy()
    stored = agent.replica.store.catalog().check("kvnode-0", "tcp")
    agent.local.unsaved["tcp"] = stored._replace(status="critical")
    assert not await agent.is_healthy()
    agent.local.unsaved.clear()
    assert await agent.is_healthy()


async def test_isolated_node_times_its_ttl_checks(agent: Agent) -> None:
    agent.now = 100
    agent.local.set_isolated(True)
    agent.now = 109
    assert await agent.is_healthy()
    assert (await agent.request("PUT", "check/pass/ttl"))[0] == 500
    agent.now = 118
    assert await agent.is_healthy()
    agent.now = 120
    assert not await agent.is_healthy()
    await agent.request("PUT", "check/pass/ttl")
    assert await agent.is_healthy()
    await agent.request("PUT", "check/fail/ttl")
    assert not await agent.is_healthy()
