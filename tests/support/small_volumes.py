"""Mounts a small volume, fills it and frees it again."""

from __future__ import annotations

import errno
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.processes import Cluster, Node

MIB = 64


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


@contextmanager
def kept_full(node: Node) -> Iterator[None]:
    """Leave no free byte for the duration of the block, even if the node deletes files.

    A node that lacks space deletes what it can. An open file keeps its space after it is deleted.
    """
    with ExitStack() as files:
        while True:
            for path in node.data.rglob("*"):
                with suppress(FileNotFoundError, IsADirectoryError):
                    files.enter_context(path.open("rb"))
            if not free_bytes(node):
                break
            fill(node)
        yield
    relieve(node)


async def text_of(cluster: Cluster, node: Node, path: str) -> str:
    async with cluster.session.get(f"{node.url}{path}") as response:
        return await response.text()
