"""An agent that is upgraded together with its server keeps its registrations and its persisted token."""

from pathlib import Path

import pytest

from kvnode.server.replication.disk.registration_file import FILE
from tests.suites.upgrades.compare import differences
from tests.support.http.endpoint import MANAGEMENT
from tests.support.processes import Node, running
from tests.support.released_volumes import Record, names, nodes_on, send_exchange, unpack
from tests.support.waiting import until

pytestmark = pytest.mark.integration

VOLUMES = names("agent")
WITH_SAVED_REGISTRATIONS = VOLUMES[VOLUMES.index("0.5.0-agent") :]


def unpacked(name: str, place: Path) -> list[Node]:
    """Return the server and the agent of a volume, with the management token for their requests."""
    unpack(name, place)
    nodes = nodes_on(place, Record.load(name), {})
    for node in nodes:
        node.token = MANAGEMENT
        node.flags.append("--acl-enable-token-persistence")
    return nodes


async def services_of(agent: Node) -> set[str]:
    return set(await agent.request_json("GET", "/v1/agent/services"))


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("name", VOLUMES)
async def test_agent_keeps_its_registrations_and_its_token(name: str, tmp_path: Path) -> None:
    """The service ``configured`` goes, because the volume records that a configuration file defined it."""
    _, agent = nodes = unpacked(name, tmp_path)
    has_default_token = (agent.data / "acl-tokens.json").exists()
    async with running(nodes) as cluster:
        await cluster.ready()

        async def is_removed() -> bool:
            return "configured" not in await services_of(agent)

        await cluster.until(is_removed, "the service without a definition is removed")
        assert await services_of(agent) == {"web", "late"}
        for exchange in Record.load(name).exchanges:
            assert not differences(exchange, await send_exchange(cluster, exchange))
        anonymous = await agent.request("PUT", "/v1/kv/a", "1", token="")
        assert anonymous.status == (200 if has_default_token else 403)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", WITH_SAVED_REGISTRATIONS)
async def test_agent_that_was_removed_meanwhile_restores_its_registrations(
    name: str, tmp_path: Path
) -> None:
    server, agent = unpacked(name, tmp_path)
    assert (agent.data / FILE).exists()
    async with running([server]) as cluster:
        await cluster.ready()

        async def is_removed() -> bool:
            await server.request("PUT", f"/v1/agent/force-leave/{agent.name}?prune")
            return not await server.request_json("GET", f"/v1/catalog/node/{agent.name}")

        await cluster.until(is_removed, "the agent has left the catalog")
        async with running([agent]):
            await until(lambda: agent.events("registrations_restored"), agent.tail)
            assert await services_of(agent) == {"web", "late"}
            assert set(await agent.request_json("GET", "/v1/agent/checks")) == {"service:web"}
