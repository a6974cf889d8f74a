"""One plain request, from the call of its handler to its response."""

import asyncio
from enum import Enum
from functools import partial

from kvnode.server.api.http.blocking import BlockingQuery
from kvnode.server.api.http.bodies import Stream
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.server.fast_path.context import FastPathContext
from kvnode.server.api.http.server.pipeline import Client, Exchange, error_response


class ConnectionState(Enum):
    """The life cycle of a connection, which only moves forward."""

    OPEN = "open"
    DRAINING = "draining"
    """No further request is accepted. The connection closes after the pending responses."""
    CLOSING = "closing"
    """Only the transport's buffer remains to be written."""
    CLOSED = "closed"
    """The connection is gone, and responses are discarded."""


class ExchangeOwner(asyncio.Protocol):
    """The part of a connection that its exchanges use.

    It is a base class because compiled code would call a ``typing.Protocol`` through the interpreter.
    """

    __slots__ = ("client", "context", "state")

    def __init__(self, context: FastPathContext) -> None:
        self.context = context
        self.client = Client(context.pipeline)
        self.state = ConnectionState.OPEN

    def drain(self) -> None:
        """Accept no further requests."""
        if self.state is ConnectionState.OPEN:
            self.state = ConnectionState.DRAINING

    def flush(self, now: float) -> None:
        """Write the responses that are ready."""
        raise NotImplementedError

    def abort(self) -> None:
        """Close the connection immediately."""
        raise NotImplementedError


class FastPathExchange:
    """A request in progress on a connection, and its response once that is ready."""

    __slots__ = ("connection", "exchange", "parked", "response", "task")

    def __init__(self, connection: ExchangeOwner, exchange: Exchange) -> None:
        self.connection = connection
        self.exchange = exchange
        self.response: Response | None = None
        self.parked: BlockingQuery | None = None
        """The handle of a blocking query."""
        self.task: asyncio.Task[Response | Stream] | None = None
        """The task of a request that takes several steps."""

    def start(self, body: bytes) -> None:
        """Screen the request, and dispatch it now or after its delay, unless the response is known."""
        exchange = self.exchange
        response = exchange.rejection or exchange.head.found.response
        if response is not None:
            self.respond(response)
            return
        try:
            exchange.screen()
            exchange.hold(body)
            exchange.screen_body(body)
            has_limits = bool(self.connection.context.pipeline.replica.store.client_limits)
            if has_limits and exchange.delay(body, partial(self._dispatch, body)):
                return
        except Exception as error:  # noqa: BLE001  # becomes the response; logged if unexpected
            self.fail(error)
            return
        self._dispatch(body)

    def _dispatch(self, body: bytes) -> None:
        """Start the request's operation: the one that its line has retained, or else the handler's."""
        context, exchange = self.connection.context, self.exchange
        runner, head = context.pipeline.runner, exchange.head
        read = None if head.headers.names_namespace else head.found.read
        try:
            if read is None or not runner.repeat(read, self.respond, exchange.caller()):
                handle = runner.dispatch(head.found, exchange.request(body), self.respond)
                if handle is not None and not isinstance(handle, BlockingQuery):
                    self.task = handle
                    handle.add_done_callback(self.finish_task)
                else:
                    self.parked = handle
                    context.parser.offer(head.line)
        except Exception as error:  # a bug must fail one request, not the whole connection
            if self.response is not None:
                raise  # sending the response failed
            self.fail(error)
            return
        if self.response is not None:
            context.batches.begin()  # further responses in this iteration are batched

    @property
    def waits(self) -> bool:
        """Whether the request may take minutes."""
        return (
            self.parked is not None
            or self.exchange.is_delayed
            or (self.task is not None and self.exchange.head.line.is_blocking)
        )

    def give_up(self) -> None:
        """Cancel a waiting request or a task after a disconnect. Other operations run to completion."""
        if self.task is not None:
            self.task.cancel()
        elif self.exchange.is_delayed:
            self.exchange.abandon()
        elif self.parked is not None and self.response is None:
            self.connection.context.pipeline.runner.cancel(self.parked)
            self.exchange.abandon()

    def finish_task(self, task: asyncio.Task[Response | Stream]) -> None:
        """Accept the result of the request's task."""
        self.task = None
        if task.cancelled():
            self.exchange.abandon()
            self.connection.abort()
            return
        error = task.exception()
        if error is not None:
            self.fail(error)
        elif isinstance(response := task.result(), Response):
            self.respond(response)
        else:
            self.fail(TypeError("a handler that returns a stream must be a coroutine function"))

    def fail(self, error: BaseException) -> None:
        """Respond with an error."""
        self.respond(error_response(error, self.exchange.head))

    def respond(self, response: Response) -> None:
        """Accept the response. This may be called after the client has disconnected."""
        if not self.exchange.wants_gzip(response):
            self._send(response)
            return
        self.parked = None  # the query has ended, so a disconnect has nothing to cancel
        self.connection.context.pipeline.compressor.compress(response, self._send)

    def _send(self, response: Response) -> None:
        assert self.response is None, "the request already has a response"
        connection = self.connection
        context = connection.context
        self.response = self.exchange.finish(
            response, is_sent=connection.state is not ConnectionState.CLOSED
        )
        context.pipeline.recorder.fast += 1
        if self.exchange.should_disconnect(response):
            connection.drain()
        try:
            connection.flush(context.time())
        except BaseException:
            connection.abort()  # otherwise the client would mistake the next response for this one
            raise
        if self.parked is not None:
            context.batches.begin()  # batch the responses of the other woken queries
