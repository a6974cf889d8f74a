"""A node with an unusable volume logs the cause and the fix in one line, and exits with 1."""

import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.support.chaos.machines import tool
from tests.support.ports import free_ports
from tests.support.processes import Node
from tests.support.waiting import HANG_S, block_until

USER = 10001
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(tool, ("setpriv", "unshare", "mount"))),
        reason="other users and mounts need root, setpriv, unshare and mount",
    ),
]
NOBODY = [f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]


def node(folder: Path, *, name: str = "kvnode-0", wrapper: Sequence[str] = ()) -> Node:
    http, peer = free_ports(2)
    return Node(name, folder, http, peer, ["--bootstrap"], wrapper=list(wrapper))


def as_nobody() -> list[str]:
    return [str(tool("setpriv")), *NOBODY]


def startup_error(started: Node) -> dict[str, Any]:
    """Start a node that must fail, and return its last log event."""
    started.start()
    assert started.process is not None
    try:
        assert started.process.wait(HANG_S) == 1
    except subprocess.TimeoutExpired:
        started.kill()
        raise AssertionError(f"the node started\n{started.log.read_text()[-2000:]}") from None
    event = started.events()[-1]
    assert event["event"] == "node_cannot_start"
    assert event["advice"]
    return event


@pytest.fixture(scope="module")
def used(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide the data directory of a node that has run."""
    new_node = node(tmp_path_factory.mktemp("used"))
    new_node.start()
    try:
        block_until(lambda: new_node.events("became_leader"), new_node.tail)
        assert new_node.stop() == 0
    finally:
        if new_node.is_running:
            new_node.kill()
    return new_node.data


def make_reachable(path: Path) -> None:
    """Let all users traverse the parent directories of ``path``."""
    for parent in path.parents:
        if parent.stat().st_mode & 0o005 != 0o005 and str(parent).startswith("/tmp/"):
            parent.chmod(parent.stat().st_mode | 0o005)


def test_directory_of_another_user_is_reported(tmp_path: Path) -> None:
    """This happens with a root-only export or without ``fsGroup``."""
    new_node = node(tmp_path, wrapper=as_nobody())
    new_node.data.mkdir(mode=0o755)
    make_reachable(new_node.data)
    event = startup_error(new_node)
    assert f"this process (user {USER}" in event["error"]
    assert f"give user {USER} and group {USER} read and write" in event["advice"]
    assert "fsGroup" in event["advice"]


def test_files_of_another_user_are_reported(tmp_path: Path, used: Path) -> None:
    """This happens after the node has run as root."""
    new_node = node(tmp_path, wrapper=as_nobody())
    shutil.copytree(used, new_node.data)
    os.chown(new_node.data, USER, USER)
    make_reachable(new_node.data)
    event = startup_error(new_node)
    assert "Permission denied" in event["error"]
    assert "chown -R" in event["advice"]


@pytest.mark.gate
def test_read_only_volume_is_reported(tmp_path: Path, used: Path) -> None:
    new_node = node(tmp_path)
    shutil.copytree(used, new_node.data)
    mount = (
        f"mount --bind {new_node.data} {new_node.data} && mount -o remount,ro,bind {new_node.data}"
    )
    new_node.wrapper = [str(tool("unshare")), "--mount", "sh", "-c", f'{mount} && exec "$@"', "sh"]
    assert "mount it writable" in startup_error(new_node)["advice"]


def test_volume_of_another_node_is_reported(tmp_path: Path, used: Path) -> None:
    new_node = node(tmp_path, name="kvnode-1")
    shutil.copytree(used, new_node.data)
    event = startup_error(new_node)
    assert "belongs to the node named 'kvnode-0'" in event["error"]
    assert "--node-name" in event["advice"]
    kept = json.loads((new_node.data / "identity.json").read_text())
    assert kept == json.loads((used / "identity.json").read_text())


@pytest.mark.gate
@pytest.mark.parametrize("name", ["identity.json", "raft/hard_state"])
def test_corrupt_volume_is_reported(tmp_path: Path, used: Path, name: str) -> None:
    """A corrupt volume must never be mistaken for an empty one."""
    new_node = node(tmp_path)
    shutil.copytree(used, new_node.data)
    (new_node.data / name).write_bytes(b"\x00" * 9000)
    event = startup_error(new_node)
    assert name in event["error"]
    assert "--heal-corruption" in event["advice"]


@pytest.mark.gate
def test_full_volume_is_reported(tmp_path: Path) -> None:
    new_node = node(tmp_path)
    new_node.data.mkdir()
    mount = f"mount -t tmpfs -o size=64k none {new_node.data}"
    new_node.wrapper = [str(tool("unshare")), "--mount", "sh", "-c", f'{mount} && exec "$@"', "sh"]
    event = startup_error(new_node)
    assert "KiB free" in event["error"]
    assert "or grow it" in event["advice"]
