"""Real nodes that were away for longer than the cluster waits or remembers."""

import asyncio
import json
from pathlib import Path

import pytest

from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.disk.identity import read_identity
from kvnode.server.replication.ports import NEVER_CAUGHT_UP
from tests.support.examples import run_example
from tests.support.processes import LONG_TIMEOUTS, Cluster, Node, cluster_nodes, running

pytestmark = pytest.mark.integration

PLANTED = "tests.suites.chaos.planted_bugs"


def server_and_replicas(directory: Path, count: int, *server_flags: str) -> list[Node]:
    server, *replicas = nodes = cluster_nodes(directory, 1 + count)
    server.flags = ["--bootstrap", *server_flags]
    for replica in replicas:
        replica.flags = ["--read-replica", f"--retry-join=127.0.0.1:{server.peer_port}"]
    return nodes


async def force_leave(cluster: Cluster, node: Node) -> None:
    server = cluster.nodes[0]

    async def is_removed() -> bool:
        async with cluster.session.put(f"{server.url}/v1/agent/force-leave/{node.name}"):
            return node.name not in [member["Node"] for member in await cluster.members(server)]

    node.kill()
    await cluster.until(is_removed, f"{node.name} is removed")


@pytest.mark.gate
@pytest.mark.interpreted
async def test_replica_rejoins_after_its_removal_was_forgotten(tmp_path: Path) -> None:
    server, replica, other = nodes = server_and_replicas(tmp_path, 2)
    server.module = (PLANTED, "list_one_removal")
    async with running(nodes) as cluster:
        await cluster.ready()
        await cluster.write(replica, "key", "old")
        await force_leave(cluster, replica)
        await force_leave(cluster, other)
        await cluster.write(server, "key", "new")
        replica.start()
        await cluster.until(lambda: cluster.is_ready(replica), "the replica rejoins")
        assert await cluster.get(replica, "key", "&stale") == "new"
        assert "no longer lists" in replica.events("node_must_stop")[0]["error"]


@pytest.mark.gate
@pytest.mark.interpreted
async def test_server_reports_that_its_removal_was_forgotten(tmp_path: Path) -> None:
    first, server, other = nodes = server_and_replicas(tmp_path, 2)
    first.module = (PLANTED, "list_one_removal")
    server.flags.remove("--read-replica")

    async def votes() -> bool:
        members = await cluster.members(first)
        return any(each["Node"] == server.name and each["Voter"] for each in members)

    async with running(nodes) as cluster:
        await cluster.ready()
        await cluster.until(votes, "the server is promoted")
        await cluster.write(server, "key", "old")
        assert await cluster.get(server, "key") == "old"
        old_volume = server.snapshot_volume(tmp_path / "old")
        assert (await server.request("PUT", "/v1/agent/leave")).status == 200
        assert await server.exited() == 0
        await force_leave(cluster, other)
        await cluster.write(first, "key", "new")
        server.wipe()
        old_volume.rename(server.data)
        server.start()
        events = await cluster.until(lambda: server.events("no_leader"), "the outage is logged")
        assert "no longer lists it as a member" in events[0]["detail"]
        assert await cluster.get(server, "key", "&stale") == "old"

        server.kill()
        server.wipe()
        server.start()
        await cluster.until(votes, "the empty server is promoted")
        assert await cluster.get(server, "key") == "new"


@pytest.mark.gate
async def test_recover_warns_about_a_replica_that_never_caught_up(tmp_path: Path) -> None:
    server, replica = nodes = server_and_replicas(tmp_path, 1, *LONG_TIMEOUTS)

    async def dry_run() -> tuple[dict[str, object], str]:
        command = "kvnode operator recover --data-dir data --dry-run --output json"
        ended = await asyncio.to_thread(run_example, command, {}, replica.directory)
        assert ended.code == 0, ended
        return json.loads(ended.stdout)["survivor"], ended.stderr

    def has_stored_its_catch_up() -> bool:
        """A node becomes ready without waiting for this write."""
        record = read_identity(OsFileSystem(), str(replica.data)).record
        return record.first_catch_up_index != NEVER_CAUGHT_UP

    async def has_first_key() -> bool:
        status = await cluster.status(replica)
        return status is not None and int(status["applied_index"]) > 1

    async with running(nodes) as cluster:
        await cluster.ready()
        await cluster.until(has_stored_its_catch_up, "the replica has stored its catch-up")
        replica.kill()
        assert (await dry_run())[1] == ""
        await force_leave(cluster, replica)
        for number in range(20):  # more than one message holds
            await cluster.write(server, f"large/{number}", "x" * 400_000)
        await cluster.write(server, "last", "poison")
        copy = replica.data / f"set-aside-{replica.node_id}"
        replica.module = (PLANTED, "refuse_poison_and_snapshots")
        replica.start()
        await cluster.until(lambda: replica.events("cluster_joined")[1:], "the replica rejoins")
        await cluster.until(has_first_key, "the replica has a part of the log")
        replica.kill()
        report, warnings = await dry_run()
        assert "never caught up" in warnings
        assert str(copy) in warnings
        assert (report["has_caught_up"], report["quarantined_copies"]) == (False, [str(copy)])


@pytest.mark.gate
async def test_dead_replica_stays_until_force_leave_and_then_leaves_no_metrics(
    tmp_path: Path,
) -> None:
    flags = ("--read-replica-grace-s=0", "--dead-server-grace-s=1")
    server, replica, other = nodes = server_and_replicas(tmp_path, 2, *flags)

    async def health(query: str = "") -> tuple[int, dict[str, str]]:
        async with cluster.session.get(f"{server.url}/v1/operator/autopilot/health{query}") as got:
            servers = (await got.json())["Servers"]
            return got.status, {each["Name"]: each["LastContact"] for each in servers}

    async def has_outlasted_the_grace_period() -> bool:
        contact = (await health())[1].get(replica.name)
        assert contact, "the replica was removed"
        return parse_duration_ns(contact) > 5 * 10**9

    async with running(nodes) as cluster:
        await cluster.ready()
        replica.kill()
        await cluster.until(has_outlasted_the_grace_period, "the timer would have fired")
        assert (await health())[0] == (await health("?servers-only=false"))[0] == 429
        assert await health("?servers-only") == (200, {server.name: "0s"})
        assert replica.node_id.encode() in await cluster.read(server, "/metrics")
        await force_leave(cluster, replica)
        metrics = await cluster.read(server, "/metrics")
        assert replica.node_id.encode() not in metrics
        assert f'kvnode_peer_bytes_out_total{{peer="{other.node_id}"}}'.encode() in metrics


@pytest.mark.gate
async def test_dead_server_is_unhealthy_among_the_servers_only(tmp_path: Path) -> None:
    async with running(cluster_nodes(tmp_path, 3)) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        cluster.others(leader)[0].kill()

        async def is_unhealthy() -> bool:
            url = f"{leader.url}/v1/operator/autopilot/health?servers-only"
            async with cluster.session.get(url) as response:
                return response.status == 429

        await cluster.until(is_unhealthy, "the dead server is reported")
