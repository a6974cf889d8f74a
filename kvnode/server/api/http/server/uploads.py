"""Spools request bodies that are too large for memory to a temporary file.

The file is unnamed, so it disappears when the process dies. The agent puts it on the data volume
(``spool_dir``), because a pod's root file system is read-only. Free space is checked before every
write, so that an upload does not use the reserve that the log needs.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import IO

from aiohttp import web

from kvnode.common.net.api_error import ApiError
from kvnode.errors import DiskNearlyFull, Overloaded
from kvnode.server.api.http import errors
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.bodies import (
    NO_SPACE_ADVICE,
    Upload,
    close_spool,
    open_spool,
    reserve_space,
)
from kvnode.server.api.http.context import HttpSettings

PIECE_BYTES = 1 << 20
"""This many bytes are buffered in memory before each write."""


class Uploads:
    """Receives large request bodies, at most ``uploads_max`` at a time."""

    def __init__(self, settings: HttpSettings, admission_control: AdmissionControl) -> None:
        self._settings = settings
        self._admission_control = admission_control
        self._open = 0

    @asynccontextmanager
    async def receive(self, request: web.BaseRequest) -> AsyncGenerator[Upload]:
        """Receive the body into a file, which is closed at the end of the block.

        Raises:
            ApiError: The body is too large, malformed or too slow.
            Overloaded: Too many uploads are in progress.
            DiskNearlyFull: The body does not fit on the volume.
        """
        settings = self._settings
        length = request.content_length
        if length is not None and length > settings.upload_bytes_max:
            raise errors.too_large(length, settings.upload_bytes_max, "upload_bytes_max")
        if self._open >= settings.uploads_max:
            raise Overloaded(f"{settings.uploads_max} uploads are in progress")
        await send_continue(request)
        self._open += 1
        try:
            file = await _spooled(open_spool, settings.spool_dir)
            try:
                await _spooled(reserve_space, settings, length or 0, "upload")
                yield Upload(file, await self._fill(request, file))
            finally:
                await close_spool(file)
        finally:
            self._open -= 1

    async def _fill(self, request: web.BaseRequest, file: IO[bytes]) -> int:
        """Copy the body into ``file``, and return its size in bytes."""
        limit = self._settings.upload_bytes_max
        admission = self._admission_control
        size = 0
        pieces: list[bytes] = []
        buffered = 0
        try:
            with translate_body_errors("changed"):
                while chunk := await self._next(request):
                    size += len(chunk)
                    buffered += len(chunk)
                    admission.body_bytes += len(chunk)
                    if size > limit:
                        raise errors.too_large(None, limit, "upload_bytes_max")
                    pieces.append(chunk)
                    if buffered >= PIECE_BYTES:
                        await _spooled(self._write, file, b"".join(pieces))
                        admission.body_bytes -= buffered
                        pieces, buffered = [], 0
                await _spooled(self._write, file, b"".join(pieces))
                file.seek(0)
        finally:
            admission.body_bytes -= buffered
        return size

    async def _next(self, request: web.BaseRequest) -> bytes:
        """Return the next bytes of the body. The timeout applies to each read, not to the whole body."""
        async with asyncio.timeout(self._settings.receive_timeout_s):
            return await request.content.readany()

    def _write(self, file: IO[bytes], piece: bytes) -> None:
        """Check the free space and append ``piece``. This blocks, so it runs in a thread."""
        reserve_space(self._settings, len(piece), "upload")
        file.write(piece)


async def _spooled[**P, T](work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run a file operation in a thread.

    Raises:
        DiskNearlyFull: Space is missing, or the operation raised any ``OSError``.
    """
    try:
        return await asyncio.to_thread(work, *args, **kwargs)
    except DiskNearlyFull as error:
        raise DiskNearlyFull(f"{error}. {NO_SPACE_ADVICE}") from error
    except OSError as error:
        raise DiskNearlyFull(f"cannot spool the upload: {error}") from error


@contextmanager
def translate_body_errors(what: str) -> Iterator[None]:
    """Turn a stalled or malformed body into an error response that ends with "nothing was ``what``"."""
    try:
        yield
    except TimeoutError as error:
        message = f"the request's body did not arrive in time; nothing was {what}"
        raise ApiError(408, message) from error
    except web.RequestPayloadError as error:
        raise ApiError(400, f"the request's body is malformed; nothing was {what}") from error


async def send_continue(request: web.BaseRequest) -> None:
    """Send ``100 Continue`` if the client waits for it before sending the body."""
    if request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0  # as aiohttp's own handler does
