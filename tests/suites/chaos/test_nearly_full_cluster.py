"""A cluster whose volumes are 70% full grows and heals without an operator or a restart (RC-70, RC-79)."""

import asyncio
import random
from contextlib import AsyncExitStack
from functools import partial
from itertools import count, takewhile
from pathlib import Path

import pytest

from tests.support.chaos.full_cluster import (
    CATCH_UP_TIMEOUT_S,
    FullCluster,
    fullness,
    has_compacted,
    start,
)
from tests.support.chaos.guarantees import check_logs, digests_equal
from tests.support.chaos.machines import lacks_volumes
from tests.support.processes import Writers, check_no_write_lost
from tests.support.tiers import sized, soak

WHY = lacks_volumes()
pytestmark = [pytest.mark.integration, pytest.mark.skipif(bool(WHY), reason=WHY or "-")]


@pytest.mark.gate
@sized("mib", 32, 1024)
@pytest.mark.parametrize("kind", ["random", *soak("json")])
async def test_cluster_on_nearly_full_volumes_heals_itself(
    tmp_path: Path, kind: str, mib: int
) -> None:
    async with AsyncExitStack() as stack:
        cluster = FullCluster(stack, tmp_path, mib, kind)
        cluster.grow_to(1)
        first = cluster.nodes[0]
        await cluster.ready()
        async with cluster.phase("fill"):
            await cluster.store(takewhile(lambda _: fullness(first) < 0.5, count()))
            # The log and running compactions take space only briefly, so the volume must stay that full.
            samples: list[float] = []
            while len(samples) < 20 or max(samples[-20:]) - min(samples[-20:]) > 0.001:
                while fullness(first) < 0.7:
                    await cluster.store([len(cluster.acknowledged)])
                await asyncio.sleep(0.1 + mib / 2048)
                samples.append(fullness(first))
        keys = list(cluster.acknowledged)
        overwritten = keys if mib >= 1024 else keys[::8]
        print(f"{len(keys)} keys")

        async with Writers(cluster, 1, "w", paced=True) as writers:
            async with cluster.phase("grow to 3"):
                cluster.grow_to(3)
            _, wiped, late = cluster.nodes
            async with cluster.phase("wipe a follower"):
                wiped.kill()
                wiped.wipe()
                start(wiped)
            async with cluster.phase("overwrite in order, with a follower down"):
                late.kill()
                index = int((await cluster.status(first))["last_log_index"])
                await cluster.store(overwritten)
                for node in (first, wiped):
                    await cluster.until(partial(has_compacted, node, index), "the log is compacted")
                since = late.log_end
                start(late)
                has_loaded = partial(late.events, "snapshot_loaded", since=since)
                await cluster.until(has_loaded, "the follower catches up", CATCH_UP_TIMEOUT_S)
                assert late.events("state_discarded")
            async with cluster.phase("overwrite in random order"):
                await cluster.store(random.Random(0).sample(overwritten, len(overwritten)))
            async with cluster.phase("grow to 5"):
                cluster.grow_to(5)
            await writers.progress()

        await cluster.verify(cluster.nodes[-1])
        await digests_equal(cluster)
        for node in cluster.nodes:
            check_no_write_lost(writers, await cluster.dump(node, "w/"))
        async with cluster.phase("delete 70%"):
            for key in keys[: len(keys) * 7 // 10]:

                async def is_deleted(url: str = f"{first.url}/v1/kv/data/{key:05}") -> bool:
                    async with cluster.session.delete(url) as response:
                        return response.ok

                await cluster.until(is_deleted, f"{key} is deleted")
            await cluster.until(
                lambda: max(map(fullness, cluster.nodes)) < 0.5,
                "the space is free",
                CATCH_UP_TIMEOUT_S,
            )
        assert all(node.is_running for node in cluster.nodes)
        assert [len(node.events("node_started")) for node in cluster.nodes] == [1, 2, 2, 1, 1]
        check_logs(cluster)
