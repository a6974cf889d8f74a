"""Test nodes are forked from a process that has already imported kvnode."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.processes import running_cluster

pytestmark = pytest.mark.integration


async def test_launched_node_imports_no_kvnode_module_again(tmp_path: Path) -> None:
    """A new import would slow down every test with real nodes, and no other test would notice."""
    shown = {"PYTHONPROFILEIMPORTTIME": "1"}
    async with running_cluster(tmp_path, 1, environment=shown) as cluster:
        await cluster.ready()
        lines = cluster.nodes[0].log.read_text().splitlines()
    read = [line.split("|")[-1].strip() for line in lines if line.startswith("import time:")]
    assert read, "Python lists what it reads"
    assert [name for name in read if name.split(".")[0] in {"kvnode", "aiohttp"}] == []
