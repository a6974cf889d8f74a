"""The leader's queues of the sessions that wait for a lock.

A session takes a *place* with its first request. When the key is free, the first place gets the *turn*, and
its request is woken. A place ends when its session acquires the key, ends, or leaves a turn unused. A place
without a request is skipped, but regains its position with its next request.

If more callers arrive than the lock can serve, the first place always belongs to one that is about to give
up. Consecutive unused turns therefore start a *rush*, a limited time in which the last place gets the turn.
"""

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from hashlib import blake2b
from itertools import count
from operator import attrgetter
from typing import Annotated, Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.core.store.commands.base import DECLARATIONS, Command
from kvnode.server.core.store.commands.txn import Txn, Verb
from kvnode.server.core.store.encoding.validation import is_session_id
from kvnode.server.core.wire_limits import ARRAY_LEN_MAX
from kvnode.server.replication.ports import Done, Timer
from kvnode.server.replication.replica.locks.outsiders import HEAD_START_S, Outsiders
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.watches import Watcher, Watches

PLACES_MAX: Final = 10_000
"""A client gets another place only while it has fewer than remain free, so it can take at most half."""
WAIT_MAX_S: Final = 60.0
"""The longest wait of one request. A place survives as long without any."""
TURN_S: Final = 0.9
"""How long a waiter has for acquiring the key in its turn."""
_RUSH_UNUSED_TURNS: Final = 2
_RUSH_IDLE_S: Final = 0.02
"""A rush starts once that many turns in a row were unused, and have left the key free for this long."""
_RUSH_FACTOR: Final = 4
"""A rush lasts this many times as long as those turns, which therefore take at most a fifth of the time."""
_LOCK_DELAY_POLL_S: Final = 0.1
_DIGEST_BYTES: Final = 12
_RELEASE: Final = [Verb.CHECK_SESSION, Verb.DELETE]
_TICKET: Final = attrgetter("ticket")


class QueueStatus(StrEnum):
    """The status of a session in a key's queue."""

    TURN = "turn"
    WAITING = "waiting"
    NONE = "none"
    """The session has no place, so it races for the key."""


def _is_valid_wait(seconds: float) -> bool:
    return 0 <= seconds <= WAIT_MAX_S


class Join(NamedTuple):
    """A request to take a place, or to keep it."""

    key: bytes
    session: Annotated[str, is_session_id]
    client: str
    """The token or address against whose share the place counts."""
    wait_s: Annotated[float, _is_valid_wait]


class Wake(NamedTuple):
    """Ends the wait of a session's requests, because it has the turn or has ended."""

    key: bytes
    session: str
    is_turn: bool


def key_digest(key: bytes) -> bytes:
    """Return the name of a key in ``LockQueues.lengths``, which must fit into one message."""
    return blake2b(key, digest_size=_DIGEST_BYTES).digest()


@dataclass(slots=True, eq=False)
class _Place:
    session: str
    client: str
    ticket: int
    node_id: NodeId
    """The node that received the latest request."""
    waits_until: float = 0.0
    absent_from: float = 0.0
    """The next request is expected before this time."""
    is_in_line: bool = False
    has_returned: bool = False
    """Whether a request has arrived after the place was skipped, so another one may follow."""


