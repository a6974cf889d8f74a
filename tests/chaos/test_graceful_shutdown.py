"""After SIGTERM, a node that is needed for the quorum keeps running until another node returns."""

from __future__ import annotations

import asyncio
import signal
import time
from functools import partial
from pathlib import Path

import pytest

from tests.support.processes import (
    Cluster,
    Node,
    Writers,
    check_no_write_lost,
    retry_scenario,
    running_cluster,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(180)]

LONG_QUORUM_WAIT = ["--majority-wait-s=120"]


async def wait_for_exit(node: Node, timeout_s: float) -> int:
    assert node.process is not None
    return await asyncio.to_thread(node.process.wait, timeout_s)


async def test_a_node_is_restarted_while_another_is_down(tmp_path: Path) -> None:
    """The leader is restarted in the way that the controller of a ``Parallel`` StatefulSet does it."""
    async with running_cluster(tmp_path, flags=LONG_QUORUM_WAIT) as cluster:
        await cluster.ready()
        going = await cluster.leader()
        dead, staying = (node for node in cluster.nodes if node is not going)
        async with Writers(cluster, 4, "w") as writers:
            await writers.first_after(0.0, 30.0)
            dead.kill()
            going.signal(signal.SIGTERM)
            for _ in range(6):
                await asyncio.sleep(1.0)
                await writers.first_after(time.monotonic(), 15.0)
            assert going.is_running
            async with cluster.session.get(f"{going.url}/health/ready") as response:
                text = await response.text()
                assert response.status == 503
                assert f"is waiting for {dead.name}" in text
            await cluster.write(going, "still", "served", timeout_s=15.0)
            dead.start()
            assert await wait_for_exit(going, 20.0) == 0
            await writers.first_after(time.monotonic(), 15.0)
        assert going.events("majority_awaited")
        assert going.events("majority_reached")
        check_no_write_lost(writers, await cluster.dump(staying, "w/"))


@pytest.mark.parametrize("dead", [0, 1])
async def test_nodes_stopped_together_exit_promptly(tmp_path: Path, dead: int) -> None:
    async with running_cluster(tmp_path, flags=LONG_QUORUM_WAIT) as cluster:
        await cluster.ready()
        for node in cluster.nodes[:dead]:
            node.kill()
        left = cluster.nodes[dead:]
        began = time.monotonic()
        for node in left:
            node.signal(signal.SIGTERM)
        assert await asyncio.gather(*(wait_for_exit(node, 30.0) for node in left)) == [0] * len(
            left
        )
        assert time.monotonic() - began < 12.0
        assert not cluster.events("majority_not_reached")


async def test_sigint_or_second_signal_skips_the_wait_for_quorum(tmp_path: Path) -> None:
    """SIGINT shuts down gracefully without waiting. A second signal after SIGTERM forces an exit."""
    async with running_cluster(tmp_path, flags=LONG_QUORUM_WAIT) as cluster:
        await cluster.ready()
        dead, first, second = cluster.nodes
        dead.kill()
        second.signal(signal.SIGTERM)
        await cluster.until(
            lambda: asyncio.to_thread(second.events, "majority_awaited"), "the node waits", 15.0
        )
        second.signal(signal.SIGTERM)
        assert await wait_for_exit(second, 15.0) == 1
        second.start()
        await cluster.ready()
        first.signal(signal.SIGINT)
        assert await wait_for_exit(first, 15.0) == 0
        assert not first.events("majority_awaited")


async def test_restarts_fail_no_request(tmp_path: Path) -> None:
    """Keep-alive clients see no error except a refused connection, before they have sent anything."""
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        await retry_scenario(partial(restart_each_node, cluster))


async def restart_each_node(cluster: Cluster) -> list[str]:
    """Restart the nodes under load. Failed writes are returned only if there are signs of a pause."""
    prefix = f"w{time.monotonic_ns()}"
    async with Writers(cluster, 6, prefix) as writers:
        await writers.first_after(0.0, 30.0)
        began = time.monotonic()
        for node in cluster.nodes:
            node.signal(signal.SIGTERM)
            assert await wait_for_exit(node, 20.0) == 0
            node.start()
            await cluster.ready()
    was_paused = writers.timeouts or writers.longest_gap(began) >= 1.0
    check_no_write_lost(writers, await cluster.dump(cluster.nodes[0], f"{prefix}/"))
    refused = [text for text in writers.broken if "ClientConnectorError" in text]
    failed = len(writers.unknown) - len(refused)
    assert not failed or was_paused, (writers.unknown, writers.broken)
    return [f"{failed} writes failed: {set(writers.broken) - set(refused)}"] if failed else []
