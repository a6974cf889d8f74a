"""Determines how much memory is available for optional caches."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

_MIB: Final = 1024 * 1024
NEEDED_BYTES: Final = 512 * _MIB
"""The memory that a node may need for everything else, at all limits; see ``docs/reference/limits.md``."""


def spare_bytes(wanted: int, root: Path = Path("/")) -> int:
    """Return how many of the ``wanted`` bytes are available. This is 0 on a small machine or container."""
    return max(0, min(_limit(root) - NEEDED_BYTES, wanted))


def _limit(root: Path) -> int:
    """Return the physical memory, or the lowest limit of this process's cgroups if that is less."""
    limit = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    with suppress(OSError):  # other operating systems have no cgroups
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, group = line.split(":", 2)
            if not controllers:
                mount, name = root / "sys/fs/cgroup", "memory.max"
            elif "memory" in controllers.split(","):
                mount, name = root / "sys/fs/cgroup/memory", "memory.limit_in_bytes"
            else:
                continue
            path = mount / group.lstrip("/")
            # A container may see its own cgroup as the root, while the path still has the host's name
            # for it.
            for directory in (path, *path.parents):
                # the limit is "max", or the cgroup is not visible
                with suppress(OSError, ValueError):
                    limit = min(limit, int((directory / name).read_text()))
                if directory == mount:
                    break
    return limit
