"""Test nodes are forked from a process that has already imported kvnode."""

import subprocess
from pathlib import Path

import pytest

from tests.support import launcher
from tests.support.processes import Agent, running_cluster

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


@pytest.mark.parametrize("python", [None, ()], ids=["default", "new-interpreter"])
def test_other_systems_start_a_plain_subprocess(
    python: tuple[str, ...] | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launcher, "IS_LINUX", False)
    monkeypatch.setattr(launcher, "_LIBC", object())  # has no prctl
    flags = (
        "--bind=127.0.0.1",
        "--http-port=0",
        "--peer-port=0",
        "--dns-port=-1",
        "--bootstrap-expect=1",
    )
    with Agent(*flags, "--data-dir=data", cwd=tmp_path, python=python) as node:
        assert isinstance(node.process, subprocess.Popen)
        node.ready()
        assert (tmp_path / "data").is_dir()
        assert node.stop() == 0
