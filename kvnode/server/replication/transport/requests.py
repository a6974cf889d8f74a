"""Pending requests of one connection, in both directions."""

from collections.abc import Callable
from typing import Any

from kvnode.errors import KvnodeError, LocalProtocolError, PeerUnreachable, Timeout
from kvnode.server.replication.ports import Done


class OutgoingRequests:
    """The requests sent to a peer: assigns their ids, matches responses and enforces deadlines.

    There is no timer per request. The transport calls ``expire`` periodically, and it scans the
    requests only after the earliest deadline has passed.
    """

    __slots__ = ("_last_id", "_waiting", "_written_id", "earliest")

    def __init__(self) -> None:
        self._waiting: dict[int, tuple[float, Done[Any]]] = {}
        self._last_id = 0
        self._written_id = 0
        self.earliest = float("inf")
        """A lower bound on the deadlines of the pending requests."""

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, deadline: float, done: Done[Any]) -> int:
        """Register a request and return its id. ``done`` is called exactly once, unless it is withdrawn."""
        self._last_id += 1
        self._waiting[self._last_id] = (deadline, done)
        self.earliest = min(self.earliest, deadline)
        return self._last_id

    def withdraw(self, request_id: int) -> None:
        """Drop a request that could not be encoded, without calling its callback."""
        del self._waiting[request_id]

    def mark_written(self) -> None:
        """Record that all requests so far were written to the socket and may therefore take effect."""
        self._written_id = self._last_id

    def complete(self, request_id: Any, value: Any, error: KvnodeError | None) -> None:
        """Complete a request with the peer's response. An unknown id is ignored: it may have timed out."""
        found = self._waiting.pop(request_id, None)
        if not self._waiting:
            self.earliest = float("inf")
        if found is not None:
            found[1](None if error is not None else value, error)

    def expire(self, now: float) -> int:
        """Fail the requests whose deadline has passed with ``Timeout``, and return how many there were."""
        if now < self.earliest:
            return 0
        expired = [(i, done) for i, (deadline, done) in self._waiting.items() if deadline <= now]
        for request_id, _ in expired:
            del self._waiting[request_id]
        self.earliest = min((d for d, _ in self._waiting.values()), default=float("inf"))
        for _, done in expired:
            done(None, Timeout("the peer did not respond in time", took_effect="unknown"))
        return len(expired)

    def fail_on_disconnect(self, reason: str) -> None:
        """Fail all requests after a disconnect. Each error states whether it may have taken effect
        (RC-58).
        """
        waiting, self._waiting = self._waiting, {}
        self.earliest = float("inf")
        for request_id, (_, done) in waiting.items():
            written = request_id <= self._written_id
            done(None, PeerUnreachable(reason, took_effect="unknown" if written else "no"))


class Responder:
    """Sends the response to one peer request, through ``reply`` or ``fail``.

    They can be called at any later time. If the connection is closed by then, nothing is sent.
    """

    __slots__ = ("_request_id", "_send")

    def __init__(
        self, request_id: int, send: Callable[[int, Any, KvnodeError | None], None]
    ) -> None:
        """Create the responder. ``send`` writes the response if the connection is still open."""
        self._request_id = request_id
        self._send: Callable[[int, Any, KvnodeError | None], None] | None = send

    def reply(self, value: Any) -> None:
        """Respond with plain data.

        Raises:
            LocalProtocolError: A response was already sent.
        """
        self._respond(value, None)

    def fail(self, error: KvnodeError) -> None:
        """Respond with an error. Raises ``LocalProtocolError`` if a response was already sent."""
        self._respond(None, error)

    def _respond(self, value: Any, error: KvnodeError | None) -> None:
        send, self._send = self._send, None
        if send is None:
            raise LocalProtocolError("responded to a request twice")
        send(self._request_id, value, error)
