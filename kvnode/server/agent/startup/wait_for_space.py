"""Restarts the node after a write failed on a full volume.

``space`` normally stops writes earlier. If one fails anyway, the process must exit (RC-8). The
process that replaces it waits for free space, serves health probes meanwhile, and then recovers from the
disk.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress

import structlog

from kvnode.errors import DiskFailed, MustStop
from kvnode.server.replication.space.monitor import INTERVAL_S
from kvnode.server.replication.space.policy import SpacePolicy
from kvnode.server.replication.space.thresholds import Thresholds

_LOG = structlog.get_logger("kvnode.agent")

_WAIT_VARIABLE = "_KVNODE_WAITS_FOR_ROOM"
"""The environment variable that tells the next process to wait."""
PATIENCE_S = 30.0
"""After this long, the node starts with less space. If its own data fills the volume, no more may become free
until it runs and replaces that data.
"""


def begin_waiting(error: MustStop, data_dir: str) -> bool:
    """Return whether the disk failed because it is full. If so, tell the next process to wait.

    This checks the volume itself, because RocksDB does not give the cause of every error.
    """
    if not isinstance(error, DiskFailed):
        return False
    try:
        free, thresholds = _measure(data_dir)
    except OSError:
        return False
    if not SpacePolicy(thresholds).is_full(free):
        return False
    os.environ[_WAIT_VARIABLE] = "1"
    return True


async def wait_for_free_space(
    data_dir: str, report: Callable[[str], None], stop: asyncio.Event
) -> None:
    """Wait for free space or for ``stop``. Return immediately unless the previous process ran out of
    space.

    Args:
        data_dir: The data directory.
        report: Receives progress messages.
        stop: Set when the node should stop.

    Raises:
        OSError: The volume's free space cannot be read.
    """
    if not os.environ.pop(_WAIT_VARIABLE, ""):
        return
    free, thresholds = _measure(data_dir)
    policy = SpacePolicy(thresholds)
    demand = policy.restart_demand(free, is_overdue=False)
    _LOG.warning("waiting_for_room", free_bytes=free, needed_bytes=demand.needed)
    deadline = asyncio.get_running_loop().time() + PATIENCE_S
    while not demand.fits and not stop.is_set():
        report(
            f"the volume is full: {free >> 10} KiB are free, and {demand.needed >> 10} KiB are needed"
        )
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), INTERVAL_S)
        free, _ = _measure(data_dir)
        is_overdue = asyncio.get_running_loop().time() >= deadline
        demand = policy.restart_demand(free, is_overdue=is_overdue)


def _measure(path: str) -> tuple[int, Thresholds]:
    """Return a volume's free bytes and its thresholds."""
    volume = os.statvfs(path)
    return volume.f_bavail * volume.f_frsize, Thresholds.of_volume(
        volume.f_blocks * volume.f_frsize
    )
