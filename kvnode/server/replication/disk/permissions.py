"""Keeps other local users out of a node's data.

The data directory itself may be a mount point or hold the operator's files, so its mode is not changed. The
node's files in it are created with mode 0600 and its subdirectories with 0700. RocksDB chooses the modes of
its own files, so only their directory protects them.
"""

import os
import stat

from kvnode.server.replication.disk.identity import DATA_NAMES
from kvnode.server.replication.disk.quarantine import QUARANTINE_PREFIX

_NAMES = (
    *DATA_NAMES,
    "spool",
    "acl-tokens.json",
    "configured-services.json",
    "registrations",
    "registrations-appended",
    "pending-purges",
)


def restrict_access(directory: str) -> list[str]:
    """Restrict the data that an older version or a copy left open. Return a warning for each failure."""
    # Kubernetes grants fsGroup access to a volume, and marks its directories with the set-group-ID bit.
    # The next pod may run as another user of that group.
    is_shared = os.stat(directory).st_mode & stat.S_ISGID
    warnings = []
    for name in sorted(os.listdir(directory)):
        if name not in _NAMES and not name.startswith(QUARANTINE_PREFIX):
            continue
        path = f"{directory}/{name}"
        try:
            mode = stat.S_IMODE(os.stat(path).st_mode)
            excess = 0o007 if is_shared and mode & stat.S_IWGRP else 0o077
            if mode & excess:
                os.chmod(path, mode & ~excess)
        except OSError as error:
            warnings.append(
                f"{path} may be readable by other users, and its mode cannot be changed "
                f"({error.strerror}). Restrict it with chmod"
            )
    return warnings
