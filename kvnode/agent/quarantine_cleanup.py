"""Removes data that were set aside because the cluster had removed this node (RC-51).

Each time that a removed node comes back, its old data move to a directory of their own. Nobody needs them
once the new incarnation has everything that the leader has; they are kept for ``old_data_keep_s`` longer, for
people. Damaged data (decision 0008) stay until somebody removes them: they are the trace of a failing disk.

One directory always stays, if only empty: it says that this volume belonged to a cluster, and that its node
must not found another one.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable
from pathlib import Path

import structlog

from kvnode.disk.quarantine import SET_ASIDE_PREFIX, TARGET_NAME

_LOG = structlog.get_logger("kvnode.agent")

INTERVAL_S = 600.0


class OldData:
    """Looks at a data directory from time to time."""

    def __init__(self, path: str, keep_s: float, is_complete: Callable[[], bool]) -> None:
        """Remove nothing yet.

        Args:
            path: The data directory.
            keep_s: How long the newest of the old data are kept; those before them go at once.
            is_complete: Whether this node is a member and has caught up.
        """
        self._path = Path(path)
        self._keep_s = keep_s
        self._is_complete = is_complete

    async def run(self) -> None:
        """Look every ``INTERVAL_S`` until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            if self._is_complete():
                try:
                    removed = await asyncio.to_thread(self.remove, time.time())
                except OSError as error:
                    _LOG.warning("old_data_not_removed", error=str(error))
                else:
                    if removed:
                        _LOG.info("old_data_removed", paths=removed)

    def remove(self, now: float) -> list[str]:
        """Remove what is not to be kept, and return its paths. Blocks.

        Raises:
            OSError: The volume refuses.
        """
        found = [
            entry
            for entry in self._path.glob(f"{SET_ASIDE_PREFIX}*")
            if entry.is_dir() and entry.name != TARGET_NAME
        ]
        # A directory's time is that of the last file moved into it.
        found.sort(key=lambda entry: entry.stat().st_mtime_ns)
        removed = []
        for entry in found[:-1]:
            shutil.rmtree(entry)
            removed.append(str(entry))
        for newest in found[-1:]:
            content = list(newest.iterdir())
            if content and now - newest.stat().st_mtime >= self._keep_s:
                for part in content:
                    shutil.rmtree(part) if part.is_dir() else part.unlink()
                removed.append(str(newest))
        return removed
