"""Connects the requests that wait on this node with the leader's queues.

The peer methods respond immediately, so a waiter occupies none of the requests that two nodes can have
pending. Renewals and writes need those.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Final

from kvnode.errors import KvnodeError, Overloaded
from kvnode.server.core.features import Feature
from kvnode.server.core.raft.types import NodeId
from kvnode.server.core.wire_limits import ARRAY_LEN_MAX
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.locks.queues import (
    TURN_S,
    Join,
    LockQueues,
    QueueStatus,
    Wake,
)
from kvnode.server.replication.replica.methods import (
    Audience,
    PeerMethod,
    Request,
    Response,
    array_of,
    tuple_of,
)
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.watches import Watches

CALLS_MAX: Final = 1024
"""The most calls in progress, which is a quarter of what one connection allows."""

_JOIN: Final = PeerMethod(
    "join_lock_queue",
    Audience.MEMBERS_OF_LEADER,
    Join,
    Annotated[str, frozenset(QueueStatus).__contains__],
)
_WAKE: Final = PeerMethod("wake_lock_waiter", Audience.MEMBERS, Wake, bool)
_LENGTHS: Final = PeerMethod(
    "lock_queue_lengths", Audience.MEMBERS_OF_LEADER, None, array_of(tuple_of(bytes, int), 0)
)
_SESSIONS: Final = PeerMethod(
    "lock_queue_sessions",
    Audience.MEMBERS_OF_LEADER,
    None,
    array_of(tuple_of(bytes, str), 0),
    feature=Feature.NAMED_WAITERS,
)


@dataclass(slots=True, eq=False)
class Waiter:
    """One request of a session for a key."""

    name: bytes
    """The session's ID, followed by the key."""
    on_woken: Callable[[], None]
    woken_as: QueueStatus | None = None
    """None until its wait has ended."""


class LockTurns:
    """The waiting requests of this node."""

    def __init__(
        self, node: NodeContext, keys: Watches, is_delayed: Callable[[bytes], bool]
    ) -> None:
        """``is_delayed`` returns whether a key is in its lock-delay."""
        self._node = node
        self._waiters: dict[bytes, list[Waiter]] = {}
        self._calls = 0
        self.is_delayed = is_delayed
        self.watches = Watches(node.settings.watchers_max, 0)
        """Limits the waiting requests separately from other blocking queries."""
        queues = self.queues = LockQueues(
            node, keys, is_delayed, lambda peer, wake, done: self._call(peer, _WAKE, wake, done)
        )
        node.serve(
            _JOIN, lambda peer, join, done: done(queues.join(join, peer.node_id).value, None)
        )
        node.serve(_WAKE, lambda _peer, wake, done: done(self._deliver(wake), None))
        node.serve(_LENGTHS, lambda _peer, _request, done: done(queues.lengths(), None))
        node.serve(_SESSIONS, self._serve_sessions)

    def join(
        self, request: Join, done: Callable[[QueueStatus], None], on_woken: Callable[[], None]
    ) -> Waiter:
        """Request a place from the leader. Pass the result to ``leave`` when the request ends.

        Any failure gives ``QueueStatus.NONE``. The waiter can be woken before ``done`` is called.
        """
        waiter = Waiter(request.session.encode() + request.key, on_woken)
        self._waiters.setdefault(waiter.name, []).append(waiter)
        leader = self._node.raft.leader_id
        self._call(
            leader, _JOIN, request, lambda found, _: done(QueueStatus(found or QueueStatus.NONE))
        )
        return waiter

    def leave(self, waiter: Waiter) -> None:
        """Forget a request. Its session keeps the place."""
        self._waiters[waiter.name].remove(waiter)
        if not self._waiters[waiter.name]:
            del self._waiters[waiter.name]

    def lengths(self, done: Done[Sequence[tuple[bytes, int]]]) -> None:
        """Fetch ``LockQueues.lengths`` from the leader. The result is None if that fails."""
        self._call(self._node.raft.leader_id, _LENGTHS, None, lambda found, _: done(found, None))

    def sessions(self, done: Done[Sequence[tuple[bytes, str]]]) -> None:
        """Fetch ``LockQueues.sessions`` from the leader. The result is None if that fails."""
        self._call(self._node.raft.leader_id, _SESSIONS, None, lambda found, _: done(found, None))

    def reset(self, _leader: NodeId | None = None) -> None:
        """Drop all places and end all waits, because the leader or the whole state has changed."""
        self.queues.clear()
        for name in list(self._waiters):
            self._end_wait(name, QueueStatus.WAITING)

    def _serve_sessions(
        self, _peer: Hello, _request: None, done: Done[Sequence[tuple[bytes, str]]]
    ) -> None:
        sessions = self.queues.sessions()
        if len(sessions) > ARRAY_LEN_MAX:
            done(None, Overloaded("too many sessions wait for locks to list them in one message"))
        else:
            done(sessions, None)

    def _deliver(self, wake: Wake) -> bool:
        status = QueueStatus.TURN if wake.is_turn else QueueStatus.WAITING
        return self._end_wait(wake.session.encode() + wake.key, status)

    def _end_wait(self, name: bytes, status: QueueStatus) -> bool:
        if name not in self._waiters:
            return False
        for waiter in self._waiters[name]:
            waiter.woken_as = status
            waiter.on_woken()
        return True

    def _call(
        self,
        peer: NodeId | None,
        method: PeerMethod[Request, Response],
        request: Request,
        done: Done[Response],
    ) -> None:
        """Call a method on a peer or on this node. ``done`` runs later."""
        node = self._node

        def completed(response: Response | None, error: KvnodeError | None) -> None:
            self._calls -= 1
            done(response, error)

        def complete_later(response: Response | None, error: KvnodeError | None) -> None:
            node.scheduler.call_soon(completed, response, error)

        self._calls += 1
        if peer is None or node.stopped:
            complete_later(None, node.no_leader_error())
        elif peer == node.raft.id:
            node.handlers[method.name](node.transport.hello, request, complete_later)
        elif self._calls > CALLS_MAX:
            complete_later(None, Overloaded("too many requests about lock queues"))
        else:
            node.peers.call(peer, method, request, TURN_S, completed)
