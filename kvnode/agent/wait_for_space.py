"""Starting over after a write failed because the volume was full.

The monitor of free space (``disk_space``) stops writing before. Where a volume fills faster than it looks, a
write fails, and the process must end (RC-8). The one that takes its place waits until there is space, answers
health probes meanwhile, and then reads back what is on disk.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress

import structlog

from kvnode.agent.disk_space import INTERVAL_S, full_bytes, reserve_bytes
from kvnode.errors import DiskFailed, MustStop

_LOG = structlog.get_logger("kvnode.agent")

_WAITS = "_KVNODE_WAITS_FOR_ROOM"
"""Environment variable for the process that takes this one's place."""


def begin_waiting(error: MustStop, data_dir: str) -> bool:
    """Return whether the disk failed for want of space; if so, the next process will wait.

    The volume says it: RocksDB does not give the reason for each of its errors.
    """
    if not isinstance(error, DiskFailed):
        return False
    try:
        free, reserve = _look(data_dir)
    except OSError:
        return False
    if free >= full_bytes(reserve):
        return False
    os.environ[_WAITS] = "1"
    return True


async def wait_for_room(data_dir: str, report: Callable[[str], None], stop: asyncio.Event) -> None:
    """Return when there is space or ``stop`` is set, and at once if the process before did not lack any.

    Args:
        data_dir: The data directory.
        report: Told what the node waits for.
        stop: Set when the node has to stop.

    Raises:
        OSError: The volume does not answer.
    """
    if not os.environ.pop(_WAITS, ""):
        return
    free, reserve = _look(data_dir)
    # When it opens, RocksDB writes its buffers out, and may compact.
    needed = reserve // 2
    _LOG.warning("waiting_for_room", free_bytes=free, needed_bytes=needed)
    while free < needed and not stop.is_set():
        report(f"the volume is full: {free >> 10} KiB are free, and {needed >> 10} KiB are needed")
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), INTERVAL_S)
        free, _ = _look(data_dir)


def _look(path: str) -> tuple[int, int]:
    """Return how many bytes are free on a volume, and how many should be."""
    volume = os.statvfs(path)
    return volume.f_bavail * volume.f_frsize, reserve_bytes(volume.f_blocks * volume.f_frsize)
