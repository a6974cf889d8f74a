"""Bodies that are not held in memory as a whole: chunked responses, and uploads spooled to a file."""

import asyncio
import os
import tempfile
from collections.abc import AsyncGenerator
from typing import IO, NamedTuple

from kvnode.errors import DiskNearlyFull
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.replication.space.policy import may_spool

EVENT_STREAM_HEAD = (
    b"Content-Type: text/event-stream; charset=utf-8\r\n"
    b"Cache-Control: no-cache\r\nX-Accel-Buffering: no\r\n"
)
"""The headers for server-sent events. The last one disables response buffering in nginx."""
NO_SPACE_ADVICE = (
    "A restore keeps the current data until it is complete, so enlarge the volumes, "
    "delete keys first, or restore into a new cluster"
)
"""The advice that is appended to the error message of a restore that lacks disk space."""


class StreamAborted(TimeoutError):
    """Raised by the chunks of a stream to abort its connection, as a write timeout does."""


class Stream(NamedTuple):
    """A chunked response. The status is sent immediately, so validate the request before returning one."""

    status: int
    head: bytes
    """Encoded header lines, as in ``Response.head``."""
    chunks: AsyncGenerator[bytes]
    """Each chunk is at most 256 KiB, which limits the memory held for a client that does not read."""
    endless: bool = False
    """An endless stream ends only on disconnect or shutdown. It counts toward ``streams_max`` instead
    of ``requests_max``.
    """
    needs: tuple[Permission, ...] = ()
    """Permissions that the content of an endless stream requires in addition to those of its route."""


class Upload(NamedTuple):
    """A request body in a temporary file, which is positioned at its start and closed after the request."""

    file: IO[bytes]
    size: int
    """The size in bytes."""


def open_spool(directory: str) -> IO[bytes]:
    """Open an anonymous temporary file. This call blocks."""
    if directory:
        os.makedirs(directory, mode=0o700, exist_ok=True)
    return tempfile.TemporaryFile(dir=directory or None)


async def close_spool(file: IO[bytes]) -> None:
    """Close a spool file in a thread, because freeing a gigabyte takes the kernel half a second."""
    await asyncio.shield(asyncio.to_thread(file.close))


def reserve_space(settings: HttpSettings, size: int, what: str) -> None:
    """Check that ``size`` more bytes fit on the data volume without using its reserve (RC-70). Blocks.

    Raises:
        DiskNearlyFull: They do not fit; the message names ``what``.
    """
    if settings.spool_dir:
        volume = os.statvfs(settings.spool_dir)
        free = volume.f_bavail * volume.f_frsize
        if not may_spool(free, size, settings.spool_reserve_bytes):
            raise DiskNearlyFull(
                f"not enough free space for the {what}: it needs at least {-(-size >> 20)} MiB, "
                f"{free >> 20} MiB are free, and {settings.spool_reserve_bytes >> 20} MiB must stay free"
            )
