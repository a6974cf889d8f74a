"""The record of pending purges does not prevent a rollback (RC-84)."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvnode.disk.files import OsFileSystem
from kvnode.disk.purge_record import write_purge_record
from tests.support import released
from tests.support.processes import running_cluster


@pytest.mark.integration
async def test_release_ignores_the_record_and_the_next_upgrade_resumes_it(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 1, environment=released.environment("0.5.0")) as cluster:
        (node,) = cluster.nodes
        await cluster.write(node, "a", "1")
        node.kill()
        write_purge_record(OsFileSystem(), str(node.data), b"a")
        node.start()
        await cluster.write(node, "a", "2")
        node.kill()
        node.environment = {}
        node.start()
        await cluster.until(lambda: node.events("purge_compacted"), "the purge is complete")
        assert await cluster.get(node, "a") == "2"
