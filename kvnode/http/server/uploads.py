"""Request bodies that are too large for memory: spooled to a temporary file, chunk by chunk.

The file has no name, so nothing is left of it when the process dies. It lies on the data volume when the
agent says so (``spool_dir``): a pod's root file system is read-only. There it must not use up the last
space, which the log needs: free space is looked at before every piece.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import IO, ParamSpec, TypeVar

from aiohttp import web

from kvnode.errors import DiskNearlyFull, Overloaded
from kvnode.http import errors
from kvnode.http.admission import Gate
from kvnode.http.bodies import NO_SPACE_ADVICE, Upload, close_spool, leave_room, open_spool
from kvnode.http.context import HttpSettings
from kvnode.net.api_error import Refusal

P = ParamSpec("P")
T = TypeVar("T")

PIECE_BYTES = 1 << 20
"""Gathered in memory before it is written."""


class Uploads:
    """Receives such bodies, a few at a time."""

    def __init__(self, settings: HttpSettings, gate: Gate) -> None:
        self._settings = settings
        self._gate = gate
        self._open = 0

    @asynccontextmanager
    async def receive(self, request: web.BaseRequest) -> AsyncGenerator[Upload, None]:
        """Receive the body into a file, which is closed at the end of the block.

        Raises:
            Refusal, Overloaded, DiskNearlyFull: It was not received.
        """
        settings = self._settings
        length = request.content_length
        if length is not None and length > settings.upload_bytes_max:
            raise errors.too_large(length, settings.upload_bytes_max, "upload_bytes_max")
        if self._open >= settings.uploads_max:
            raise Overloaded(f"{settings.uploads_max} uploads are in progress")
        await go_on(request)
        self._open += 1
        try:
            file = await _spooled(open_spool, settings.spool_dir)
            try:
                await _spooled(leave_room, settings, length or 0, "upload")
                yield Upload(file, await self._fill(request, file))
            finally:
                await close_spool(file)
        finally:
            self._open -= 1

    async def _fill(self, request: web.BaseRequest, file: IO[bytes]) -> int:
        """Return how many bytes there were."""
        limit = self._settings.upload_bytes_max
        gate = self._gate
        size = 0
        pieces: list[bytes] = []
        gathered = 0
        try:
            with receiving("changed"):
                while chunk := await self._next(request):
                    size += len(chunk)
                    gathered += len(chunk)
                    gate.body_bytes += len(chunk)
                    if size > limit:
                        raise errors.too_large(None, limit, "upload_bytes_max")
                    pieces.append(chunk)
                    if gathered >= PIECE_BYTES:
                        await _spooled(self._write, file, b"".join(pieces))
                        gate.body_bytes -= gathered
                        pieces, gathered = [], 0
                await _spooled(self._write, file, b"".join(pieces))
                file.seek(0)
        finally:
            gate.body_bytes -= gathered
        return size

    async def _next(self, request: web.BaseRequest) -> bytes:
        """Return some bytes; a body may be long, but must not stop coming."""
        async with asyncio.timeout(self._settings.receive_timeout_s):
            return await request.content.readany()

    def _write(self, file: IO[bytes], piece: bytes) -> None:
        """Append. Blocks, so it runs in a thread."""
        leave_room(self._settings, len(piece), "upload")
        file.write(piece)


async def _spooled(work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Work on the spool in a thread.

    Raises:
        DiskNearlyFull: It failed.
    """
    try:
        return await asyncio.to_thread(work, *args, **kwargs)
    except DiskNearlyFull as error:
        raise DiskNearlyFull(f"{error}. {NO_SPACE_ADVICE}") from error
    except OSError as error:
        raise DiskNearlyFull(f"cannot spool the upload: {error}") from error


@contextmanager
def receiving(what: str) -> Iterator[None]:
    """Refuse a request whose body stops coming, or is none; ``what`` was not done then."""
    try:
        yield
    except TimeoutError as error:
        message = f"the request's body did not arrive in time; nothing was {what}"
        raise Refusal(408, message) from error
    except web.RequestPayloadError as error:
        raise Refusal(400, f"the request's body is malformed; nothing was {what}") from error


async def go_on(request: web.BaseRequest) -> None:
    """Tell a client that asked first to go on and send the body."""
    if request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0  # as aiohttp's own handler does
