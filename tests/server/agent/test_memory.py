"""A restarted node does not need more memory than a new one."""

import asyncio

import pytest

from tests.support.memory import needs_glibc, private_kib_of
from tests.support.processes import running_cluster

pytestmark = [pytest.mark.integration, needs_glibc]

FLAGS = ("--log-entries-max=200", "--write-buffer-bytes=1MiB", "--block-cache-bytes=1MiB")
VALUES, VALUE_KIB = 70, 400


@pytest.mark.gate
async def test_entries_loaded_at_startup_are_freed_by_the_compaction(tmp_path):
    async with running_cluster(tmp_path, 1, flags=FLAGS) as cluster:
        await cluster.ready()
        (node,) = cluster.nodes
        limit_kib = private_kib_of(node.process.pid) + VALUES * VALUE_KIB // 2
        for number in range(VALUES):
            await cluster.write(node, f"large/{number}", "v" * 1024 * VALUE_KIB)
        assert await asyncio.to_thread(node.stop) == 0
        node.start()
        await cluster.ready()
        assert private_kib_of(node.process.pid) > limit_kib, "the log was not loaded"
        for number in range(300):
            await cluster.write(node, "small", str(number))
        await cluster.until(lambda: private_kib_of(node.process.pid) < limit_kib, "memory is freed")
