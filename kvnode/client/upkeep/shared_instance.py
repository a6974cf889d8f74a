"""Coordinates the processes of one host that register the same service instance, such as web workers.

Each holds a shared lock on a temporary file, so the last one to leave can tell that it must deregister, even
if others have crashed. The file describes the latest heartbeat, so that one process sends them at a time.
Otherwise workers that have failed over to different nodes would register the instance on each.

The file also holds the token that marks their registrations. It stays until the instance is deregistered, so
that the next process recognizes the registrations that were left behind.
"""

import hashlib
import json
import os
import sys
import tempfile
import uuid
from contextlib import suppress
from typing import Final, NamedTuple

from kvnode.client.concurrency import runtime

if sys.platform != "win32":
    import fcntl

_RECORD_BYTES: Final = 4096
_TOKEN_BYTES: Final = 32
"""The token follows the record in the file."""
_JOIN_S: Final = 10.0
"""How long to wait for a process that is deregistering the instance."""


class AcknowledgedHeartbeat(NamedTuple):
    """A heartbeat that the cluster has acknowledged."""

    sender: str
    sent_at: float
    """The time on the host's monotonic clock."""
    status: str
    nodes: list[str]
    """The nodes that hold a registration."""


class SharedInstance:
    """One process's share in an instance. If the file is unusable, the process acts as the only one."""

    def __init__(self) -> None:
        self._path = ""
        self._file: int | None = None
        self._token = b""

    async def join(self, identity: list[str]) -> None:
        """Join the processes of this user that pass the same identity."""
        if sys.platform == "win32":
            return
        digest = hashlib.sha256(json.dumps([os.geteuid(), *identity]).encode()).hexdigest()
        try:
            self._path = os.path.join(_directory(), f"kvnode-service-{digest[:32]}")
            async with runtime.timeout(_JOIN_S):
                await runtime.poll(self._try_to_join)
        except OSError as error:
            self.close()
            runtime.LOG.warning(
                "kvnode: cannot lock %s (%r), so any worker that exits may deregister the service; "
                "set TMPDIR to a writable directory", self._path, error,
            )  # fmt: skip

    def _try_to_join(self) -> bool:
        self.close()
        self._file = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        if os.fstat(self._file).st_uid != os.geteuid():
            raise PermissionError("the file belongs to another user")
        with suppress(BlockingIOError):
            fcntl.flock(self._file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return os.fstat(self._file).st_nlink > 0  # the last process may have just removed it
        return False

    def latest(self) -> AcknowledgedHeartbeat | None:
        """Return the latest heartbeat of any process."""
        if self._file is not None:
            with suppress(OSError, ValueError, TypeError):
                return AcknowledgedHeartbeat(*json.loads(os.pread(self._file, _RECORD_BYTES, 0)))
        return None

    def record(self, heartbeat: AcknowledgedHeartbeat) -> None:
        """Publish a heartbeat to the other processes."""
        if self._file is not None:
            with suppress(OSError):
                os.pwrite(self._file, json.dumps(heartbeat).encode().ljust(_RECORD_BYTES), 0)

    def token(self) -> bytes:
        """Return the token, which is empty until a process has called ``create_token``."""
        if not self._token and self._file is not None:
            with suppress(OSError):
                self._token = os.pread(self._file, _TOKEN_BYTES, _RECORD_BYTES)
        return self._token

    def create_token(self) -> None:
        """Choose a random token, unless there is one."""
        token = uuid.uuid4().hex.encode()
        if not self.token() and self._file is not None:
            # Appends are atomic, so concurrent processes all read the first one's token.
            with suppress(OSError):
                os.pwrite(self._file, b" ", _RECORD_BYTES - 1)
                flags = fcntl.fcntl(self._file, fcntl.F_GETFL)
                fcntl.fcntl(self._file, fcntl.F_SETFL, flags | os.O_APPEND)
                try:
                    os.write(self._file, token)
                finally:
                    fcntl.fcntl(self._file, fcntl.F_SETFL, flags)
        self._token = self.token() or token

    def leave(self) -> bool:
        """Return whether this was the last process. If so, no other can join until ``close``."""
        if self._file is not None:
            fcntl.flock(self._file, fcntl.LOCK_UN)
            try:
                fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True

    def close(self, *, remove: bool = False) -> None:
        """Close the file. The last process removes it once the instance is deregistered."""
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):
                if remove and os.fstat(file).st_nlink:
                    os.unlink(self._path)
                fcntl.flock(file, fcntl.LOCK_UN)  # a forked child may have a copy
            os.close(file)


def _directory() -> str:
    try:
        return tempfile.gettempdir()
    except FileNotFoundError:
        return "/dev/shm"  # writable even in a container with a read-only root
