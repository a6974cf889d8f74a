"""Forwards session renewals to the leader, and serves them there.

A renewal writes no log entry, because only the leader tracks session TTLs. It succeeds only after a
quorum has confirmed the leader since the renewal arrived (RC-61). Otherwise a
deposed leader could grant time that its successor does not know of. A renewal is safe to retry with the
successor, which has restarted every TTL.

A renewal also waits until the store has applied all previously committed entries, except while a
restore replaces the store, which can take longer than clients wait before abandoning their session. It
is then served from the old state, as if it had arrived just before the restore, which may invalidate
any session anyway. A session missing from the old state may exist in the new one, which other nodes may
already serve, so that renewal is retried.

A large entry can take as long, and so can the disk work that follows it. A renewal that has waited
``PATIENCE_S`` is served from the old state too, unless an unapplied entry may invalidate its session
(``ending_sessions``).
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgpack

from kvnode.errors import (
    BadRequest,
    KvnodeError,
    NotLeader,
    Overloaded,
    RemoteProtocolError,
    Timeout,
)
from kvnode.server.core.raft.types import Index, NodeId, Term
from kvnode.server.core.store.commands.base import check_command
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.records import Session
from kvnode.server.core.store.encoding.validation import SessionId, is_session_id
from kvnode.server.core.wire_limits import ARRAY_LEN_MAX
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.clocks.ending_sessions import EndingSessions
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock
from kvnode.server.replication.replica.methods import Audience, PeerMethod, array_of, tuple_of
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.batching import Arrivals
from kvnode.server.replication.replica.requests.confirmations import Confirmations
from kvnode.server.replication.replica.unavailable import stopping_error

RENEWALS_PER_REQUEST_MAX: Final = 256
REQUESTS_MAX: Final = 8
"""Maximum number of batches in flight. Further renewals are collected for the next batch."""
RESPONSE_BYTES_MAX: Final = 1 << 20
"""Maximum size of the sessions in one response. The remaining renewals are retried."""
PATIENCE_S: Final = 0.5
"""How long a renewal waits for the store before the unapplied entries are examined."""
RETRY_LATER: Final = False
"""The result for a renewal that must be retried. Any other result is a session or None."""


class _Renewal:
    """One pending renewal."""

    __slots__ = ("deadline", "done", "session_id")

    def __init__(self, session_id: str, done: Done[Session], deadline: float) -> None:
        self.session_id = session_id
        self.done = done
        self.deadline = deadline


class _Confirmed(NamedTuple):
    """A batch of renewals for which a quorum has confirmed this leader."""

    index: Index  # type: ignore[assignment]  # a field, not tuple.index
    """The commit index at the time of the confirmation."""
    ids: list[str]
    done: Done[Any]
    deadline: float


_SENT_FIELDS: Final = 11
"""The fields of a ``Session`` before its creator, which renewals do not need."""
_IDS: Final = array_of(SessionId, 1, RENEWALS_PER_REQUEST_MAX)
_RESULTS: Final = array_of(object, 0)
"""One result for each ID. ``_parse`` checks each one, so that an invalid one fails only its renewal."""
RENEW: Final = PeerMethod("renew", Audience.MEMBERS, _IDS, _RESULTS)
RENEW_IN_TERM: Final = PeerMethod("renew_in_term", Audience.MEMBERS, tuple_of(Term, _IDS), _RESULTS)


class Renewals:
    """The pending renewals of this node's clients and peers."""

    def __init__(
        self,
        node: NodeContext,
        clock: LeaderClock,
        *,
        renew: Callable[[str], Session | None],
        confirmations: Confirmations,
    ) -> None:
        """Create an empty queue.

        Args:
            node: This node.
            clock: The clock that measures TTLs while this node is the leader.
            renew: Restarts a session's TTL on the leader.
            confirmations: Confirms that this node is the leader.
        """
        self._node = node
        self._clock = clock
        self._renew_session = renew
        self._confirmations = confirmations
        self._waiting: deque[_Renewal] = deque()
        self._confirmed: deque[_Confirmed] = deque()
        """Batches that are waiting for this leader's store to catch up."""
        self._ending = EndingSessions(node)
        self._arrivals = Arrivals(node)
        self._requests = 0
        """The number of batches in flight."""
        self._sent = 0
        """The number of renewals in those batches."""
        node.serve(RENEW, self.serve_renew)
        node.serve(RENEW_IN_TERM, self.serve_renew_in_term)

    @property
    def count(self) -> int:
        """The number of pending renewals."""
        return len(self._waiting) + self._sent

    def renew(self, session_id: str, done: Done[Session]) -> None:
        """Restart a session's TTL; see ``ReplicaFacade.renew_session``."""
        node = self._node
        error: KvnodeError | None = None
        if not is_session_id(session_id):
            error = BadRequest("a session ID must have 36 characters")
        elif not node.life.may_serve:
            error = stopping_error()
        elif self.count >= node.settings.waiting_requests_max:
            error = Overloaded("too many renewals are waiting on this node")
        if error is not None:
            node.scheduler.call_soon(done, None, error)
            return
        deadline = node.scheduler.time() + node.stall_timeout_s
        self._waiting.append(_Renewal(session_id, done, deadline))
        node.wake()

    def flush(self) -> None:
        """Start the queued renewals on the leader, or forward them to it. Called in every cycle."""
        node = self._node
        if self._arrivals.should_wait(len(self._waiting)):
            return
        while self._waiting and self._requests < REQUESTS_MAX:
            leader = node.raft.leader_id
            if leader is None or (node.is_leader and node.raft.is_transferring):
                return
            if not node.is_leader and not node.transport.connected().get(leader):
                return
            batch = [
                self._waiting.popleft()
                for _ in range(min(len(self._waiting), RENEWALS_PER_REQUEST_MAX))
            ]
            self._requests += 1
            self._sent += len(batch)
            ids = [renewal.session_id for renewal in batch]
            done = partial(self._on_response, batch)
            timeout_s = node.settings.read_index_timeout_s
            if node.is_leader:
                self._renew_confirmed(leader, None, ids, done)
            elif (term := self._confirmations.term_for(leader)) is None:
                node.peers.call(leader, RENEW, ids, timeout_s, done)
            else:
                node.peers.call(leader, RENEW_IN_TERM, (term, ids), timeout_s, done)

    def serve_renew(self, sender: Hello, ids: Sequence[str], done: Done[Sequence[object]]) -> None:
        """Serve renewals that a peer has forwarded without its term."""
        self._serve(sender.node_id, None, list(ids), done)

    def serve_renew_in_term(
        self, sender: Hello, batch: tuple[Term, Sequence[str]], done: Done[Sequence[object]]
    ) -> None:
        """Serve renewals that a peer has forwarded with its term."""
        self._serve(sender.node_id, batch[0], list(batch[1]), done)

    def _serve(
        self, peer: NodeId, term: Term | None, ids: list[str], done: Done[Sequence[object]]
    ) -> None:
        """Serve a peer's renewals, which are never forwarded again (RC-59)."""
        if not self._node.is_leader:
            done(None, NotLeader(self._node.raft.leader_id))
            return
        self._renew_confirmed(
            peer, term, ids, lambda found, error: done(_encode_for_peer(found), error)
        )
        self.complete_ready()

    def _renew_confirmed(
        self, requester: NodeId, term: Term | None, ids: list[str], done: Done[Any]
    ) -> None:
        """Renew the sessions once this leader is confirmed and its store has caught up."""
        self._confirmations.confirm(requester, term, partial(self._on_confirmed, ids, done))

    def _on_confirmed(
        self, ids: list[str], done: Done[Any], index: Index | None, error: KvnodeError | None
    ) -> None:
        if index is None:
            done(None, error)
        else:
            node = self._node
            deadline = node.scheduler.time() + node.settings.read_index_timeout_s
            self._confirmed.append(_Confirmed(index, ids, done, deadline))

    def complete_ready(self) -> None:
        """Complete the batches that no longer wait for the store. Called in every cycle, after applying."""
        waiting = self._confirmed
        while waiting and self._can_complete(waiting[0].index):
            _, ids, done, _ = waiting.popleft()
            self._clock.follow()
            if self._clock.term is None:
                done(None, NotLeader(self._node.raft.leader_id))
            else:
                done(self._renew(ids), None)

    def _can_complete(self, index: Index) -> bool:
        node = self._node
        applied = Index(node.store.applied_index)
        if applied >= index or not node.is_leader:
            return True
        # Once an entry of this term is applied, so is everything that earlier leaders acknowledged.
        return self._node.life.is_restoring and node.raft.log.term_at(applied) == node.raft.term

    def _complete_early(self, now: float) -> None:
        """Complete the batches that have waited too long for the store."""
        node, waiting = self._node, self._confirmed
        overdue = now + node.settings.read_index_timeout_s - PATIENCE_S
        if not waiting or waiting[0].deadline > overdue:
            return
        if self._clock.term is None or not node.life.may_apply:
            return
        scanned = self._ending.scan()
        while waiting and waiting[0].index <= scanned:
            _, ids, done, _ = waiting.popleft()
            done(self._renew(ids, is_early=True), None)

    def _survives(self, session_id: str) -> bool:
        """Whether a session exists, and is certain to exist after the scanned entries."""
        session = self._node.store.session(session_id)
        return session is not None and not self._ending.may_include(session)

    def _renew(self, ids: list[str], *, is_early: bool = False) -> list[Any]:
        bytes_left = RESPONSE_BYTES_MAX
        found: list[Any] = []
        for session_id in ids:
            if bytes_left <= 0 or (is_early and not self._survives(session_id)):
                found.append(RETRY_LATER)
                continue
            session = self._renew_session(session_id)
            if session is not None:
                bytes_left -= _size(session)
            found.append(
                RETRY_LATER if session is None and self._node.life.is_restoring else session
            )
        return found

    def _on_response(
        self, batch: list[_Renewal], found: Sequence[object] | None, error: KvnodeError | None
    ) -> None:
        self._requests -= 1
        self._sent -= len(batch)
        if found is None or len(found) != len(batch):
            found = [RETRY_LATER] * len(batch)  # retrying is safe whatever the outcome was
        to_retry: list[_Renewal] = []
        for renewal, item in zip(batch, found, strict=True):
            if item is RETRY_LATER:
                to_retry.append(renewal)
                continue
            try:
                self._finish(renewal, _parse(item), None)
            except RemoteProtocolError as failure:
                self._finish(renewal, None, failure)
        if self._node.stopped:
            for renewal in to_retry:
                self._finish(renewal, None, stopping_error())
            return
        self._waiting.extendleft(reversed(to_retry))
        if to_retry:  # they are about to be resent, so no sweep would ever find them in the queue
            self._fail_expired(self._node.scheduler.time())
        if self._waiting and error is None:
            self._node.wake()

    def _finish(
        self, renewal: _Renewal, session: Session | None, error: KvnodeError | None
    ) -> None:
        try:
            renewal.done(session, error)
        except Exception as failure:  # noqa: BLE001  # reported; must not affect other renewals
            self._node.trace("completion_failed", {"error": repr(failure)})

    def sweep(self, now: float) -> None:
        """Complete or fail the renewals that have waited too long. Called periodically."""
        self._complete_early(now)
        while self._confirmed and self._confirmed[0].deadline <= now:
            timeout = Timeout("the leader could not catch up in time", took_effect="no")
            self._confirmed.popleft().done(None, timeout)
        self._fail_expired(now)

    def _fail_expired(self, now: float) -> None:
        expired = [renewal for renewal in self._waiting if renewal.deadline <= now]
        if not expired:
            return
        self._waiting = deque([r for r in self._waiting if r.deadline > now])
        error: KvnodeError = self._node.no_leader_error()
        if self._node.raft.leader_id is not None:
            error = Timeout("the leader did not respond in time", took_effect="no")
        for renewal in expired:
            self._finish(renewal, None, error)

    def fail_all(self) -> None:
        """Fail all waiting renewals because the node is stopping."""
        while self._confirmed:
            self._confirmed.popleft().done(None, stopping_error())
        waiting, self._waiting = self._waiting, deque()
        for renewal in waiting:
            self._finish(renewal, None, stopping_error())


