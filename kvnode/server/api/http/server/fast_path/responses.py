"""Writes the responses of one connection in request order, and accounts for their unsent bytes."""

import asyncio
from typing import Final, cast

from kvnode.server.api.http.admission import LARGE_RESPONSE_BYTES
from kvnode.server.api.http.server.fast_path.context import FastPathContext
from kvnode.server.api.http.server.fast_path.exchange import (
    ConnectionState,
    ExchangeOwner,
    FastPathExchange,
)
from kvnode.server.api.http.server.io_batching import SMALL_BYTES

_COPIED_BYTES_MAX: Final = 64 * 1024
"""A larger body is written separately from its headers, because copying 64 MiB would stall the loop."""


class ResponseQueue:
    """The requests in progress on a connection, and the response bytes that are not sent yet."""

    __slots__ = ("_context", "_outgoing", "_owed", "is_paused", "pending", "transport")

    def __init__(self, context: FastPathContext) -> None:
        self._context = context
        self.transport: asyncio.Transport = cast("asyncio.Transport", None)
        """Set when the connection is made."""
        self.pending: list[FastPathExchange] = []
        """The requests in progress, in the order of arrival. There are at most ``pipeline_max``."""
        self.is_paused = False
        """True while the transport's buffer is full, because the client does not read."""
        self._outgoing = b""
        """Response bytes that are written in the next batch."""
        self._owed = 0
        """The write buffer's contribution to ``AdmissionControl.response_bytes``."""

    @property
    def unsent_bytes(self) -> int:
        """The number of response bytes that are still buffered."""
        return self.transport.get_write_buffer_size() + len(self._outgoing)

    @property
    def awaits_batch(self) -> bool:
        """Whether a response is written in the next batch."""
        return bool(self._outgoing)

    def write_ready(self, owner: ExchangeOwner) -> None:
        """Write the finished responses at the front of the queue. A failed write aborts ``owner``."""
        context, pending = self._context, self.pending
        chunks = []
        while pending:
            exchange = pending[0]
            response = exchange.response
            if response is None:
                break
            pending.pop(0)
            if len(response.body) > LARGE_RESPONSE_BYTES:
                context.admission_control.response_bytes -= len(response.body)
            last = owner.state is not ConnectionState.OPEN and not pending
            is_http10 = exchange.exchange.head.line.is_http10
            if len(response.body) > _COPIED_BYTES_MAX:
                chunks.append(
                    context.encode(response, last=last, is_http10=is_http10, with_body=False)
                )
                self.send()
                self.transport.write(b"".join(chunks))
                self.transport.write(response.body)
                chunks = []
            else:
                chunks.append(context.encode(response, last=last, is_http10=is_http10))
        if chunks:
            data = chunks[0] if len(chunks) == 1 else b"".join(chunks)
            size = len(self._outgoing) + len(data)
            if size <= SMALL_BYTES and context.batches.should_batch(
                context.admission_control.requests
            ):
                if not self._outgoing:
                    context.batches.add(self.send, owner.abort, owner.client.user.key)
                self._outgoing += data
            else:
                self.send()
                self.transport.write(data)
        if self.is_paused:
            self.count_unsent(self.transport.get_write_buffer_size())

    def send(self) -> None:
        """Write the responses that were deferred to a batch."""
        if self._outgoing:
            data, self._outgoing = self._outgoing, b""
            self.transport.write(data)
            if self.is_paused:
                self.count_unsent(self.transport.get_write_buffer_size())

    def count_unsent(self, size: int) -> None:
        """Report the size of the write buffer to admission control."""
        self._context.admission_control.response_bytes += size - self._owed
        self._owed = size

    def discard(self) -> None:
        """Drop all responses after a disconnect, and cancel the requests that only wait."""
        self._outgoing = b""
        for exchange in self.pending:
            response = exchange.response
            if response is not None and len(response.body) > LARGE_RESPONSE_BYTES:
                self._context.admission_control.response_bytes -= len(response.body)
            exchange.give_up()
        self.pending.clear()
        self.count_unsent(0)
