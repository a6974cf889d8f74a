"""After SIGTERM, a node that is needed for the quorum keeps running until another node returns."""

from __future__ import annotations

import asyncio
import signal
import time
from pathlib import Path

import pytest

from tests.chaos.processes import Node, Writers, check_no_write_lost, running_cluster

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(180)]

LONG_QUORUM_WAIT = ["--majority-wait-s=30"]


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
                await writers.first_after(time.monotonic(), 5.0)
            assert going.is_running
            async with cluster.session.get(f"{going.url}/health/ready") as response:
                text = await response.text()
                assert response.status == 503
                assert f"is waiting for {dead.name}" in text
            assert await cluster.put(going, "still", "served")
            dead.start()
            assert await wait_for_exit(going, 20.0) == 0
            await writers.first_after(time.monotonic(), 5.0)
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
        assert await wait_for_exit(second, 5.0) == 1
        second.start()
        await cluster.ready()
        first.signal(signal.SIGINT)
        assert await wait_for_exit(first, 15.0) == 0
        assert not first.events("majority_awaited")


async def test_restarts_fail_no_request(tmp_path: Path) -> None:
    """Keep-alive clients see no error except a refused connection, before they have sent anything."""
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        async with Writers(cluster, 6, "w") as writers:
            await writers.first_after(0.0, 30.0)
            for node in cluster.nodes:
                node.signal(signal.SIGTERM)
                assert await wait_for_exit(node, 20.0) == 0
                node.start()
                await cluster.ready()
        rejected = [text for text in writers.broken if "ClientConnectorError" in text]
        assert len(writers.unknown) == len(rejected), (writers.unknown, writers.broken)
        check_no_write_lost(writers, await cluster.dump(cluster.nodes[0], "w/"))
