"""How much memory there is for what makes a node faster, and is not needed."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

_MIB: Final = 1024 * 1024
NEEDED_BYTES: Final = 512 * _MIB
"""What a node may need for everything else, with every bound reached: see ``docs/reference/limits.md``."""


def spare_bytes(wanted: int, root: Path = Path("/")) -> int:
    """Return how much of what is ``wanted`` may be taken; 0 on a small machine, or in a small container."""
    return max(0, min(_limit(root) - NEEDED_BYTES, wanted))


def _limit(root: Path) -> int:
    """Return what the machine has, or the lowest limit of the control groups that this process is in."""
    limit = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    with suppress(OSError):  # other systems have no such groups
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, group = line.split(":", 2)
            if not controllers:
                mount, name = root / "sys/fs/cgroup", "memory.max"
            elif "memory" in controllers.split(","):
                mount, name = root / "sys/fs/cgroup/memory", "memory.limit_in_bytes"
            else:
                continue
            path = mount / group.lstrip("/")
            # A container may see its own group as the uppermost, under a name from outside.
            for place in (path, *path.parents):
                with suppress(OSError, ValueError):  # "max", or there is no such group here
                    limit = min(limit, int((place / name).read_text()))
                if place == mount:
                    break
    return limit
