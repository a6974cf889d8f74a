"""Answers that are not one piece: a route hands over an asynchronous generator, its chunks are sent.

A chunk is asked for only when the client has taken those before it, so a stream holds one chunk and what
the sockets hold, however long it is. The generator is closed when the stream ends, however it ends:
it can keep what it needs in ``try … finally``.

- The client hangs up: the generator gets ``CancelledError`` where it waits.
- The client does not read for ``write_timeout_s``, or the generator raises: the connection is cut, so
  that nobody takes half an answer for a whole one.
- The server closes: an *endless* stream ends there, properly, as if it had come to its end.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager

import structlog
from aiohttp import web

from kvnode.http.admission import Gate
from kvnode.http.bodies import Stream
from kvnode.http.context import HttpSettings

_LOG = structlog.get_logger("kvnode.http")


class Streams:
    """Sends streams, and ends the endless ones when the server closes."""

    def __init__(self, settings: HttpSettings, gate: Gate) -> None:
        self._settings = settings
        self._gate = gate
        self._closing = False
        self._endless: set[asyncio.Timeout] = set()

    def close(self) -> None:
        """End the endless streams; each of them still sends its end."""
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
    ) -> None:
        """Send head, chunks and end; raises nothing but ``CancelledError``.

        Args:
            request: What is answered.
            reply: Not prepared yet.
            stream: Closed afterwards, in any case.
            cut: Ends the connection at once.
        """
        try:
            await reply.prepare(request)
            if request.method != "HEAD":
                async with self._until_closed(endless=stream.endless):
                    async for chunk in stream.chunks:
                        if chunk:
                            await self._write(request, reply, chunk, cut)
            async with asyncio.timeout(self._settings.write_timeout_s):
                await reply.write_eof()
        except ConnectionError:
            pass  # the client hung up between two chunks
        except TimeoutError:
            cut()
        except Exception as error:  # noqa: BLE001  # the status is out: all that is left is to cut
            _LOG.error("http_stream_failed", path=request.path, exc_info=error)
            cut()
        finally:
            await stream.chunks.aclose()

    @asynccontextmanager
    async def _until_closed(self, *, endless: bool) -> AsyncGenerator[None, None]:
        """End an endless stream when the server closes."""
        if not endless:
            yield
            return
        scope = asyncio.timeout(0 if self._closing else None)
        self._gate.flow()
        try:
            async with scope:
                self._endless.add(scope)
                yield
        except TimeoutError:
            if not scope.expired():
                raise
        finally:
            self._endless.discard(scope)
            self._gate.unflow()

    async def _write(
        self,
        request: web.BaseRequest,
        reply: web.StreamResponse,
        chunk: bytes,
        cut: Callable[[], None],
    ) -> None:
        gate = self._gate
        gate.answer_bytes += len(chunk)
        gate.mark_slow(reply, asyncio.get_running_loop().time(), cut)
        try:
            async with asyncio.timeout(self._settings.write_timeout_s):
                await reply.write(chunk)
                await request.writer.drain()
        finally:
            gate.mark_quick(reply)
            gate.answer_bytes -= len(chunk)
