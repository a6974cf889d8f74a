"""Introducing and rotating certificates, CAs and peer secrets under load."""

import asyncio
import signal
from functools import partial
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import digests_equal
from tests.support.chaos.rotation import BOTH_CAS, ONE, TWO, Material, rotate, trusting
from tests.support.processes import (
    LONG_TIMEOUTS,
    Cluster,
    Node,
    Writers,
    check_no_write_lost,
    cluster_nodes,
    running,
)
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration


def make(directory: Path, scheme: str) -> tuple[list[Node], list[Material]]:
    nodes, materials = cluster_nodes(directory, flags=LONG_TIMEOUTS), []
    for node in nodes:
        node.scheme = scheme
        node.directory.mkdir()
        materials.append(Material(node.directory))
    return nodes, materials


@pytest.mark.gate
async def test_credentials_are_rotated_without_a_failed_write(tmp_path: Path) -> None:
    nodes, materials = make(tmp_path, "https")
    for node, material in zip(nodes, materials, strict=True):
        node.flags += material.flags
    async with running(nodes, trusting(*BOTH_CAS)) as cluster:
        await cluster.ready()
        # Otherwise aiohttp would retry and hide a broken connection.
        cluster.session._retry_connection = False
        async with Writers(cluster, 3, "rotation", paced=True, timeout_s=HANG_S) as writers:
            await writers.progress()
            await rotate(cluster, materials)
            assert not writers.broken, "an open connection was broken"
            assert not writers.unknown
            cluster.session._retry_connection = True
            # Only new connections use the new credentials, so restart each node.
            for node in nodes:
                await asyncio.to_thread(node.stop)
                node.start()
                await cluster.ready()
                await writers.progress()
        await digests_equal(cluster, no_stale_addresses=True)
        check_no_write_lost(writers, await cluster.dump(await cluster.leader(), "rotation/"))
        for node in nodes:
            assert not node.events("peer_secret_refused")
            assert not node.events("peer_tls_refused")
        await check_old_credentials_are_rejected(cluster, nodes[2], materials[2])


async def check_old_credentials_are_rejected(
    cluster: Cluster, node: Node, material: Material
) -> None:
    """Restart a node with its old certificate, then with its old secret. Peers must reject both."""
    others = [other for other in cluster.nodes if other is not node]
    await asyncio.to_thread(node.stop)
    material.tls.issue("first", trust=("first", "second"))
    node.start()
    await cluster.until(
        lambda: all(other.events("peer_tls_refused") for other in others),
        "the old certificate is rejected",
    )
    assert not await cluster.is_ready(node)
    await asyncio.to_thread(node.stop)
    material.tls.issue("second")
    material.secrets(ONE)
    node.start()
    await cluster.until(
        lambda: any(other.events("peer_secret_refused") for other in others),
        "the old secret is rejected",
    )
    assert not await cluster.is_ready(node)
    assert ONE not in "".join(other.log.read_text() for other in cluster.nodes)
    material.secrets(TWO)
    node.signal(signal.SIGHUP)
    await cluster.ready()


@pytest.mark.gate
async def test_tls_and_peer_secret_are_enabled_by_rolling_restart(tmp_path: Path) -> None:
    """There is no outage, because two nodes can communicate at every step."""
    nodes, materials = make(tmp_path, "http")
    async with running(nodes) as cluster:
        await cluster.ready()
        async with Writers(cluster, 4, "introduction", paced=True) as writers:
            await writers.progress()
            for tls_peers, secrets in (
                ("prefer", ("allow-none", ONE)), ("require", (ONE, "allow-none")), ("", (ONE,)),
            ):  # fmt: skip
                for node, material in zip(nodes, materials, strict=True):
                    start = node.log_end
                    material.secrets(*secrets)
                    if not tls_peers:  # the secret's last step needs no restart
                        node.signal(signal.SIGHUP)
                        await cluster.until(
                            partial(node.events, "peer_secret_reloaded", since=start), "a reload"
                        )
                        continue
                    flags = [flag for flag in node.flags if "--tls" not in flag]
                    flags = [flag for flag in flags if "secret" not in flag]
                    node.flags = [
                        *flags, *material.flags, "--no-tls-http", f"--tls-peers={tls_peers}"
                    ]  # fmt: skip
                    assert await asyncio.to_thread(node.stop) == 0
                    node.start()
                    await cluster.ready()
                    await writers.progress()
        await digests_equal(cluster, no_stale_addresses=True)
        check_no_write_lost(writers, await cluster.dump(await cluster.leader(), "introduction/"))