def _encode_for_peer(found: list[Any] | None) -> list[Any] | None:
    """Prepare the results of renewals for a peer."""
    return found and [_encode(each) if isinstance(each, Session) else each for each in found]


def _encode(session: Session) -> Any:
    """Return a session's fields, as bytes if it has more checks than an array allows."""
    fields = list(session)[:_SENT_FIELDS]
    is_large = max(len(session.node_checks), len(session.service_checks)) > ARRAY_LEN_MAX
    return msgpack.packb(fields) if is_large else tuple(fields)


def _size(session: Session) -> int:
    """Estimate the encoded size of a session in bytes."""
    texts: Sequence[str] = (session.name, session.node, session.ttl, *session.node_checks)
    total = 200 + sum(map(len, texts))
    return total + sum(len(name) + len(space) for name, space in session.service_checks)


def _parse(value: Any) -> Session | None:
    """Decode a session from the leader's response. None means that the session does not exist.

    Raises:
        RemoteProtocolError: The value is neither a session nor None.
    """
    if value is None or isinstance(value, Session):
        return value
    try:
        if type(value) is bytes:
            value = msgpack.unpackb(value, use_list=False)
        # Validate before building the session, because compiled code checks its types on access.
        fields: list[Any] = list(value)
        fields[7] = tuple(fields[7])
        fields[8] = tuple([tuple(pair) for pair in fields[8]])
        check_command(SessionCreate(*fields[:9]))
        if len(fields) != _SENT_FIELDS:
            raise RemoteProtocolError("the leader returned a session with other fields")
        session = Session(*fields)
    except (IndexError, TypeError, ValueError, BadRequest, msgpack.UnpackException) as error:
        raise RemoteProtocolError(f"the leader returned an invalid session: {error}") from error
    if any(type(index) is not int for index in fields[9:]):
        raise RemoteProtocolError("the leader returned a session with invalid indexes")
    return session
