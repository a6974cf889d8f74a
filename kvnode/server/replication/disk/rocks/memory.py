"""Determines how much memory is available for optional caches."""

import os
import resource
from contextlib import suppress
from pathlib import Path
from typing import Final

_MIB: Final = 1024 * 1024
NEEDED_BYTES: Final = 512 * _MIB
"""The memory that a node usually needs at most for everything else; see ``docs/reference/limits.md``."""


def spare_bytes(wanted: int, root: Path = Path("/")) -> int:
    """Return how many of the ``wanted`` bytes are available. This is 0 on a small machine or container."""
    return max(0, min(limit_bytes(root) - NEEDED_BYTES, wanted))


def private_bytes() -> int:
    """Return the resident memory that the kernel cannot evict, or 0 if it is unknown."""
    try:
        _, resident, shared, *_ = Path("/proc/self/statm").read_bytes().split()
    except OSError:
        return 0
    return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")


def limit_bytes(root: Path = Path("/")) -> int:
    """Return the lowest of the physical memory, ``ulimit -m`` and the limits of this process's cgroups."""
    limit = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    if (advised := resource.getrlimit(resource.RLIMIT_RSS)[0]) != resource.RLIM_INFINITY:
        limit = min(limit, advised)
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