@dataclass(slots=True, eq=False)
class _KeyQueue:
    key: bytes
    digest: bytes
    holder: str
    """Empty if the key is free, or its release has been proposed."""
    places: dict[str, _Place] = field(default_factory=dict)
    line: list[_Place] = field(default_factory=list)
    """The places that have not been skipped, by ticket."""
    turn: _Place | None = None
    knows_of_turn: bool = False
    """Whether a request of ``turn`` has been notified."""
    offers: int = 0
    """The turns that first places have had since ``first_offer_at``, without acquiring the key."""
    first_offer_at: float = 0.0
    rush_until: float = 0.0
    is_held_by_outsider: bool = False
    overtaken: _Place | None = None
    """The place in whose turn an outsider has acquired the key. Its next turn is reserved."""
    timer: Timer | None = None
    """Runs during a turn, a head start or a lock-delay."""
    watcher: Watcher | None = None

    def waiting(self, now: float) -> list[str]:
        return [place.session for place in self.line if now < place.absent_from]

    def end_turn(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
        self.timer = self.turn = None
        self.knows_of_turn = False

    def skip(self, place: _Place) -> None:
        if place.is_in_line:
            place.is_in_line = False
            del self.line[bisect_left(self.line, place.ticket, key=_TICKET)]
        if self.turn is place:
            self.end_turn()

    def next_place(self, now: float, asking: _Place | None) -> _Place | None:
        """Choose the place for the next turn, and skip the absent ones before it."""
        idle_s = min(now - self.first_offer_at, _RUSH_UNUSED_TURNS * TURN_S)
        if self.offers >= _RUSH_UNUSED_TURNS and idle_s >= _RUSH_IDLE_S:
            self.rush_until = now + _RUSH_FACTOR * idle_s
            self.offers = 0
        is_rush = now < self.rush_until
        while self.line:
            place = self.line[-1 if is_rush else 0]
            if place is asking or now < (place.waits_until if is_rush else place.absent_from):
                return place
            self.skip(place)  # waking it would take a whole turn if its node has failed
        self.offers = 0
        return None

    def begin_turn(self, place: _Place, now: float) -> None:
        self.turn = place
        if now >= self.rush_until:  # otherwise a rush could prolong itself
            if not self.offers:
                self.first_offer_at = now
            self.offers += 1


class LockQueues:
    """The queues of all keys. They are empty unless this node is the leader."""

    def __init__(
        self,
        node: NodeContext,
        keys: Watches,
        is_delayed: Callable[[bytes], bool],
        wake: Callable[[NodeId, Wake, Done[bool]], None],
    ) -> None:
        """``wake`` notifies a node, and reports later whether a request was waiting there."""
        self._node = node
        self._keys = keys
        self._is_delayed = is_delayed
        self._wake = wake
        self._queues: dict[bytes, _KeyQueue] = {}
        self._queues_of: dict[str, dict[_KeyQueue, None]] = {}
        """The queues in which each session has a place."""
        self._shares: Counter[str] = Counter()
        self._tickets = count()
        self._outsiders = Outsiders(self._is_alive)
        self.place_count = 0

    def join(self, request: Join, node_id: NodeId) -> QueueStatus:
        """Take or keep a place for a request that waits on the given node."""
        key, session = request.key, request.session
        if not self._is_leading() or not self._is_alive(session):
            return QueueStatus.NONE
        holder = self.holder_of(key)
        if holder == session:
            return QueueStatus.TURN
        queue = self._queues.get(key) or _KeyQueue(key, key_digest(key), holder)
        known = queue.places.get(session)
        place = known or self._add(queue, request, node_id)
        if place is None:
            return QueueStatus.NONE
        if not place.is_in_line:
            place.is_in_line = True
            place.has_returned = known is not None
            insort(queue.line, place, key=_TICKET)
        self._advance(queue, asking=place)
        has_turn = queue.turn is place
        queue.knows_of_turn |= has_turn
        wait_s = 0.0 if has_turn else request.wait_s
        place.node_id = node_id
        place.waits_until = self._node.scheduler.time() + wait_s
        # Another node times the wait, and may extend it by a sixteenth.
        place.absent_from = place.waits_until + wait_s / 16 + TURN_S
        return QueueStatus.TURN if has_turn else QueueStatus.WAITING

    def holder_of(self, key: bytes) -> str:
        """Return the session that holds a key in this node's store, or an empty string."""
        store = self._node.store
        pair = None if store.is_discarded else store.get(key)
        return "" if pair is None else pair.session

    def lengths(self) -> list[tuple[bytes, int]]:
        """Return the ``key_digest`` of each queue, and the number of sessions that are waiting in it."""
        now = self._node.scheduler.time()
        return [(queue.digest, len(queue.waiting(now))) for queue in self._queues.values()]

    def sessions(self) -> list[tuple[bytes, str]]:
        """Return a queue's ``key_digest`` and a session's ID for each waiter, in the order of arrival."""
        now = self._node.scheduler.time()
        return [(each.digest, name) for each in self._queues.values() for name in each.waiting(now)]

    # -- events -----------------------------------------------------------------------------------

    def proposing(self, command: Command) -> list[int]:
        """Note the acquires of outsiders, and hand over a key that the command releases.

        The waiter's acquire follows the release in the log, so it need not wait for that to be committed.

        Returns:
            The positions of the acquires that must fail, because the turn is reserved.
        """
        reserved: list[int] = []
        uses_sessions = DECLARATIONS[type(command)].uses_sessions
        if not self._queues or uses_sessions is None:
            return reserved
        for at, session, key in uses_sessions(command):
            queue = self._queues.get(key or b"")
            if queue is not None and session not in queue.places and session != queue.holder:
                self._outsiders.add(queue.key, session)
                if queue.turn is not None and queue.turn is queue.overtaken:
                    reserved.append(at)
        if isinstance(command, Txn) and [op.verb for op in command.ops] == _RELEASE:
            check, delete = command.ops
            queue = self._queues.get(delete.key)
            if queue and queue.holder and (check.key, check.session) == (queue.key, queue.holder):
                self._hand_over(queue)
        return reserved

    def session_ended(self, session: str) -> None:
        """Remove a session's places, once the entries that are being applied are complete."""
        if session in self._queues_of:
            self._node.scheduler.call_soon(self._dismiss, session)

    def sweep(self) -> None:
        """Remove the places that have had no request for ``WAIT_MAX_S``."""
        self._remove_absent(self._node.scheduler.time() - WAIT_MAX_S)

    def clear(self) -> None:
        """Remove all places."""
        self._remove_absent(float("inf"))

    def _key_changed(self, queue: _KeyQueue, _index: int) -> None:
        if not queue.places or not self._is_leading():
            return
        self._watch(queue)  # the watcher that has fired left capacity for this one
        former, holder = queue.holder, self.holder_of(queue.key)
        queue.holder = holder
        if holder and holder != former:
            queue.overtaken = None if holder in queue.places else queue.turn
            queue.end_turn()
            queue.is_held_by_outsider = holder not in queue.places
            self._outsiders.discard(queue.key, holder)
            if holder in queue.places:
                self._remove(queue, queue.places[holder])
        elif former and not holder:
            self._hand_over(queue)

    # -- turns ------------------------------------------------------------------------------------

    def _hand_over(self, queue: _KeyQueue) -> None:
        """Offer a released key. Outsiders get no head start after one of them has held it."""
        queue.holder = ""
        queue.offers = 0
        if not queue.is_held_by_outsider and self._outsiders.take_head_start(queue.key):
            self._start_timer(queue, HEAD_START_S)
        self._advance(queue)

    def _advance(self, queue: _KeyQueue, asking: _Place | None = None) -> None:
        """Give the turn to the next place if the key can be acquired. ``asking`` needs no waking."""
        if queue.holder or queue.timer is not None or not self._is_leading():
            return
        now = self._node.scheduler.time()
        place = queue.next_place(now, asking)
        if place is None:
            return
        if self._is_delayed(queue.key):
            self._start_timer(queue, _LOCK_DELAY_POLL_S)
            return
        queue.begin_turn(place, now)
        self._start_timer(queue, TURN_S)
        if place is not asking:
            wake = Wake(queue.key, place.session, is_turn=True)
            self._wake(place.node_id, wake, partial(self._woken, queue, place))

    def _woken(
        self, queue: _KeyQueue, place: _Place, was_waiting: bool | None, _error: KvnodeError | None
    ) -> None:
        if queue.turn is not place:
            return
        queue.knows_of_turn |= bool(was_waiting)
        # A client between two requests looks like one that has given up, so it may miss one turn.
        if not queue.knows_of_turn and not place.has_returned:
            queue.skip(place)
            self._advance(queue)

    def _start_timer(self, queue: _KeyQueue, seconds: float) -> None:
        queue.timer = self._node.scheduler.call_later(seconds, self._time_is_up, queue)

    def _time_is_up(self, queue: _KeyQueue) -> None:
        if not self._is_leading():
            return
        queue.holder = self.holder_of(queue.key)  # a proposed release may have failed
        if queue.turn is None or queue.holder:
            queue.end_turn()
        elif queue.knows_of_turn:
            self._remove(queue, queue.turn)  # otherwise it could delay every hand-over
        else:
            queue.skip(queue.turn)
        self._advance(queue)

    # -- places -----------------------------------------------------------------------------------

    def _add(self, queue: _KeyQueue, request: Join, node_id: NodeId) -> _Place | None:
        if self._shares[request.client] >= PLACES_MAX - self.place_count:
            return None
        if not queue.places:
            if self._keys.is_full or len(self._queues) >= ARRAY_LEN_MAX:  # see ``lengths``
                return None
            self._queues[queue.key] = queue
            self._watch(queue)
        place = _Place(request.session, request.client, next(self._tickets), node_id)
        queue.places[place.session] = place
        self._queues_of.setdefault(place.session, {})[queue] = None
        self._shares[place.client] += 1
        self.place_count += 1
        self._outsiders.discard(queue.key, place.session)
        return place

    def _remove(self, queue: _KeyQueue, place: _Place) -> None:
        queue.skip(place)
        del queue.places[place.session], self._queues_of[place.session][queue]
        self._shares[place.client] -= 1
        self.place_count -= 1
        if not self._queues_of[place.session]:
            del self._queues_of[place.session]
        if not self._shares[place.client]:
            del self._shares[place.client]
        if not queue.places:
            del self._queues[queue.key]
            queue.end_turn()
            if queue.watcher is not None:
                self._keys.cancel(queue.watcher)
                queue.watcher = None

    def _remove_absent(self, since: float) -> None:
        for queue in list(self._queues.values()):
            for place in [each for each in queue.places.values() if each.absent_from < since]:
                self._remove(queue, place)
            self._advance(queue)

    def _dismiss(self, session: str) -> None:
        for queue in list(self._queues_of.get(session, ())):
            place = queue.places[session]
            self._remove(queue, place)
            if self._is_leading():
                self._wake(place.node_id, Wake(queue.key, session, is_turn=False), lambda *_: None)
            self._advance(queue)

    def _watch(self, queue: _KeyQueue) -> None:
        callback = partial(self._key_changed, queue)
        queue.watcher = self._keys.watch(queue.key, is_prefix=False, callback=callback)

    def _is_leading(self) -> bool:
        return self._node.is_leader and not self._node.stopped

    def _is_alive(self, session: str) -> bool:
        return is_session_id(session) and self._node.store.session(session) is not None
