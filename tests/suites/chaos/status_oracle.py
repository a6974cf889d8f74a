"""Checks the verdict of ``kvnode status`` by doing what it says is safe, on a cluster with TLS and ACLs."""

import asyncio
import re
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from tests.support import released
from tests.support.certificates import Files
from tests.support.chaos.guarantees import healthy
from tests.support.chaos.sandbox_cluster import SandboxCluster, SandboxNode, sandbox_cluster
from tests.support.http.endpoint import MANAGEMENT
from tests.support.launcher import launch
from tests.support.processes import ACL_FLAGS, ENVIRONMENT
from tests.support.waiting import HANG_S, PROBE_S, until

PEER_NAME = "server.kvnode"
CLUSTER_HOST = "kv.example"
SECRET = "the-peer-secret-0123456789"

Fault = Callable[[SandboxCluster], AbstractAsyncContextManager[object]]
"""Plants a fault on entry, and repairs it on exit."""


class Verdict(NamedTuple):
    can_fail: bool
    """Whether the headline says that a voter can fail."""
    exit_code: int


class FalseVerdictError(AssertionError):
    """Something failed that ``kvnode status`` had called safe."""


def issue(node: SandboxNode, *, without: str = "") -> None:
    hosts = (PEER_NAME, CLUSTER_HOST, node.host)
    node.tls.issue(hosts=tuple(host for host in hosts if host != without))


def secret_file(node: SandboxNode) -> Path:
    return node.directory / "peer.secret"


def config_file(node: SandboxNode) -> Path:
    return node.directory / "kvnode.toml"


@asynccontextmanager
async def secured_cluster(directory: Path, **options: Any) -> AsyncIterator[SandboxCluster]:
    """Start three nodes. ``options`` go to ``sandbox_cluster``."""
    flags = [*ACL_FLAGS, f"--tls-server-name={PEER_NAME}", f"--cluster-hosts={CLUSTER_HOST}"]
    async with sandbox_cluster(directory, flags=flags, start=False, **options) as plain:
        for node in plain.nodes:
            node.scheme, node.tls = "https", Files(node.directory / "tls")
            issue(node)
            secret_file(node).write_text(SECRET)
            config_file(node).write_text("")
            node.flags = [*node.flags, *node.tls.flags, f"--peer-secret-file={secret_file(node)}"]
            node.flags.append(f"--config-file={config_file(node)}")
            node.start()
        connector = aiohttp.TCPConnector(
            socket_factory=plain.sandbox.clients.socket, ssl=plain.nodes[0].tls.client_context()
        )
        async with aiohttp.ClientSession(
            connector=connector,
            headers={"X-Consul-Token": MANAGEMENT},
            timeout=aiohttp.ClientTimeout(total=HANG_S),
        ) as session:
            cluster = SandboxCluster(plain.sandbox, plain.nodes, session)
            await healthy(cluster)
            await cluster.handed_over()
            yield cluster


async def status(
    cluster: SandboxCluster, node: SandboxNode, version: str = ""
) -> tuple[Verdict, str]:
    """Run ``kvnode status`` of this version or of a released one. Return its verdict and its output."""
    words = [
        "status",
        f"--http-addr={node.url}",
        f"--ca-file={node.tls.ca}",
        f"--timeout={PROBE_S}s",
    ]
    environment = ENVIRONMENT | (released.environment(version) if version else {})
    with tempfile.TemporaryFile() as output:
        process = launch(
            [*words, f"--token={MANAGEMENT}"], output.fileno(), environment, cluster.sandbox.clients.pid
        )  # fmt: skip
        try:
            await until(lambda: process.poll() is not None, "kvnode status exits")
        finally:
            process.kill()
        output.seek(0)
        text = output.read().decode()
    can_fail = bool(re.search(r"\d+ voters? can fail", text.partition("\n")[0]))
    return Verdict(can_fail, process.wait()), text


class Oracle:
    """Plants a fault, queries every node, and tests the most optimistic verdict."""

    def __init__(self, cluster: SandboxCluster, patience_s: float = HANG_S) -> None:
        """``patience_s`` limits each wait: for the nodes to notice a fault, for a write and for a start."""
        self._cluster = cluster
        self._patience_s = patience_s

    async def check(self, fault: Fault, expected: Verdict, explanation: str = "") -> None:
        """Kill each voter in turn under the fault, unless no node says that one can fail.

        Args:
            fault: It is planted anew for each voter, because a killed node may not start under it.
            expected: The verdict of every node. Without it, a verdict that promises nothing would pass.
            explanation: A text that the output of every node must contain.

        Raises:
            FalseVerdictError: The survivors accept no write, or the voter does not return after exit code 0.
        """
        cluster = self._cluster
        leader = await cluster.leader()
        for victim in (leader, *cluster.others(leader)):
            async with fault(cluster):
                verdicts, text, is_expected = await self._query_all(expected, explanation)
                promises = [verdict for verdict in verdicts if verdict.can_fail]
                if promises:
                    await self._fail(victim, text, restart=any(not p.exit_code for p in promises))
                assert is_expected, f"expected {expected} and {explanation!r}:\n{text}"
            for node in cluster.nodes:
                if not node.is_running:
                    node.start()
            await healthy(cluster)
            _, text, has_ended = await self._query_all(Verdict(can_fail=True, exit_code=0))
            assert has_ended, f"the alarm outlasts the repair:\n{text}"
            if not promises:
                return

    async def _query_all(
        self, expected: Verdict, explanation: str = ""
    ) -> tuple[list[Verdict], str, bool]:
        """Query the running nodes until all give the expected verdict, or until they have had enough time.

        Returns:
            The last verdicts, their output, and whether they are the expected ones.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._patience_s
        nodes = [node for node in self._cluster.nodes if node.is_running]
        while True:
            results = [await status(self._cluster, node) for node in nodes]
            is_expected = all(each == expected and explanation in text for each, text in results)
            if is_expected or loop.time() > deadline:
                verdicts, texts = zip(*results, strict=True)
                return list(verdicts), "\n".join(texts), is_expected

    async def _fail(self, victim: SandboxNode, text: str, *, restart: bool) -> None:
        cluster = self._cluster
        victim.kill()
        for node in cluster.others(victim):
            write = partial(cluster.put, node, "oracle", victim.name, PROBE_S)
            await self._require(write, f"no write succeeds without {victim.name}", text)
        if restart:
            victim.start()
            is_ready = partial(cluster.is_ready, victim)
            await self._require(is_ready, f"{victim.name} does not return", text)

    async def _require(self, condition: Callable[[], Any], failure: str, text: str) -> None:
        try:
            await self._cluster.until(condition, failure, self._patience_s)
        except AssertionError as error:
            raise FalseVerdictError(f"{failure}, although status said:\n{text}") from error
