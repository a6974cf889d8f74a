"""Token secrets, shared service IDs and missing addresses change when an upgrade is finalized."""

import asyncio
import gzip
import json
import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.server.core.acl.builtin import HIDDEN
from kvnode.server.core.feature_levels import LEVEL
from tests.support import released
from tests.support.balanced import Client, WireFrom
from tests.support.http.endpoint import MANAGEMENT
from tests.support.processes import Cluster, Node, running_cluster

pytestmark = pytest.mark.integration

A, B = "127.0.0.11", "127.0.0.12"


class Site:
    """The clients of a cluster. Each request opens a connection, because the servers restart."""

    def __init__(self, cluster: Cluster) -> None:
        self.node: Node = cluster.nodes[0]

    def client(self, source: str = "127.0.0.1") -> Client:
        async def send(*request: object) -> object:
            wire = WireFrom(self.node.http_port, source)
            try:
                return await wire(*request)
            finally:
                await wire.close()

        return Client(send, "lb:8500", MANAGEMENT)

    async def run(self, *words: str) -> str:
        options = [f"--http-addr={self.node.url}", f"--token={MANAGEMENT}"]
        command = [sys.executable, "-m", "kvnode", *words, *options]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    async def observe(self, name: str) -> tuple[bool, list[str], int]:
        """Return whether a new secret is readable, the listed replicas, and the status without an address."""
        client = self.client()
        token = (await client.put("acl/token", {})).json
        secret = (await client.get(f"acl/token/{token['AccessorID']}"))["SecretID"]
        assert secret in (token["SecretID"], HIDDEN)
        for address in (A, B):
            await self.client(address).register(name, address, name)
        listed = [one["Service"]["Address"] for one in await client.get(f"health/service/{name}")]
        body = {"Name": f"{name}-worker", "Port": 80}
        return secret != HIDDEN, sorted(listed), await client.status("agent/service/register", body)


async def test_behavior_changes_at_finalization_and_status_warns_before(tmp_path: Path) -> None:
    flags = ["--cluster-hosts=lb", "--finalize-after-s=0"]
    async with running_cluster(
        tmp_path, flags=flags, environment=released.environment(), acls=True
    ) as cluster:
        await cluster.ready()
        site = Site(cluster)
        old = (await site.client().put("acl/token", {})).json
        assert await site.observe("released") == (False, [B], 200)
        await site.run("snapshot", "save", "--secrets", str(tmp_path / "old.snap"))
        await site.node.request_json(
            "PUT", "/v1/agent/service/register", {"Name": "own", "Port": 1}
        )
        for node in cluster.nodes:
            assert node.stop() == 0
            node.environment = {}
            node.start()
            await cluster.ready()
            if node is site.node:
                assert await site.observe("mixed") == (False, [B], 200)

        async def warning() -> str | None:
            pods = json.dumps(await site.node.request_json("GET", "/pods?format=json"))
            return await site.run("status") if "released-worker" in pods else None

        status = " ".join((await cluster.until(warning, "the finding")).split())
        assert '"released-worker"' in status
        assert "such a registration is rejected" in status
        assert '"own"' not in status

        await site.run("operator", "upgrade", "finalize")

        async def is_finalized() -> bool:
            return (await site.node.request_json("GET", "/upgrade"))["level"] == LEVEL

        await cluster.until(is_finalized, "the new level")
        assert await site.observe("finalized") == (True, [A, B], 400)
        assert (await site.client().get(f"acl/token/{old['AccessorID']}"))["SecretID"] == HIDDEN
        own = await site.node.request("GET", "/v1/acl/token/self", token=old["SecretID"])
        assert own.status == 200

        secret = (await site.client().put("acl/token", {})).json["SecretID"]
        await site.run("snapshot", "save", str(tmp_path / "plain.snap"))
        assert secret.encode() not in gzip.decompress((tmp_path / "plain.snap").read_bytes())
        assert not any(secret in node.log.read_text() for node in cluster.nodes)
