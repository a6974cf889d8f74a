"""The disk space of a node, as restores and snapshots see it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple


class Volume(NamedTuple):
    """Measures the free space of the data volume."""

    free_bytes: Callable[[], int]
    """It may block, so only the worker thread calls it."""
    reserve: int
    """The number of bytes that must stay free (RC-70)."""


UNLIMITED: Final = Volume(lambda: 1 << 60, 1 << 30)
