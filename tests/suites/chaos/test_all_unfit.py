"""While no server is ready, the manual's HAProxy still passes the requests that can succeed."""

import re
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.chaos.sandbox_cluster import SandboxNode
from tests.support.haproxy import running_haproxy
from tests.support.ports import free_ports
from tests.support.procedures import Page
from tests.support.processes import Cluster, Node, running_cluster

pytestmark = pytest.mark.integration

HUNG_SYNCS = ("-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=600000000")


@asynccontextmanager
async def behind_haproxy(directory: Path) -> AsyncIterator[tuple[Cluster, Node]]:
    """Yield a cluster that holds the key ``k``, and a stand-in node with the load balancer's address."""
    async with running_cluster(directory, flags=["--election-timeout-ms=2000"]) as cluster:
        await cluster.ready()
        for node in cluster.nodes:
            await cluster.write(node, "k", "v")
        (port,) = free_ports(1)
        text = Page("docs/operations/hosts.md").find("listen kvnode").text
        text = re.sub(r" +(user|group) haproxy\n| check-ssl.*", "", text)
        text = text.replace("bind :8500", f"bind 127.0.0.1:{port}")
        for number, node in enumerate(cluster.nodes, 1):
            text = text.replace(f"n{number}.example:8500", f"{node.host}:{node.http_port}")
        with running_haproxy(directory, port, f"{text}\n"):
            yield cluster, replace(cluster.nodes[0], http_port=port)


async def await_no_ready_server(cluster: Cluster, directory: Path) -> None:
    log = directory / "haproxy.log"
    await cluster.until(
        lambda: "'kvnode' has no server available" in log.read_text(), "HAProxy has no ready server"
    )


@pytest.mark.gate
async def test_reads_and_renewals_succeed_while_all_disks_hang(tmp_path: Path) -> None:
    async with behind_haproxy(tmp_path) as (cluster, balancer):
        session = (await balancer.request("PUT", "/v1/session/create", '{"TTL": "60s"}')).json["ID"]
        with ExitStack() as faults:
            for node in cluster.nodes:
                faults.enter_context(SandboxNode.traced(node, *HUNG_SYNCS))
            assert (await balancer.request("PUT", "/v1/kv/other", "v")).status == 500
            await await_no_ready_server(cluster, tmp_path)

            async def all_keep_connections() -> bool:
                failed = [await node.request("GET", "/v1/kv/k?dc=other") for node in cluster.nodes]
                return all(
                    each.status == 500 and each.headers.get("connection") != "close"
                    for each in failed
                )

            await cluster.until(all_keep_connections, "the servers know that all are unfit")
            for node in (balancer, *cluster.nodes):
                assert (await node.request("GET", "/v1/kv/k?raw")).text == "v"
                assert (await node.request("PUT", f"/v1/session/renew/{session}")).status == 200


async def test_stale_reads_succeed_without_a_quorum(tmp_path: Path) -> None:
    async with behind_haproxy(tmp_path) as (cluster, balancer):
        for node in cluster.nodes[1:]:
            node.kill()
        await await_no_ready_server(cluster, tmp_path)
        for _ in range(6):  # each error closes the connection
            assert (await balancer.request("GET", "/v1/kv/k?dc=other")).status == 500
            assert (await balancer.request("GET", "/v1/kv/k?stale&raw")).text == "v"
