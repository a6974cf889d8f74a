"""A PostgreSQL pair fails over, using unmodified Patroni with its Consul backend on three nodes."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.consul_clients.postgres import TTL_S, Server, find_programs
from tests.support.ports import free_ports
from tests.support.processes import Cluster, Node, running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.timeout(420)]

FAILOVER_S = 2 * TTL_S + 20
"""Time for the leader key's session to expire, plus a Patroni loop, an election and a promotion."""


@pytest.fixture
def directory() -> Iterator[Path]:
    """A world-readable directory, because the postgres user cannot enter ``tmp_path``."""
    path = Path(tempfile.mkdtemp(prefix="kvnode-patroni-"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path, ignore_errors=True)


class Pair:
    """Two PostgreSQL servers whose Patroni processes each use a different kvnode node."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        programs = find_programs()
        ports = free_ports(4)
        self.cluster = cluster
        self.servers = [
            Server(f"pg-{n}", directory / f"pg-{n}", programs, cluster.nodes[n].url,
                   (ports[2 * n], ports[2 * n + 1]))
            for n in range(2)
        ]  # fmt: skip

    def node_of(self, server: Server) -> Node:
        return self.cluster.nodes[self.servers.index(server)]

    def other(self, server: Server) -> Server:
        return next(one for one in self.servers if one is not server)

    async def until(self, server: Server, wanted: str, timeout_s: float) -> float:
        """Wait for a role; return the seconds that it took."""
        began = time.monotonic()
        role = ""
        while time.monotonic() - began < timeout_s:
            role = await server.role(self.cluster.session)
            if role.startswith(wanted):
                return time.monotonic() - began
            await asyncio.sleep(0.2)
        tails = "\n".join(one.tail() for one in self.servers)
        raise AssertionError(
            f"{server.name} is {role}, not {wanted}\n{tails}\n{self.cluster.tails()}"
        )

    async def synchronous(self, primary: Server) -> None:
        """Wait until the standby is synchronous, so that a failover must not lose any commit."""
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            facts = await primary.cluster(self.cluster.session)
            roles = {one["name"]: (one["role"], one["state"]) for one in facts["members"]}
            if roles.get(self.other(primary).name) == ("sync_standby", "streaming"):
                return
            await asyncio.sleep(0.2)
        raise AssertionError(f"no synchronous standby\n{primary.tail()}")


async def lead(cluster: Cluster, node: Node) -> None:
    """Transfer leadership to ``node``."""

    async def leads() -> bool:
        for member in await cluster.members(node):
            if member["Node"] == node.name and not member["Leader"]:
                route = f"{node.url}/v1/operator/raft/transfer-leader?id={member['ID']}"
                async with cluster.session.post(route) as response:
                    await response.read()  # may be rejected while the node lags; it is retried
        return await cluster.leader() is node

    await cluster.until(leads, f"{node.name} leads")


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


async def fail_over_twice(pair: Pair) -> None:
    made, (first, second) = pair.cluster, pair.servers
    first.start()
    await pair.until(first, "primary", 90)
    second.start()
    await pair.until(second, "replica", 90)
    await pair.synchronous(first)
    first.query("create table kept (n int)")
    first.query("insert into kept values (1)")
    leader_key = await made.get(made.nodes[2], "service/pair/leader")
    assert leader_key == first.name

    # The PostgreSQL primary fails.
    first.kill()
    took = await pair.until(second, "primary", FAILOVER_S)
    print(f"failed over in {took:.1f} s")
    assert second.query("select n from kept") == [(1,)]
    second.query("insert into kept values (2)")

    # The old primary returns as a replica.
    first.wait_until_gone()
    first.start()
    await pair.until(first, "replica", 90)
    await pair.synchronous(second)
    second.query("insert into kept values (3)")

    # A machine fails that hosts both the PostgreSQL primary and the kvnode leader.
    lost = pair.node_of(second)
    await lead(made, lost)
    lost.kill()
    second.kill()
    took = await pair.until(first, "primary", FAILOVER_S)
    print(f"failed over in {took:.1f} s, together with kvnode's leader")
    assert first.query("select n from kept order by n") == [(1,), (2,), (3,)]
    assert await made.get(made.nodes[2], "service/pair/leader") == first.name
