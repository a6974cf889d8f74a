"""Deletes data that was quarantined because the cluster had removed this node (RC-51).

Each time a removed node returns, its old data moves to a new ``set-aside-*`` directory. That data is
not needed once the node has caught up, but the newest copy is kept for ``old_data_keep_s`` so that an
operator can inspect it, unless the same cluster's current data needs the space.
Corrupt data (decision 0008) is never deleted automatically, because it is
evidence of a failing disk.

One directory always remains, even if empty. It shows that the volume belonged to a cluster, so the node
must not bootstrap another one.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import structlog

from kvnode.disk.files import OsFileSystem
from kvnode.disk.identity import read_identity
from kvnode.disk.quarantine import QUARANTINE_PREFIX, TARGET_NAME
from kvnode.errors import KvnodeError

_LOG = structlog.get_logger("kvnode.agent")

INTERVAL_S = 600.0
CATCH_UP_POLL_S = 5.0
_CLOCK_MARGIN_S = 30.0
"""The other members' clocks confirm a time only after a delay."""


class QuarantineCleaner:
    """Periodically deletes old quarantine directories."""

    def __init__(
        self,
        path: str,
        keep_s: float,
        is_complete: Callable[[], bool],
        has_passed: Callable[[float, float], bool],
        lacks_space_for: Callable[[], str] = str,
    ) -> None:
        """Create the cleanup task.

        Args:
            path: The data directory.
            keep_s: How long the newest quarantined data is kept. Older copies are deleted immediately.
            is_complete: Returns whether this node is a member and has caught up.
            has_passed: ``WallClock.has_passed``, which must confirm the local time.
            lacks_space_for: Returns the cluster ID if the leader's snapshot does not fit; otherwise "".
        """
        self._path = Path(path)
        self._keep_s = keep_s
        self._is_complete = is_complete
        self._has_passed = has_passed
        self._lacks_space_for = lacks_space_for

    async def run(self) -> None:
        """Clean up as soon as the node has caught up, and then every ``INTERVAL_S`` until cancelled.

        Waiting for the interval first would let repeated scaling fill the volume with copies.
        """
        while True:
            if self._is_complete():
                await self._run_removal(partial(self.remove, self._confirmed_time()))
                await asyncio.sleep(INTERVAL_S)
                continue
            if cluster_id := self._lacks_space_for():
                await self._run_removal(partial(self.remove_copies_of, cluster_id))
            await asyncio.sleep(CATCH_UP_POLL_S)

    def _confirmed_time(self) -> float:
        """Return the Unix time, or 0 if the local clock may be ahead (RC-83)."""
        now = time.time() - _CLOCK_MARGIN_S
        return now if self._has_passed(now, self._keep_s) else 0.0

    async def _run_removal(self, remove: Callable[[], list[str]]) -> None:
        try:
            removed = await asyncio.to_thread(remove)
        except (OSError, KvnodeError) as error:
            _LOG.warning("old_data_not_removed", error=str(error))
        else:
            if removed:
                _LOG.info("old_data_removed", paths=removed)

    def _directories(self) -> list[Path]:
        entries = self._path.glob(f"{QUARANTINE_PREFIX}*")
        return [entry for entry in entries if entry.is_dir() and entry.name != TARGET_NAME]

    def remove_copies_of(self, cluster_id: str) -> list[str]:
        """Delete the outdated copies of a cluster's data, and return their paths. This call blocks."""
        removed = []
        for entry in self._directories():
            identity = read_identity(OsFileSystem(), str(entry))
            if identity is not None and identity.record.cluster_id == cluster_id:
                _empty(entry)
                removed.append(str(entry))
        return removed

    def remove(self, now: float) -> list[str]:
        """Delete the data that is no longer kept, and return its paths. This call blocks.

        Raises:
            OSError: A file cannot be deleted.
        """
        found = self._directories()
        # A directory's modification time is the time at which the last file was moved into it.
        found.sort(key=lambda entry: entry.stat().st_mtime_ns)
        removed = []
        for entry in found[:-1]:
            shutil.rmtree(entry)
            removed.append(str(entry))
        for newest in found[-1:]:
            if any(newest.iterdir()) and max(0.0, now - newest.stat().st_mtime) >= self._keep_s:
                _empty(newest)
                removed.append(str(newest))
        return removed


def _empty(directory: Path) -> None:
    for part in sorted(directory.iterdir(), key=Path.is_file):  # the identity goes last
        shutil.rmtree(part) if part.is_dir() else part.unlink()
