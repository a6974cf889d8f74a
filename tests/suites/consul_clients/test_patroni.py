"""A PostgreSQL pair fails over, using unmodified Patroni with its Consul backend on three nodes."""

import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.suites.consul_clients.postgres import Server, find_programs
from tests.support.haproxy import haproxy
from tests.support.ports import free_ports
from tests.support.processes import Cluster, Node, running_cluster
from tests.support.waiting import HANG_S, until

pytestmark = pytest.mark.soak  # Patroni demotes a primary after a pause of a few seconds


@pytest.fixture
def directory() -> Iterator[Path]:
    """A world-readable directory, because the postgres user cannot enter ``tmp_path``."""
    path = Path(tempfile.mkdtemp(prefix="kvnode-patroni-"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path, ignore_errors=True)


class Pair:
    """Two PostgreSQL servers whose Patroni processes each use a different kvnode node, or ``url``."""

    def __init__(self, cluster: Cluster, directory: Path, url: str = "") -> None:
        programs = find_programs()
        ports = free_ports(4)
        self.cluster = cluster
        self.servers = [
            Server(f"pg-{n}", directory / f"pg-{n}", programs, url or cluster.nodes[n].url,
                   (ports[2 * n], ports[2 * n + 1]))
            for n in range(2)
        ]  # fmt: skip

    def node_of(self, server: Server) -> Node:
        return self.cluster.nodes[self.servers.index(server)]

    def other(self, server: Server) -> Server:
        return next(one for one in self.servers if one is not server)

    async def becomes(self, server: Server, role: str) -> None:
        async def has_role() -> bool:
            return (await server.role(self.cluster.session)).startswith(role)

        await until(has_role, lambda: f"{role}\n{server.tail()}", 2 * HANG_S)

    async def synchronous(self, primary: Server) -> None:
        """Wait until the standby is synchronous, so that a failover must not lose any commit."""

        async def is_synchronous() -> bool:
            facts = await primary.cluster(self.cluster.session)
            roles = {one["name"]: (one["role"], one["state"]) for one in facts["members"]}
            return roles.get(self.other(primary).name) == ("sync_standby", "streaming")

        await until(is_synchronous, primary.tail)


async def test_a_postgres_pair_fails_over(directory: Path) -> None:
    """Kill the PostgreSQL primary, then kill its successor together with the kvnode leader."""
    find_programs()
    async with running_cluster(directory / "kvnode") as cluster:
        await cluster.ready()
        pair = Pair(cluster, directory)
        try:
            await fail_over_twice(pair)
        finally:
            for server in pair.servers:
                server.kill()


async def test_a_pair_behind_a_load_balancer_outlives_each_node(directory: Path) -> None:
    """Each node in turn is down for longer than ``node_failure_s``. Only a failed primary is replaced."""
    find_programs()
    (port,) = free_ports(1)
    flags = [f"--cluster-hosts=127.0.0.1:{port}", "--node-failure-s=2"]
    async with running_cluster(directory / "kvnode", flags=flags) as cluster:
        await cluster.ready()
        with haproxy(directory, port, cluster.nodes) as url:
            pair = Pair(cluster, directory, url)
            try:
                await outlive_each_node(pair)
            finally:
                for server in pair.servers:
                    server.kill()


async def outlive_each_node(pair: Pair) -> None:
    cluster, (first, second) = pair.cluster, pair.servers

    async def read(path: str) -> list[dict]:
        node = next(node for node in cluster.nodes if node.is_running)
        return json.loads(await cluster.read(node, f"/v1/{path}") or "[]")

    async def primaries() -> list[str]:
        found = await read("health/service/pair?passing&tag=primary")
        return [one["Service"]["ID"] for one in found]

    first.start()
    await pair.becomes(first, "primary")
    second.start()
    await pair.synchronous(first)
    assert await until(primaries) == [f"pair/{first.name}"]
    session = (await read("kv/service/pair/leader"))[0]["Session"]

    for node in cluster.nodes:
        node.kill()

        async def has_failed(name: str = node.name) -> bool:
            return any(one["Node"] == name for one in await read("health/state/critical"))

        await until(has_failed)
        assert await primaries() == [f"pair/{first.name}"]
        assert (await read("kv/service/pair/leader"))[0]["Session"] == session
        node.start()
        await cluster.ready()

    first.kill()
    await pair.becomes(second, "primary")

    async def has_moved() -> bool:
        return await primaries() == [f"pair/{second.name}"]

    await until(has_moved)


async def fail_over_twice(pair: Pair) -> None:
    cluster, (first, second) = pair.cluster, pair.servers
    first.start()
    await pair.becomes(first, "primary")
    second.start()
    await pair.becomes(second, "replica")
    await pair.synchronous(first)
    first.query("create table kept (n int)")
    first.query("insert into kept values (1)")
    leader_key = await cluster.get(cluster.nodes[2], "service/pair/leader")
    assert leader_key == first.name

    # The PostgreSQL primary fails.
    first.kill()
    await pair.becomes(second, "primary")
    assert second.query("select n from kept") == [(1,)]
    second.query("insert into kept values (2)")

    # The old primary returns as a replica.
    await until(first.is_gone)
    first.start()
    await pair.becomes(first, "replica")
    await pair.synchronous(second)
    second.query("insert into kept values (3)")

    # A machine fails that hosts both the PostgreSQL primary and the kvnode leader.
    lost = pair.node_of(second)
    await cluster.make_leader(lost)
    lost.kill()
    second.kill()
    await pair.becomes(first, "primary")
    assert first.query("select n from kept order by n") == [(1,), (2,), (3,)]
    assert await cluster.get(cluster.nodes[2], "service/pair/leader") == first.name
