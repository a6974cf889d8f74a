"""The current version opens the volumes and archives of every release whole, and raises their level."""

import json
import os
import signal
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest

from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR
from kvnode.server.replication.disk.identity import FORMAT_RECOVERING
from tests.suites.upgrades.compare import differences, with_cluster_address
from tests.support import released
from tests.support.chaos.guarantees import digests_equal
from tests.support.launcher import launch
from tests.support.processes import Cluster, running
from tests.support.released_volumes import FOLDER, Record, names, nodes_on, send_exchange, unpack
from tests.support.waiting import HANG_S

CLUSTERS = names("three", "behind", "installing")
VOLUMES = names("stopped", "killed", "power-cut", "compacted") + CLUSTERS


def opened(
    place: Path, record: Record, version: str | None = None
) -> AbstractAsyncContextManager[Cluster]:
    """Run nodes on the volumes in ``place``, with a released version or the current one."""
    environment = released.environment(version) if version else {}
    return running(nodes_on(place, record, environment))


async def check_responses(cluster: Cluster, record: Record) -> None:
    """Replay the requests recorded with the volume, and compare the responses."""
    await cluster.leader()
    await cluster.ready()
    found = []
    expected = record.exchanges
    if record.version == "0.5.0" and any(each.target == "/v1/catalog/nodes" for each in expected):
        index = await cluster_address_index(cluster)
        expected = [with_cluster_address(exchange, index) for exchange in expected]
    for exchange in expected:
        found += differences(exchange, await send_exchange(cluster, exchange), record.version)
    assert not found, "\n".join(found)


async def cluster_address_index(cluster: Cluster) -> int:
    """Wait until the leader has given the node ``_cluster`` an address, and return that write's index."""

    async def index() -> int:
        node = (await cluster.nodes[0].request_json("GET", "/v1/catalog/node/_cluster"))["Node"]
        return node["ModifyIndex"] if node["Address"] else 0

    return await cluster.until(index, "_cluster has an address")


async def check_level(cluster: Cluster, level: int = LEVEL_FLOOR) -> None:
    """Check that the cluster is at a level, and that each running node has marked its directory."""
    nodes = [node for node in cluster.nodes if node.is_running]
    assert (await nodes[0].request_json("GET", "/upgrade"))["level"] == level

    def are_marked() -> bool:
        files = [json.loads((node.data / "identity.json").read_text()) for node in nodes]
        return all(file["identity"].get("level") == level for file in files)

    await cluster.until(are_marked, "every data directory has the level")


async def check_locks(cluster: Cluster, record: Record) -> None:
    """Check that sessions still hold their locks and can release them."""
    node = cluster.nodes[0]
    (listed,) = (item for item in record.exchanges if item.target == "/v1/session/list")
    sessions = {session["Name"]: session["ID"] for session in listed.body}

    async def put(target: str) -> object:
        async with cluster.session.put(node.url + target) as response:
            assert response.status == 200, (target, await response.text())
            return await response.json()

    for_ever, with_ttl = sessions["for ever"], sessions["with TTL"]
    assert await put(f"/v1/kv/locks/ttl?acquire={for_ever}&keep") is False
    assert await put(f"/v1/session/renew/{with_ttl}")
    assert await put(f"/v1/kv/locks/ttl?release={with_ttl}&keep") is True
    assert await put(f"/v1/kv/locks/ttl?acquire={for_ever}&keep") is True
    assert await put(f"/v1/session/destroy/{for_ever}") is True
    assert await cluster.get(node, "locks/ever") is None, "the key outlived its session"


@pytest.mark.integration
@pytest.mark.parametrize("name", VOLUMES)
async def test_volume_of_a_released_version_is_read_completely(name: str, tmp_path: Path) -> None:
    record = Record.load(name)
    unpack(name, tmp_path)
    async with opened(tmp_path, record) as cluster:
        await check_responses(cluster, record)
        await check_level(cluster)
        await digests_equal(cluster)
        await check_locks(cluster, record)


