"""Renewals of sessions, on their way to the leader.

A renewal is a request to the leader that is in no log: only the leader counts the time of sessions. It is
answered after a majority has confirmed the leader in a round that began after the renewal came (RC-61): a
node that leads no more must not promise time that the next leader does not know of. The next leader gave
every session its time in full, so that it may well answer the renewal.

It also waits until the store holds what was committed before. Not so while a restored state takes the store's
place: that may take longer than clients wait before they give up their session. The old state answers then,
as if the renewal had come just before the restore, which may end any session without notice. A session that
it does not have may be in the new one, which other nodes may show already: that renewal is asked for again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgpack

from kvnode.errors import (
    STOPPING,
    BadRequest,
    KvnodeError,
    NoLeader,
    NotLeader,
    Overloaded,
    RemoteProtocolError,
    Timeout,
)
from kvnode.ports import Done, Hello
from kvnode.raft.types import Index
from kvnode.replica.clocks.leader_clock import LeaderClock
from kvnode.replica.node import Node
from kvnode.store.commands.base import check_command
from kvnode.store.commands.sessions import SessionCreate
from kvnode.store.encoding.records import Session
from kvnode.store.encoding.validation import is_session_id
from kvnode.wire_limits import ARRAY_LEN_MAX

RENEWALS_PER_REQUEST_MAX: Final = 256
REQUESTS_MAX: Final = 8
"""Batches of renewals under way; what comes meanwhile gathers into the next one."""
ANSWER_BYTES_MAX: Final = 1 << 20
"""Of the sessions in one answer; further ones are asked for again."""
AGAIN: Final = False
"""In an answer: neither a session nor None, but "ask again"."""

_NO_LEADER: Final = "No cluster leader"


class _Renewal:
    """One client that waits."""

    __slots__ = ("deadline", "done", "session_id")

    def __init__(self, session_id: str, done: Done[Session], deadline: float) -> None:
        self.session_id = session_id
        self.done = done
        self.deadline = deadline


class _Confirmed(NamedTuple):
    """Renewals that came before a majority has confirmed that this node leads."""

    index: Index  # type: ignore[assignment]  # a field, not tuple.index
    """What was committed then."""
    ids: list[str]
    done: Done[Any]
    deadline: float


class Renewals:
    """The renewals that this node's clients and its peers have asked for."""

    def __init__(
        self,
        node: Node,
        clock: LeaderClock,
        *,
        renew: Callable[[str], Session | None],
        confirm_leader: Callable[[Done[Index]], None],
        is_restoring: Callable[[], bool],
        is_closing: Callable[[], bool],
    ) -> None:
        """Nobody waits.

        Args:
            node: This node.
            clock: By which this node counts the time of sessions while it leads.
            renew: Gives a session its whole time again, on the leader.
            confirm_leader: Calls back once a majority has confirmed that this node leads, with what was
                committed.
            is_restoring: Whether a restored state is taking the store's place.
            is_closing: Whether new requests are refused, because the node is about to stop.
        """
        self._node = node
        self._clock = clock
        self._renew_session = renew
        self._confirm_leader = confirm_leader
        self._is_restoring = is_restoring
        self._is_closing = is_closing
        self._waiting: deque[_Renewal] = deque()
        self._confirmed: deque[_Confirmed] = deque()
        """Batches that wait for the store of this leader."""
        self._requests = 0
        """Batches under way."""
        self._sent = 0
        """Renewals in them."""

    @property
    def count(self) -> int:
        """Renewals that are not answered yet."""
        return len(self._waiting) + self._sent

    def renew(self, session_id: str, done: Done[Session]) -> None:
        """Give a session its whole time again; see ``ReplicaFacade.renew_session``."""
        node = self._node
        error: KvnodeError | None = None
        if not is_session_id(session_id):
            error = BadRequest("a session id has 36 characters")
        elif node.stopped or self._is_closing():
            error = NoLeader(STOPPING)
        elif self.count >= node.settings.waiting_requests_max:
            error = Overloaded("too many renewals are waiting on this node")
        if error is not None:
            node.scheduler.call_soon(done, None, error)
            return
        deadline = node.scheduler.time() + node.patience_s
        self._waiting.append(_Renewal(session_id, done, deadline))
        node.wake()

    def flush(self) -> None:
        """Every turn: renew what waits if this node leads, or else ask the leader."""
        node = self._node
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
            done = partial(self._answered, batch)
            if node.is_leader:
                self._renew_confirmed(ids, done)
            else:
                timeout_s = node.settings.read_index_timeout_s
                node.transport.request(leader, "renew", ids, timeout_s, done)

    def serve_renew(self, _sender: Hello, payload: Any, done: Done[Any]) -> None:
        """Answer a peer that forwarded renewals; they are not forwarded again (RC-59)."""
        if (
            not isinstance(payload, (list, tuple))
            or not 0 < len(payload) <= RENEWALS_PER_REQUEST_MAX
            or not all(map(is_session_id, payload))
        ):
            done(None, RemoteProtocolError("forwarded renewals have the wrong form"))
        elif not self._node.is_leader:
            done(None, NotLeader(self._node.raft.leader_id))
        else:
            self._renew_confirmed(list(payload), lambda found, error: done(_portable(found), error))

    def _renew_confirmed(self, ids: list[str], done: Done[Any]) -> None:
        """Renew once this node is known to lead, and knows of every session that there is."""

        def confirmed(index: Index | None, error: KvnodeError | None) -> None:
            if index is None:
                done(None, error)
            else:
                node = self._node
                deadline = node.scheduler.time() + node.settings.read_index_timeout_s
                self._confirmed.append(_Confirmed(index, ids, done, deadline))

        self._confirm_leader(confirmed)

    def answer(self) -> None:
        """Every turn, after entries were applied: renew what need not wait for the store any more."""
        waiting = self._confirmed
        while waiting and self._may_answer(waiting[0].index):
            _, ids, done, _ = waiting.popleft()
            self._clock.follow()
            if self._clock.term is None:
                done(None, NotLeader(self._node.raft.leader_id))
            else:
                done(self._renew(ids), None)

    def _may_answer(self, index: Index) -> bool:
        node = self._node
        applied = Index(node.store.applied_index)
        if applied >= index or not node.is_leader:
            return True
        # What an earlier leader has told its clients is there once something of this term is.
        return self._is_restoring() and node.raft.log.term_at(applied) == node.raft.term

    def _renew(self, ids: list[str]) -> list[Any]:
        room = ANSWER_BYTES_MAX
        found: list[Any] = []
        for session_id in ids:
            if room <= 0:
                found.append(AGAIN)
                continue
            session = self._renew_session(session_id)
            if session is not None:
                room -= _size(session)
            found.append(AGAIN if session is None and self._is_restoring() else session)
        return found

    def _answered(self, batch: list[_Renewal], found: Any, error: KvnodeError | None) -> None:
        self._requests -= 1
        self._sent -= len(batch)
        if not isinstance(found, (list, tuple)) or len(found) != len(batch):
            found = [AGAIN] * len(batch)  # a renewal may be tried again, whatever became of it
        back: list[_Renewal] = []
        for renewal, item in zip(batch, found, strict=True):
            if item is AGAIN:
                back.append(renewal)
                continue
            try:
                self._finish(renewal, _parse(item), None)
            except RemoteProtocolError as failure:
                self._finish(renewal, None, failure)
        if self._node.stopped:
            for renewal in back:
                self._finish(renewal, None, NoLeader(STOPPING))
            return
        self._waiting.extendleft(reversed(back))
        if back:  # soon they are under way again, and no sweep would ever find them
            self._fail_late(self._node.scheduler.time())
        if self._waiting and error is None:
            self._node.wake()

    def _finish(
        self, renewal: _Renewal, session: Session | None, error: KvnodeError | None
    ) -> None:
        try:
            renewal.done(session, error)
        except Exception as failure:  # noqa: BLE001  # reported, and nobody else may suffer
            self._node.trace("completion_failed", {"error": repr(failure)})

    def sweep(self, now: float) -> None:
        """Now and then: fail what has waited for too long."""
        while self._confirmed and self._confirmed[0].deadline <= now:
            behind = Timeout("the leader could not catch up in time", took_effect="no")
            self._confirmed.popleft().done(None, behind)
        self._fail_late(now)

    def _fail_late(self, now: float) -> None:
        late = [renewal for renewal in self._waiting if renewal.deadline <= now]
        if late:
            self._waiting = deque(r for r in self._waiting if r.deadline > now)
        error: KvnodeError = NoLeader(_NO_LEADER)
        if self._node.raft.leader_id is not None:
            error = Timeout("the leader did not answer in time", took_effect="no")
        for renewal in late:
            self._finish(renewal, None, error)

    def fail_all(self) -> None:
        """The node stops: nobody may be left waiting."""
        while self._confirmed:
            self._confirmed.popleft().done(None, NoLeader(STOPPING))
        waiting, self._waiting = self._waiting, deque()
        for renewal in waiting:
            self._finish(renewal, None, NoLeader(STOPPING))


