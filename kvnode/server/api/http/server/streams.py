"""Sends chunked responses from the asynchronous generator that a route returns.

The next chunk is requested only after the client has read the previous ones, so a stream of any length
holds one chunk plus the socket buffers. The generator is always closed when the stream ends, so it can
release its resources in ``finally``.

- If the client disconnects, the generator gets ``CancelledError``.
- If the client does not read for ``write_timeout_s``, or the generator raises, the connection is aborted,
  so that the truncated response does not look complete.
- On shutdown, an endless stream ends normally, with its final chunk.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager

import structlog
from aiohttp import web

from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.bodies import Stream
from kvnode.server.api.http.context import HttpSettings

_LOG = structlog.get_logger("kvnode.http")


class Streams:
    """Sends streams, and ends the endless ones on shutdown."""

    def __init__(self, settings: HttpSettings, admission_control: AdmissionControl) -> None:
        self._settings = settings
        self._admission_control = admission_control
        self._closing = False
        self._endless: set[asyncio.Timeout] = set()

    def close(self) -> None:
        """End the endless streams. Each still sends its final chunk."""
        self._closing = True
        now = asyncio.get_running_loop().time()
        for scope in self._endless:
            scope.reschedule(now)

    async def send(
        self,
        request: web.BaseRequest,
        reply: web.StreamResponse,
        stream: Stream,
        cut: Callable[[], None],
        route: str,
        count: Callable[[int], None],
    ) -> None:
        """Send the headers and all chunks. Only ``CancelledError`` is raised.

        Args:
            request: The request to respond to.
            reply: The aiohttp response, not yet prepared.
            stream: The source of the chunks, which is always closed afterwards.
            cut: Aborts the connection.
            route: The route's path, for the log.
            count: Receives the size of each chunk.
        """
        try:
            await reply.prepare(request)
            if request.method != "HEAD":
                async with self._until_closed(endless=stream.endless):
                    async for chunk in stream.chunks:
                        if chunk:
                            count(len(chunk))
                            await self._write(request, reply, chunk, cut)
            async with asyncio.timeout(self._settings.write_timeout_s):
                await reply.write_eof()
        except ConnectionError:
            pass  # the client disconnected between two chunks
        except TimeoutError:
            cut()
        except Exception as error:  # noqa: BLE001  # the status was sent, so we can only abort
            _LOG.error("http_stream_failed", path=route, exc_info=error)
            cut()
        finally:
            await stream.chunks.aclose()

    @asynccontextmanager
    async def _until_closed(self, *, endless: bool) -> AsyncGenerator[None]:
        """End an endless stream when the server closes."""
        if not endless:
            yield
            return
        scope = asyncio.timeout(0 if self._closing else None)
        self._admission_control.begin_stream()
        try:
            async with scope:
                self._endless.add(scope)
                yield
        except TimeoutError:
            if not scope.expired():
                raise
        finally:
            self._endless.discard(scope)
            self._admission_control.end_stream()

    async def _write(
        self,
        request: web.BaseRequest,
        reply: web.StreamResponse,
        chunk: bytes,
        cut: Callable[[], None],
    ) -> None:
        admission = self._admission_control
        admission.response_bytes += len(chunk)
        admission.mark_slow(reply, asyncio.get_running_loop().time(), cut)
        try:
            async with asyncio.timeout(self._settings.write_timeout_s):
                await reply.write(chunk)
                await request.writer.drain()
        finally:
            admission.clear_slow(reply)
            admission.response_bytes -= len(chunk)
