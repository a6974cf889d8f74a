"""The data volume of a node, as the agent or the simulator provides it."""

from collections.abc import Callable
from typing import Any, NamedTuple

from kvnode.server.replication.disk.files import FileSystem
from kvnode.server.replication.ports import Worker
from kvnode.server.replication.space.policy import SpacePolicy
from kvnode.server.replication.space.thresholds import Thresholds

Trace = Callable[[str, dict[str, Any]], None]
"""Logs an event and its fields."""


class Volume(NamedTuple):
    """The data directory, its free space, and the threads that measure and free that space."""

    files: FileSystem
    path: str
    thresholds: Thresholds
    free_bytes: Callable[[], int]
    """It may block and raise a ``KvnodeError``, so the event loop never calls it."""
    poller: Worker
    """Runs the periodic calls of ``free_bytes``, because a network volume may respond slowly."""
    sweeper: Worker
    """Runs compactions and deletions. They can take seconds, so nothing else uses this worker."""

    @property
    def policy(self) -> SpacePolicy:
        """The decisions that follow from ``thresholds``."""
        return SpacePolicy(self.thresholds)