def _portable(found: list[Any] | None) -> list[Any] | None:
    """For the way to another node: a session that names more checks than an array may have goes as bytes."""
    return found and [
        msgpack.packb(session)
        if isinstance(session, Session)
        and max(len(session.node_checks), len(session.service_checks)) > ARRAY_LEN_MAX
        else session
        for session in found
    ]


def _size(session: Session) -> int:
    """Bytes of a session in an answer, roughly."""
    texts: Sequence[str] = (session.name, session.node, session.ttl, *session.node_checks)
    total = 200 + sum(map(len, texts))
    return total + sum(len(name) + len(space) for name, space in session.service_checks)


def _parse(value: Any) -> Session | None:
    """A session that came over the wire; None: there is none.

    Raises:
        RemoteProtocolError: It is neither.
    """
    if value is None or isinstance(value, Session):
        return value
    try:
        if type(value) is bytes:
            value = msgpack.unpackb(value, use_list=False)
        session = Session(*value)
        services = tuple([tuple(pair) for pair in session.service_checks])
        session = session._replace(
            node_checks=tuple(session.node_checks),
            service_checks=services,  # type: ignore[arg-type]  # checked below
        )
        check_command(SessionCreate(*session[:9]))
    except (TypeError, ValueError, BadRequest, msgpack.UnpackException) as error:
        raise RemoteProtocolError(f"the leader's answer is no session: {error}") from error
    if type(session.create_index) is not int or type(session.modify_index) is not int:
        raise RemoteProtocolError("the leader's answer is no session: its indexes are none")
    return session
