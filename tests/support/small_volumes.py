"""Mounts a small volume, fills it and frees it again."""

import errno
import os
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

import pytest

from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.disk.identity import read_identity
from kvnode.server.replication.ports import NEVER_CAUGHT_UP
from tests.support.processes import Cluster, Node

MIB = 64
_LAST_BYTES = 128 << 10


@contextmanager
def volume(path: Path, size_mib: int = MIB) -> Iterator[None]:
    """Mount a small in-memory file system for the duration of the block."""
    path.mkdir(parents=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "tmpfs", str(path)]
    done = subprocess.run(command, capture_output=True, check=False, text=True)
    if done.returncode:
        pytest.skip(f"no volumes can be mounted here: {done.stderr.strip()}")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)


def free_bytes(node: Node) -> int:
    found = os.statvfs(node.data)
    return found.f_bavail * found.f_frsize


def fill(node: Node, leave: int = 0) -> None:
    """Fill the volume in one step, as another process would."""
    with (node.data / "ballast").open("ab") as file:
        while (size := free_bytes(node) - leave) > 0:
            try:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
            except OSError as error:
                if error.errno == errno.ENOSPC:  # the node has just taken some of that space
                    continue
                raise
            return


def relieve(node: Node) -> None:
    (node.data / "ballast").unlink()


def _is_identity_complete(cluster: Cluster, node: Node) -> bool:
    """Whether a new node has finished rewriting its identity file, which it can do after it is ready."""
    record = read_identity(OsFileSystem(), str(node.data)).record
    return (
        record.level == LEVEL
        and record.first_catch_up_index != NEVER_CAUGHT_UP
        and len(record.peers) == len(cluster.others(node))
    )


@asynccontextmanager
async def full_and_noticed(cluster: Cluster, node: Node) -> AsyncIterator[dict[str, bytes]]:
    """Leave little space until the node stops writing, and then none. Yield the key that this adds.

    Without space, a flush or an update of the identity would fail and restart the node. The key makes the
    write buffer larger than the free space, so the node skips its flush.
    """
    await cluster.until(lambda: _is_identity_complete(cluster, node), "the identity is complete")
    value = "x" * (_LAST_BYTES * 3 // 2)
    await cluster.write(node, "buffered", value)
    assert await cluster.get(node, "buffered") == value  # the node has now applied it

    async def has_noticed() -> bool:
        if not node.events("volume_full"):  # only then has the log stopped growing
            return False
        facts = await cluster.status(node)
        return facts is not None and facts["applied_index"] == facts["last_log_index"]

    with ExitStack() as files:
        node.signal(signal.SIGSTOP)  # the node must not measure a partly filled volume
        _hold_files(node, files)
        fill(node, leave=_LAST_BYTES)
        node.signal(signal.SIGCONT)
        await cluster.until(has_noticed, "the node stops accepting entries and has applied its log")
        with kept_full(node):
            yield {"buffered": value.encode()}


def _hold_files(node: Node, files: ExitStack) -> None:
    """Open the node's files, so that their space stays in use if a compaction deletes them."""
    for path in node.data.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            files.enter_context(path.open("rb"))


@contextmanager
def kept_full(node: Node) -> Iterator[None]:
    """Leave no free byte for the duration of the block, and then delete all ballast."""
    with ExitStack() as files:
        while True:  # the node may create files until the volume is full
            _hold_files(node, files)
            if not free_bytes(node):
                break
            fill(node)
        yield
    relieve(node)


async def text_of(cluster: Cluster, node: Node, path: str) -> str:
    async with cluster.session.get(f"{node.url}{path}") as response:
        return await response.text()
