"""Decides when the engine merges its small files, each of which holds a file descriptor."""

import math
from collections.abc import Callable
from typing import Final

from kvnode.common.scheduling.steps import Job
from kvnode.errors import KvnodeError
from kvnode.server.replication.ports import Scheduler
from kvnode.server.replication.space.volume import Trace, Volume

INTERVAL_S: Final = 60.0


class FileMerger:
    """Runs at most one merge per interval, with space that nothing else needs."""

    def __init__(
        self, volume: Volume, scheduler: Scheduler, trace: Trace, plan: Callable[[int], Job | None]
    ) -> None:
        """``plan`` is ``Engine.plan_file_merge``, and the volume's ``sweeper`` runs its jobs."""
        self._volume = volume
        self._scheduler = scheduler
        self._trace = trace
        self._plan = plan
        self._not_before = scheduler.time() + INTERVAL_S

    def poll(self, free: int) -> None:
        """Start a merge if one is due. Call this after a measurement of the free space."""
        now = self._scheduler.time()
        usable = free - self._volume.thresholds.give_way
        if now < self._not_before or usable <= 0:
            return
        self._not_before = now + INTERVAL_S
        if job := self._plan(usable):
            self._not_before = math.inf
            self._volume.sweeper.submit(job, self._merged)

    def _merged(self, _result: None, error: KvnodeError | None) -> None:
        if error is not None:  # if the disk has failed, the next sync stops the node
            self._trace("space_not_reclaimed", {"error": str(error)})
        self._not_before = self._scheduler.time() + INTERVAL_S
