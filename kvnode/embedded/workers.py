"""Lets the worker processes of an application share one node, through a file in its data directory.

The worker that locks the file runs the node, and writes its status into the file for the others. The locks
are POSIX record locks, which end with their process and which a fork does not inherit.
"""

import fcntl
import json
import os
from contextlib import suppress
from typing import Final

from kvnode.embedded.protocol import StatusReport

_OWNER_BYTE: Final = 0
_WORKERS_BYTE: Final = 1
"""Every worker holds a shared lock on this byte."""
_REPORT_BYTES: Final = 512


class WorkersFile:
    """One worker's access to the file."""

    def __init__(self, data_dir: str) -> None:
        """Join the workers of a data directory. Raises ``OSError`` if it is not writable."""
        os.makedirs(data_dir, 0o700, exist_ok=True)
        self._fd = os.open(os.path.join(data_dir, "workers"), os.O_RDWR | os.O_CREAT, 0o600)
        try:
            if self._try_lock(_WORKERS_BYTE):  # the port of an earlier run may no longer be free
                self.write(StatusReport())
            fcntl.lockf(self._fd, fcntl.LOCK_SH, 1, _WORKERS_BYTE)
        except OSError:
            self.close()
            raise

    def try_own(self) -> bool:
        """Try to become the worker that runs the node, until ``close``."""
        return self._try_lock(_OWNER_BYTE)

    def write(self, report: StatusReport) -> None:
        """Publish a report without its leadership, which only the owner has."""
        text = json.dumps(report._replace(is_leader=False)).ljust(_REPORT_BYTES)
        with suppress(OSError):  # a full volume must not stop the node
            os.pwrite(self._fd, text.encode(), 0)

    def read(self) -> StatusReport | None:
        """Return the latest report, or None if it is being written."""
        try:
            return StatusReport(*json.loads(os.pread(self._fd, _REPORT_BYTES, 0)))
        except ValueError, TypeError:
            return None

    def close(self) -> None:
        """Release both locks."""
        os.close(self._fd)

    def _try_lock(self, byte: int) -> bool:
        try:
            fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, byte)
        except BlockingIOError, PermissionError:
            return False
        return True
