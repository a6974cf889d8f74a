"""``kvnode status`` fails if a start could not open a node's directory, and a lost log is replaced."""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import closing

import pytest

from kvnode.config import Config
from kvnode.disk.data_dir import DataDir
from kvnode.disk.restart_check import RestartCheck
from kvnode.disk.rocks import RocksEngine
from tests.support.chaos.machines import NamespaceMachine, lacks_machines
from tests.support.processes import running_cluster


@pytest.fixture
def opened(tmp_path):
    """A data directory in use, and its check."""
    path = tmp_path / "data"
    with closing(DataDir.open(str(path), "n")) as directory:
        journal, _ = directory.open_journal()
        (path / "state/1").mkdir(parents=True)
        (path / "state/CURRENT").write_text("1")
        with (
            closing(journal),
            closing(RocksEngine(path / "state/1", Config(), create=True)) as engine,
        ):
            engine.write([(b"a", b"1")])
            engine.compact(b"a", b"b")
            segments = [path / segment for segment in journal.extents()]
            yield path, RestartCheck(str(path), lambda: [*segments, *engine.live_files()])


@pytest.mark.parametrize(
    "pattern",
    ["identity.json", "raft/base", "raft/hard_state", "raft/*.seg", "state/CURRENT",
     "state/1/CURRENT", "state/1/MANIFEST-*", "state/1/*.sst"],
)  # fmt: skip
def test_missing_file_is_named_until_it_returns(opened, pattern):
    path, check = opened
    file = max(path.glob(pattern))
    file.rename(path / "aside")
    assert check.obstacle() == f"{file} is missing"
    (path / "aside").rename(file)
    assert check.obstacle() == ""


@pytest.mark.parametrize("pattern", ["RESERVE", "state/1/LOG", "state/1/OPTIONS-*"])
def test_file_that_a_start_does_not_need_may_be_missing(opened, pattern):
    path, check = opened
    max(path.glob(pattern)).unlink()
    assert check.obstacle() == ""


_ON_A_VOLUME = """
import os, subprocess, sys
from kvnode.disk.restart_check import RestartCheck

os.chdir(sys.argv[1])
subprocess.run("mkdir d && mount -t tmpfs -o nr_inodes=20 none d && cd d && mkdir raft state && "
    "touch LOCK identity.json raft/base raft/hard_state state/CURRENT && chown -R 1234 .",
    shell=True, check=True)
check = RestartCheck("d", list)
subprocess.run(sys.argv[2], shell=True, capture_output=True)
os.setuid(1234)
print(check.obstacle())
"""


@pytest.mark.integration
@pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-")
@pytest.mark.parametrize(
    ("fault", "obstacle"),
    [
        ("true", ""),
        ("chown -R root d/raft", "its user may not use d/raft"),
        ("mount -o remount,ro d", "the volume of d is read-only"),
        ("touch $(seq -f d/%g 20)", "the volume of d has no free inodes"),
        ("mount -t tmpfs none d", "d is no longer the directory that it has opened"),
    ],
)
def test_fault_of_the_volume_is_named(tmp_path, fault, obstacle):
    os.chmod(tmp_path, 0o755)
    with closing(NamespaceMachine(1, tmp_path)) as machine:
        found = machine.run(sys.executable, "-c", _ON_A_VOLUME, str(tmp_path), fault)
    assert found.strip() == obstacle


@pytest.mark.integration
async def test_cleanup_of_log_files_loses_nothing_and_a_lost_file_fails_the_status(tmp_path):
    flags = ["--log-entries-max=16", "--dns-port=-1"]
    async with running_cluster(tmp_path, 1, flags=flags) as cluster:
        await cluster.ready()
        (node,) = cluster.nodes
        for number in range(200):
            await cluster.write(node, f"k/{number}", "1")
        for log in node.data.glob("state/*/*.log"):
            log.unlink()
        (node.data / "state/CURRENT").rename(tmp_path / "aside")

        async def is_reported():
            command = [sys.executable, "-m", "kvnode", "status", f"--http-addr={node.url}"]
            process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
            text, _ = await process.communicate()
            return process.returncode == 1 and b"a restart would fail" in text

        await cluster.until(is_reported, "the status names the missing file")
        (tmp_path / "aside").rename(node.data / "state/CURRENT")
        node.kill()
        node.start()
        await cluster.ready()
        assert len(await cluster.dump(node, "k/")) == 200
