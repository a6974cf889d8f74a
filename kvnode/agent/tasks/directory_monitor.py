"""Repairs a deleted write-ahead log, and reports a data directory that a start could not open."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from kvnode.agent.tasks.metrics import engine_of
from kvnode.conditions import Severity, declare
from kvnode.disk.restart_check import RestartCheck
from kvnode.disk.scrub import Extents
from kvnode.errors import KvnodeError
from kvnode.replica.futures import wait_for
from kvnode.replica.replica import Replica

INTERVAL_S: Final = 10.0

_RESTART_WOULD_FAIL: Final = declare(
    "restart_would_fail",
    Severity.PROBLEM,
    meaning="The node runs on files that it has open, but could not open them again.",
    remedy="Restart no node, and save a snapshot. Restore the directory's mount and permissions; if files "
    "are missing, rebuild the node.",
)


class DirectoryMonitor:
    """Examines the directory of one node at intervals."""

    def __init__(self, path: str, extents: Extents, replica: Replica) -> None:
        self._extents = extents
        self._replica = replica
        self._check = RestartCheck(path, self._live_files)
        self._obstacle = ""
        replica.conditions.watch(
            _RESTART_WOULD_FAIL,
            lambda: self._obstacle and f"a restart would fail: {self._obstacle}",
        )

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            # The worker also closes engines, so none is closed meanwhile.
            self._obstacle = await wait_for(
                partial(self._replica.node.worker.submit, self._examine)
            )

    def _examine(self) -> str:
        with suppress(KvnodeError):  # the next flush of the engine stops the node
            engine_of(self._replica).replace_lost_log()
        return self._check.obstacle()

    def _live_files(self) -> Iterator[Path]:
        yield from map(Path, self._extents())
        yield from engine_of(self._replica).live_files()