@pytest.mark.ci_cases(2)
@pytest.mark.integration
@pytest.mark.parametrize("name", names("three"))
async def test_quorum_opens_its_volumes_and_the_last_member_catches_up(
    name: str, tmp_path: Path
) -> None:
    record = Record.load(name)
    unpack(name, tmp_path)
    nodes = nodes_on(tmp_path, record, {})
    late = next(node for node in nodes if node.name != record.exchanges[0].node)
    async with running([node for node in nodes if node is not late]) as cluster:
        await check_responses(cluster, record)
        await check_level(cluster)
        await check_locks(cluster, record)
        await cluster.write(cluster.nodes[0], "meanwhile", "written")
        keys = await cluster.dump(cluster.nodes[0])
        async with running([late]):
            whole = Cluster(nodes, cluster.session)
            await whole.ready()
            assert await whole.dump(late) == keys
            await check_level(whole)
            await digests_equal(whole)


@pytest.mark.ci_cases(2)
@pytest.mark.integration
@pytest.mark.parametrize("name", names("recovering"))
async def test_recovery_that_a_release_began_is_finished(name: str, tmp_path: Path) -> None:
    """A node rejects the directory until then. A recovery ends all sessions, so locked keys change."""
    record = Record.load(name)
    unpack(name, tmp_path)
    async with opened(tmp_path, record) as cluster:
        (node,) = cluster.nodes
        assert node.process is not None
        assert node.process.wait(HANG_S) == 1
        assert "was interrupted" in node.events("node_cannot_start")[0]["error"]
        stored = json.loads((node.data / "identity.json").read_text())
        assert stored["identity"]["format"] == FORMAT_RECOVERING
        recover = ("operator", "recover", "--yes", f"--data-dir={node.data}")
        assert launch(recover, 2, os.environ).wait(HANG_S) == 0
        node.start()
        await cluster.ready()
        (before,) = record.exchanges
        after = await send_exchange(cluster, before)
    locked = {pair["Key"] for pair in before.body if pair.get("Session")}
    for exchange in (before, after):
        exchange.body = [pair for pair in exchange.body if pair["Key"] not in locked]
        exchange.headers = {}
    assert not differences(before, after)


@pytest.mark.integration
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name.endswith("-compacted") else pytest.mark.soak)
        for name in VOLUMES
        if name.startswith(f"{released.PREVIOUS}-")
    ],
)
async def test_rollback_reads_a_volume_used_by_the_current_version(
    name: str, tmp_path: Path
) -> None:
    """The versions alternate several times, and each reads the writes of the other."""
    record = Record.load(name)
    unpack(name, tmp_path)
    for version in (None, record.version):
        async with opened(tmp_path, record, version) as cluster:
            await check_responses(cluster, record)
    written: dict[str, bytes] = {}
    for iteration, version in enumerate((None, record.version, None, record.version, None)):
        async with opened(tmp_path, record, version) as cluster:
            leader = await cluster.leader()
            await cluster.ready()
            assert await cluster.dump(leader, "later/") == written
            for number in range(40):
                key, value = f"later/{iteration}/{number:02}", f"{version} {number}"
                await cluster.write(cluster.nodes[number % len(cluster.nodes)], key, value)
                written[key] = value.encode()
            if iteration % 2:
                for node in cluster.nodes:
                    node.signal(signal.SIGTERM)
                for node in cluster.nodes:
                    assert node.process is not None
                    node.process.wait(60)
    async with opened(tmp_path, record) as cluster:
        await cluster.leader()
        await cluster.ready()
        await check_locks(cluster, record)


@pytest.mark.ci_cases(3)
@pytest.mark.integration
@pytest.mark.parametrize("name", names("snapshot"))
async def test_snapshot_of_a_released_version_is_restored_completely(
    name: str, tmp_path: Path
) -> None:
    record = Record.load(name)
    async with opened(tmp_path, record) as cluster:
        leader = await cluster.leader()
        await cluster.ready()
        await cluster.handed_over()
        archive = (FOLDER / f"{name}.snap").read_bytes()
        async with cluster.session.put(f"{leader.url}/v1/snapshot", data=archive) as response:
            assert response.status == 200, await response.text()
        await check_responses(cluster, record)
        await check_level(cluster, LEVEL)  # that of a new cluster
