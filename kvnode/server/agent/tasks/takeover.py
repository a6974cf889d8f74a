"""Stops this node if a newer process takes over its data directory.

A lock that was granted does not rule that out, because it may be local to this host.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from kvnode.errors import DirectoryInUse, DiskFailed, MustStop
from kvnode.server.replication.disk.data_dir import DataDir
from kvnode.server.replication.disk.lock import WATCH_S


async def watch_epoch(data_dir: DataDir, fatal: Callable[[MustStop], None]) -> None:
    """Check the directory's epoch every second, because a node that is not writing would not notice
    otherwise.
    """
    while True:
        await asyncio.sleep(WATCH_S)
        try:
            with suppress(DiskFailed):  # the next write reports it
                await asyncio.to_thread(data_dir.watch_epoch)
        except DirectoryInUse as error:
            fatal(error)
