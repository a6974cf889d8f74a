"""Introducing and rotating certificates, CAs and peer secrets under load."""

from __future__ import annotations

import asyncio
import json
import signal
import ssl
import time
from pathlib import Path

import pytest

from tests.chaos.guarantees import digests_equal
from tests.support.ports import free_ports
from tests.support.processes import Cluster, Node, Writers, check_no_write_lost, running
from tests.tls.conftest import Files, ca

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

ONE, TWO = "first-secret-0123456789", "second-secret-0123456789"
COUNT = 3


class Material:
    """The TLS files and the peer secret file of one node."""

    def __init__(self, directory: Path) -> None:
        self.tls = Files(directory / "tls")
        self.secret = directory / "secret"

    def secrets(self, *lines: str) -> None:
        self.secret.write_text("\n".join(lines) + "\n")

    @property
    def flags(self) -> list[str]:
        return [
            f"--tls-cert-file={self.tls.cert}",
            f"--tls-key-file={self.tls.key}",
            f"--tls-ca-file={self.tls.ca}",
            f"--peer-secret-file={self.secret}",
        ]


def make(directory: Path, scheme: str) -> tuple[list[Node], list[Material]]:
    ports = free_ports(2 * COUNT)
    joins = [f"--retry-join=127.0.0.1:{port}" for port in ports[COUNT:]]
    nodes, materials = [], []
    for number in range(COUNT):
        home = directory / f"kvnode-{number}"
        home.mkdir()
        nodes.append(
            Node(
                home.name, home, ports[number], ports[COUNT + number],
                [f"--bootstrap-expect={COUNT}", *joins], scheme=scheme,
            )
        )  # fmt: skip
        material = Material(home)
        material.tls.issue()
        material.secrets(ONE)
        materials.append(material)
    return nodes, materials


async def wait_for_reload(
    cluster: Cluster, node: Node, event: str, count: int, timeout_s: float
) -> None:
    async def done() -> bool:
        return len(node.events(event)) >= count

    await cluster.until(done, f"{node.name}: {count} times {event}", timeout_s)


async def test_credentials_are_rotated_without_a_failed_write(tmp_path: Path) -> None:
    """Rotates the CA, certificates and secret. Two nodes reload on SIGHUP and one by polling."""
    nodes, materials = make(tmp_path, "https")
    for node, material in zip(nodes, materials, strict=True):
        node.flags += material.flags
    trusting = ssl.create_default_context(cadata=(ca("first").cert + ca("second").cert).decode())
    both = ("first", "second")
    steps = [
        (lambda m: m.tls.trust(*both), (ONE, TWO)),
        (lambda m: m.tls.issue("second", trust=both), (TWO, ONE)),
        (lambda m: m.tls.trust("second"), (TWO,)),
    ]
    async with running(nodes, trusting) as cluster:
        await cluster.leader()
        await cluster.ready()
        # Otherwise aiohttp would retry and hide a broken connection.
        cluster.session._retry_connection = False
        async with Writers(cluster, 6, "rotation", paced=True) as writers:
            await writers.first_after(0.0, 30.0)
            term = await cluster.highest_term()
            for number, (change, secrets) in enumerate(steps, 1):
                for node, material in zip(nodes, materials, strict=True):
                    change(material)
                    material.secrets(*secrets)
                    if node is not nodes[0]:
                        node.signal(signal.SIGHUP)  # the first node detects the change itself
                    for event in ("certificate_reloaded", "peer_secret_reloaded"):
                        await wait_for_reload(cluster, node, event, number, 20.0)
            assert not writers.broken, "an open connection was broken"
            # Unknown outcomes are acceptable only if a stalled leader was deposed.
            assert not writers.unknown or await cluster.highest_term() > term
            cluster.session._retry_connection = True
            # Only new connections use the new credentials, so restart each node.
            for node in nodes:
                node.stop()
                node.start()
                await cluster.ready()
                await writers.first_after(time.monotonic(), 10.0)
        await digests_equal(cluster, no_stale_addresses=True)
        check_no_write_lost(writers, await cluster.dump(await cluster.leader(), "rotation/"))
        for node in nodes:
            assert not node.events("peer_secret_refused")
            assert not node.events("peer_tls_refused")
        await check_old_credentials_are_rejected(cluster, nodes[2], materials[2])
    print(json.dumps({"acknowledged": len(writers.acknowledged), "lost": 0}))


async def check_old_credentials_are_rejected(
    cluster: Cluster, node: Node, material: Material
) -> None:
    """Restart a node with its old certificate, then with its old secret. Peers must reject both."""
    others = [other for other in cluster.nodes if other is not node]
    node.stop()
    material.tls.issue("first", trust=("first", "second"))
    node.start()

    async def certificate_refused() -> bool:
        return all(other.events("peer_tls_refused") for other in others)

    await cluster.until(certificate_refused, "the old certificate is rejected")
    assert not await cluster.is_ready(node)
    node.stop()
    material.tls.issue("second")
    material.secrets(ONE)
    node.start()

    async def secret_refused() -> bool:
        return any(other.events("peer_secret_refused") for other in others)

    await cluster.until(secret_refused, "the old secret is rejected")
    assert not await cluster.is_ready(node)
    assert ONE not in "".join(other.log.read_text() for other in cluster.nodes)
    material.secrets(TWO)
    node.signal(signal.SIGHUP)
    await cluster.ready()


async def test_tls_and_peer_secret_are_enabled_by_rolling_restart(tmp_path: Path) -> None:
    """There is no outage, because two nodes can communicate at every step."""
    nodes, materials = make(tmp_path, "http")
    async with running(nodes) as cluster:
        await cluster.leader()
        await cluster.ready()
        async with Writers(cluster, 4, "introduction", paced=True) as writers:
            await writers.first_after(0.0, 30.0)
            for tls_peers, secrets in (
                ("prefer", ("allow-none", ONE)), ("require", (ONE, "allow-none")), ("", (ONE,)),
            ):  # fmt: skip
                for node, material in zip(nodes, materials, strict=True):
                    material.secrets(*secrets)
                    if not tls_peers:  # the secret's last step needs no restart
                        node.signal(signal.SIGHUP)
                        await wait_for_reload(cluster, node, "peer_secret_reloaded", 1, 20.0)
                        continue
                    flags = [flag for flag in node.flags if "--tls" not in flag]
                    flags = [flag for flag in flags if "secret" not in flag]
                    node.flags = [
                        *flags, *material.flags, "--no-tls-http", f"--tls-peers={tls_peers}"
                    ]  # fmt: skip
                    assert node.stop() == 0
                    node.start()
                    await cluster.ready()
                    await writers.first_after(time.monotonic(), 10.0)
            await asyncio.sleep(0)
        await digests_equal(cluster, no_stale_addresses=True)
        check_no_write_lost(writers, await cluster.dump(await cluster.leader(), "introduction/"))
    print(json.dumps({"acknowledged": len(writers.acknowledged), "lost": 0}))
