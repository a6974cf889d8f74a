"""The disk space of a node, as restores and snapshots see it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from kvnode.space.thresholds import Thresholds


class Volume(NamedTuple):
    """Measures the free space of the data volume."""

    free_bytes: Callable[[], int]
    """It may block, so only the worker thread calls it."""
    thresholds: Thresholds


UNLIMITED: Final = Volume(lambda: 1 << 60, Thresholds(1 << 30))
