"""Bodies that are not one piece in memory: answers in chunks, and requests in files."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import AsyncGenerator
from typing import IO, NamedTuple

from kvnode.errors import DiskNearlyFull
from kvnode.http.context import HttpSettings

EVENT_STREAM_HEAD = (
    b"Content-Type: text/event-stream\r\nCache-Control: no-cache\r\nX-Accel-Buffering: no\r\n"
)
"""Of server-sent events; the last line asks nginx not to hold them back."""


class Stream(NamedTuple):
    """An answer in chunks. What can be refused is refused before: its status is sent at once."""

    status: int
    head: bytes
    """As ``Response.head``."""
    chunks: AsyncGenerator[bytes, None]
    """Each at most 256 KiB, so that a client that does not read costs no more than that."""
    endless: bool = False
    """It ends when the client hangs up or the server closes. It takes no place among the requests in
    progress, but one of ``streams_max`` others."""


class Upload(NamedTuple):
    """A request's body in a file, which stands at its beginning and is closed after the request."""

    file: IO[bytes]
    size: int
    """Bytes."""


def open_spool(directory: str) -> IO[bytes]:
    """Open a temporary file without a name. Blocks."""
    if directory:
        os.makedirs(directory, exist_ok=True)
    return tempfile.TemporaryFile(dir=directory or None)


async def close_spool(file: IO[bytes]) -> None:
    """Close it in a thread: the system takes half a second to free a gigabyte."""
    await asyncio.shield(asyncio.to_thread(file.close))


def leave_room(settings: HttpSettings, size: int, what: str) -> None:
    """Check that ``size`` more bytes fit on the data volume without using its reserve (RC-70). Blocks.

    Raises:
        DiskNearlyFull: They do not fit; the message names ``what``.
    """
    if settings.spool_dir:
        volume = os.statvfs(settings.spool_dir)
        free = volume.f_bavail * volume.f_frsize
        if free - size < settings.spool_reserve_bytes:
            raise DiskNearlyFull(
                f"there is no room for the {what}: it needs at least {-(-size >> 20)} MiB, "
                f"{free >> 20} MiB are free, and {settings.spool_reserve_bytes >> 20} MiB must stay free"
            )
