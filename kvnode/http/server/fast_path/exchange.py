"""One plain request, from the call of its handler to its response."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter

from kvnode.http import errors
from kvnode.http.admission import LARGE_RESPONSE_BYTES
from kvnode.http.blocking import BlockingQuery
from kvnode.http.bodies import Stream
from kvnode.http.messages import Response, prettified
from kvnode.http.operations import Request
from kvnode.http.query_options import parse_options, secret_of
from kvnode.http.request_counters import BLOCKING
from kvnode.http.router import RouteMatch
from kvnode.http.server.access_log import CLIENT_CLOSED
from kvnode.http.server.fast_path.context import FastPathContext
from kvnode.http.server.headers import RequestHead
from kvnode.http.server.screening import WRITES, is_blocking, may_block
from kvnode.store.encoding.records import named


class ExchangeOwner(asyncio.Protocol):
    """The part of a connection that its exchanges use.

    It is a base class because compiled code would call a ``typing.Protocol`` through the interpreter.
    """

    __slots__ = ("address", "context", "is_lost")

    def __init__(self, context: FastPathContext) -> None:
        self.context = context
        self.address = ""
        self.is_lost = False
        """True once the connection is gone. Responses are then discarded."""

    def flush(self, now: float) -> None:
        """Write the responses that are ready."""
        raise NotImplementedError

    def abort(self) -> None:
        """Close the connection immediately."""
        raise NotImplementedError


class FastPathExchange:
    """A request in progress on a connection, and its response once that is ready."""

    __slots__ = ("connection", "head", "label", "parked", "response", "size", "started", "task")

    def __init__(self, connection: ExchangeOwner, head: RequestHead, label: str, size: int) -> None:
        """Count the request and its body of ``size`` bytes toward the limits, until it has a response."""
        self.connection = connection
        self.head = head
        self.label = label
        self.size = size
        self.started = perf_counter()
        """Not the loop time, which has a resolution of 1 ms and stands still during an iteration."""
        self.response: Response | None = None
        self.parked: BlockingQuery | None = None
        """The handle of a blocking query."""
        self.task: asyncio.Task[Response | Stream] | None = None
        """The task of a request that takes several steps."""
        admission = connection.context.admission_control
        admission.enter()
        admission.body_bytes += size

    def dispatch(self, found: RouteMatch, body: bytes) -> None:
        """Call the route's handler, and start its operation."""
        context, head, address = self.connection.context, self.head, self.connection.address
        runner, headers = context.runner, head.headers
        secret = secret_of(head.query, headers.secret) if head.query else headers.secret
        context.screening.check(head, found, secret, address)
        context.screening.check_body(found.path, body, secret, address)
        request = named(Request, (
            head.method, found.path, head.query, headers.fields, body, None, found.rest, secret,
            runner.store_of(secret), address, self.label,
        ))  # fmt: skip
        handle = runner.dispatch(found.route, request, self.responder())
        if isinstance(handle, asyncio.Task):
            self.task = handle
            handle.add_done_callback(self.finish_task)
        else:
            self.parked = handle
        if self.response is not None:
            context.batches.begin()  # further responses in this iteration are batched

    @property
    def waits(self) -> bool:
        """Whether the request may take minutes."""
        return self.parked is not None or (self.task is not None and may_block(self.head.query))

    def give_up(self) -> None:
        """Cancel a blocking query or a task after a disconnect. Other operations run to completion."""
        if self.task is not None:
            self.task.cancel()
        elif self.parked is not None and self.response is None:
            self.connection.context.runner.cancel(self.parked)
            self._abandon()

    def _abandon(self) -> None:
        self._leave()
        context = self.connection.context
        if context.access_log.is_on:
            client, seconds = self.connection.address, perf_counter() - self.started
            context.access_log.record(self.head, self.label, client, seconds, CLIENT_CLOSED)

    def _leave(self) -> None:
        admission = self.connection.context.admission_control
        admission.leave()
        admission.body_bytes -= self.size

    def finish_task(self, task: asyncio.Task[Response | Stream]) -> None:
        """Accept the result of the request's task."""
        self.task = None
        if task.cancelled():
            self._abandon()
            if not self.connection.is_lost:
                self.connection.abort()
            return
        error = task.exception()
        if error is not None:
            self.fail(error)
        elif isinstance(response := task.result(), Response):
            self.responder()(response)
        else:
            self.fail(TypeError("a handler that returns a stream must be a coroutine function"))

    def fail(self, error: BaseException) -> None:
        """Respond with an error."""
        self.respond(error_response(error, self.head))

    def responder(self) -> Callable[[Response], None]:
        """Return the function that accepts the handler's response."""
        query = self.head.query
        return self.respond_prettified if query and parse_options(query).pretty else self.respond

    def respond_prettified(self, response: Response) -> None:
        """Accept the response to a ``?pretty`` request."""
        try:
            response = prettified(response)
        except Exception as error:  # noqa: BLE001  # the client must get a response
            response = error_response(error, self.head)
        self.respond(response)

    def respond(self, response: Response) -> None:
        """Accept the response. This may be called after the client has disconnected."""
        assert self.response is None, "the request already has a response"
        connection = self.connection
        context = connection.context
        admission = context.admission_control
        if len(response.body) > LARGE_RESPONSE_BYTES and not connection.is_lost:
            v1, write = self.label.startswith("/v1/"), self.head.method != "GET"
            response = errors.admit(response, admission, v1=v1, write=write)
        match = self.head.found
        if isinstance(match, RouteMatch) and match.ignored_head and response.status != 400:
            response = Response(response.status, response.head + match.ignored_head, response.body)
        self.response = response
        self._leave()
        head, seconds = self.head, perf_counter() - self.started
        if context.access_log.is_on or head.headers.request_id:
            line = context.access_log.record(
                head, self.label, connection.address, seconds,
                response.status, response.head, len(response.body),
            )  # fmt: skip
            self.response = Response(response.status, response.head + line, response.body)
        untimed = BLOCKING if head.query and is_blocking(head) else ""
        recorder = context.recorder
        recorder.observe(self.label, head.method, response.status, seconds, untimed)
        recorder.fast += 1
        try:
            connection.flush(context.time())
        except BaseException:
            connection.abort()  # otherwise the client would mistake the next response for this one
            raise


def error_response(error: BaseException, head: RequestHead) -> Response:
    """Build an error response in the format of the requested route."""
    return errors.error_response(
        error, v1=head.path.startswith(b"/v1"), write=head.method in WRITES
    )
