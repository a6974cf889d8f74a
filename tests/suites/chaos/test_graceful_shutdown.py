"""After SIGTERM, a node that is needed for the quorum keeps running until another node returns."""

import asyncio
import signal
from pathlib import Path

import pytest

from tests.support.processes import (
    LONG_TIMEOUTS,
    Cluster,
    Writers,
    check_no_write_lost,
    running_cluster,
)
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration

LONG_QUORUM_WAIT = ["--majority-wait-s=600", *LONG_TIMEOUTS]
"""A node that wrongly waits for the quorum outlasts every deadline of the test."""


@pytest.mark.gate
async def test_a_node_is_restarted_while_another_is_down(tmp_path: Path) -> None:
    """The leader is restarted in the way that the controller of a ``Parallel`` StatefulSet does it."""
    async with running_cluster(tmp_path, flags=LONG_QUORUM_WAIT) as cluster:
        await cluster.ready()
        going = await cluster.leader()
        dead, staying = (node for node in cluster.nodes if node is not going)
        async with Writers(cluster, 4, "w", paced=True) as writers:
            await writers.progress()
            dead.kill()
            going.signal(signal.SIGTERM)
            await cluster.until(lambda: going.events("majority_awaited"), "the node waits")
            await writers.progress(200)
            assert going.is_running
            async with cluster.session.get(f"{going.url}/health/ready") as response:
                text = await response.text()
                assert response.status == 503
                assert f"is waiting for {dead.name}" in text
            await cluster.write(going, "still", "served")
            dead.start()
            assert await going.exited() == 0
            await writers.progress()
        assert going.events("majority_reached")
        check_no_write_lost(writers, await cluster.dump(staying, "w/"))


@pytest.mark.gate
@pytest.mark.parametrize("dead", [0, 1])
async def test_nodes_stopped_together_do_not_wait_for_each_other(tmp_path: Path, dead: int) -> None:
    async with running_cluster(tmp_path, flags=LONG_QUORUM_WAIT) as cluster:
        await cluster.ready()
        for node in cluster.nodes[:dead]:
            node.kill()
        left = cluster.nodes[dead:]
        for node in left:
            node.signal(signal.SIGTERM)
        assert await asyncio.gather(*(node.exited() for node in left)) == [0] * len(left)
        assert not cluster.events("majority_not_reached")


@pytest.mark.gate
async def test_sigint_or_second_signal_skips_the_wait_for_quorum(tmp_path: Path) -> None:
    """SIGINT shuts down gracefully without waiting. A second signal after SIGTERM forces an exit."""
    async with running_cluster(tmp_path, flags=LONG_QUORUM_WAIT) as cluster:
        await cluster.ready()
        first = await cluster.leader()
        dead, second = cluster.others(first)
        dead.kill()
        second.signal(signal.SIGTERM)
        await cluster.until(lambda: second.events("majority_awaited"), "the node waits")
        second.signal(signal.SIGTERM)
        assert await second.exited() == 1
        second.start()
        await cluster.ready()
        first.signal(signal.SIGINT)
        assert await first.exited() == 0
        assert not first.events("majority_awaited")


async def test_restarts_fail_no_request(tmp_path: Path) -> None:
    """Keep-alive clients see no error except a refused connection, before they have sent anything."""
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        endpoints = Cluster(list(cluster.nodes), cluster.session)
        async with Writers(endpoints, 6, "w", timeout_s=HANG_S) as writers:
            for node in cluster.nodes:
                await writers.progress(50)
                assert await asyncio.to_thread(node.stop) == 0
                endpoints.nodes.remove(node)  # as a Service does until the pod is ready
                node.start()
                await cluster.ready()
                endpoints.nodes.append(node)
        check_no_write_lost(writers, await cluster.dump(cluster.nodes[0], "w/"))
        refused = [text for text in writers.broken if "ClientConnectorError" in text]
        assert len(writers.unknown) == len(refused), writers.broken
