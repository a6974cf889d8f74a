"""Requests on their way: what is waiting for a leader, for the log, or for the store to catch up.

Every request is answered exactly once through ``PendingRequests.finish``: it knows all open ones, wherever
they are, and ignores a second answer. All of them are bounded together, in count and in bytes (RC-67).
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from kvnode.errors import (
    STOPPING,
    KvnodeError,
    LeadershipLost,
    NoLeader,
    NotNow,
    Overloaded,
    Timeout,
)
from kvnode.raft.types import Index, Term
from kvnode.store.commands.acl import RULES_CHANGED, without_permit
from kvnode.store.commands.base import Command
from kvnode.store.commands.idempotency import Idempotent
from kvnode.store.commands.kv import KvSet
from kvnode.store.commands.txn import Txn
from kvnode.store.results import RefusalReason, Refused, Result

REQUEST_OVERHEAD: Final = 256
"""Bytes counted per request besides its data."""
OPERATION_BYTES: Final = 12 * 1024
"""One operation of a transaction takes as long as so many bytes of a value."""
FEW_OPERATIONS: Final = 8
"""A transaction with more is a long write, however few bytes it has."""

# Where an open request is. Plain numbers: this is looked at for every request.
QUEUED: Final = 0
"""In one of the queues: certainly not appended."""
IN_CORE: Final = 1
"""A read that the core confirms."""
IN_LOG: Final = 2
"""A write that was appended here."""
SENT: Final = 3
"""On its way to the leader, and back."""
AWAITS_STORE: Final = 4
"""A confirmed read that waits for the store."""
KEPT: Final = 5
"""A write that the leader keeps for a while: certainly not appended."""


class WriteRequest:
    """One command that somebody waits for."""

    __slots__ = (
        "command",
        "data",
        "deadline",
        "done",
        "has_company",
        "is_patient",
        "is_unsure",
        "local_only",
        "stage",
        "travels_alone",
    )

    def __init__(
        self,
        command: Command,
        data: bytes,
        done: Callable[[Result | None, KvnodeError | None], None],
        deadline: float,
        *,
        local_only: bool = False,
        is_patient: bool = True,
        has_company: bool = False,
    ) -> None:
        """``local_only``: if this node does not lead, the request fails instead of being forwarded. A peer
        has forwarded it already (RC-59), or this leader's clock decided it (RC-61).

        ``is_patient``: whoever asks waits longer for a deletion that the leader keeps for a while.
        ``has_company``: others came in the same message, and are answered only together with it.
        """
        self.command = command
        self.data = data
        self.done = done
        self.deadline = deadline
        self.local_only = local_only
        self.is_patient = is_patient
        self.has_company = has_company
        self.stage = QUEUED
        self.travels_alone = False
        """The leader would not take it together with others."""
        self.is_unsure = False
        """It is sent again, and the try before may have taken effect: no error is certain any more."""


class ReadRequest:
    """One linearizable read, or a peer's question for a read index."""

    __slots__ = ("by_lease", "deadline", "done", "local_only", "stage")

    def __init__(
        self,
        done: Callable[[Any, KvnodeError | None], None],
        deadline: float,
        *,
        local_only: bool = False,
        by_lease: bool = False,
    ) -> None:
        """``local_only``: a peer asks for the read index. ``done`` gets it as soon as it is confirmed, and an
        error if this node does not lead. ``by_lease``: a leader with a lease may answer without a round.
        """
        self.done = done
        self.deadline = deadline
        self.local_only = local_only
        self.by_lease = by_lease
        self.stage = QUEUED


Request = WriteRequest | ReadRequest


class PendingRequests:
    """Keeps every open request of this node."""

    def __init__(self, count_max: int, bytes_max: int, *, long_bytes: int = 4096) -> None:
        """Bounds for all requests together; writes with more data than ``long_bytes`` are long ones."""
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._long_bytes = long_bytes
        self.count = 0
        self.bytes = 0
        self.writes: deque[WriteRequest] = deque()
        """Short ones, not proposed and not forwarded yet. One that waits to be sent again may be answered
        meanwhile: then it has no deadline any more, and must go nowhere (``is_open``)."""
        self.long_writes: deque[WriteRequest] = deque()
        """Long ones wait apart, so that short ones can pass them."""
        self.reads: deque[ReadRequest] = deque()
        """Not given to the core and not forwarded yet."""
        self._open: dict[Request, None] = {}
        self._has_local_only = False
        """The queues may hold a request that is ``local_only``; spares looking through them at each turn."""
        self._proposed: dict[Index, tuple[Term, WriteRequest]] = {}
        self._awaiting_store: list[tuple[Index, int, list[ReadRequest]]] = []
        self._awaiting_count = 0
        self._earliest = float("inf")
        """No deadline is before it, so that a sweep looks at nothing most of the time."""
        self._closed = False
        self.callback_failed: Callable[[BaseException], None] = lambda _error: None

    # -- in and out -----------------------------------------------------------------------------

    def admit(self, request: Request, *, queued: bool = True) -> None:
        """Take a request in.

        Args:
            request: It is answered once, by ``finish``.
            queued: False: it is the leader's own and about to be proposed; no bound refuses it.

        Raises:
            Overloaded: A bound is reached. The request was not taken.
            NoLeader: The node stops. The request was not taken.
        """
        if self._closed:
            raise NoLeader(STOPPING)
        if queued and (self.count >= self._count_max or self.bytes >= self._bytes_max):
            raise Overloaded("too many requests are waiting on this node")
        self.count += 1
        self.bytes += REQUEST_OVERHEAD
        self._open[request] = None
        self._has_local_only |= request.local_only
        self._earliest = min(self._earliest, request.deadline)
        if isinstance(request, WriteRequest):
            self.bytes += len(request.data)
            if queued:
                self._queue_of(request).append(request)
        else:
            self.reads.append(request)

    def finish(self, request: Request, value: Any, error: KvnodeError | None = None) -> None:
        """Answer a request, unless it was answered before. A completion that raises must not take the
        driver down with it.
        """
        if request not in self._open:
            return
        del self._open[request]
        self.count -= 1
        self.bytes -= REQUEST_OVERHEAD
        if isinstance(request, WriteRequest):
            self.bytes -= len(request.data)
            if request.is_unsure:
                value, error = _unsure(value, error)
        try:
            request.done(value, error)
        except Exception as failure:  # noqa: BLE001  # reported, and nobody else's request may suffer
            self.callback_failed(failure)

    def set_deadline(self, request: Request, deadline: float) -> None:
        """Give a request that was taken in another deadline, which may be earlier than the one before."""
        request.deadline = deadline
        self._earliest = min(self._earliest, deadline)

    def is_open(self, request: Request) -> bool:
        """Whether it was not answered yet."""
        return request in self._open

    # -- the queues -------------------------------------------------------------------------------

    @property
    def has_queued(self) -> bool:
        """Whether anything waits to be proposed, confirmed or forwarded."""
        return bool(self.writes or self.reads or self.long_writes)

    def is_long(self, request: WriteRequest) -> bool:
        """Whether a write belongs to ``long_writes``."""
        return len(request.data) > self._long_bytes or _operations(request) > FEW_OPERATIONS

    def _queue_of(self, request: WriteRequest) -> deque[WriteRequest]:
        return self.long_writes if self.is_long(request) else self.writes

    def take_writes(self, long_bytes: int = 0) -> list[WriteRequest]:
        """Take writes that are about to be proposed here: all short ones, then long ones.

        Args:
            long_bytes: For how much of long ones there is room, see ``weight_of``. The last one may need
                more.
        """
        batch = [request for request in self.writes if request in self._open]
        self.writes.clear()
        while self.long_writes and long_bytes > 0:
            request = self.long_writes.popleft()
            if request in self._open:
                long_bytes -= weight_of(request)
                batch.append(request)
        self._has_local_only &= bool(self.reads or self.long_writes)
        return batch

    def take_reads(self, stage: int) -> list[ReadRequest]:
        """Take all reads that wait, in order, to where ``stage`` says."""
        batch = list(self.reads)
        self.reads.clear()
        self._has_local_only &= bool(self.writes or self.long_writes)
        for read in batch:
            read.stage = stage
        return batch

    def put_back(self, requests: Sequence[Request]) -> None:
        """Certainly not appended and not answered: wait again, before all others, until the deadline."""
        for request in reversed(requests):
            if request not in self._open:
                continue
            if self._closed:
                self.finish(request, None, NoLeader(STOPPING))
                continue
            request.stage = QUEUED
            self._earliest = min(self._earliest, request.deadline)
            if isinstance(request, WriteRequest):
                self._queue_of(request).appendleft(request)
            else:
                self.reads.appendleft(request)

    def fail_local_only(self, error: Callable[[], KvnodeError]) -> None:
        """This node does not lead: fail what may not be forwarded (RC-59, RC-61)."""
        if not self._has_local_only:
            return
        self._has_local_only = False
        queued: list[Request] = [*self.writes, *self.long_writes, *self.reads]
        failed = [request for request in queued if request.local_only]
        self._keep(lambda request: not request.local_only)
        for request in failed:
            self.finish(request, None, error())

    def _keep(self, wanted: Callable[[Request], bool]) -> None:
        """Drop the others from the queues, keeping the order."""
        self.writes = deque(filter(wanted, self.writes))
        self.long_writes = deque(filter(wanted, self.long_writes))
        self.reads = deque(filter(wanted, self.reads))

    # -- writes in the log ------------------------------------------------------------------------

    def proposed(self, index: Index, term: Term, request: WriteRequest) -> None:
        """``request`` is the log's entry ``index`` of ``term`` now."""
        request.stage = IN_LOG
        former = self._proposed.get(index)
        self._proposed[index] = (term, request)
        if former is not None:
            # Its entry was cut off here, under another leader. Somebody else may still hold it and
            # bring it back, so nobody can say (RC-58).
            lost = LeadershipLost("leadership lost while committing log")
            self.finish(former[1], None, lost)

    def at(self, index: Index, term: Term) -> WriteRequest | None:
        """The request that became this entry, if it was made here."""
        found = self._proposed.get(index)
        return found[1] if found is not None and found[0] == term else None

    def applied(self, index: Index, term: Term, result: Result) -> None:
        """The entry ``index`` of ``term`` was applied: answer whoever waits for that index."""
        found = self._proposed.pop(index, None)
        if found is None:
            return
        proposed_term, request = found
        if proposed_term == term:
            self.finish(request, result)
        else:
            # Another leader's entry took the place and is committed: ours can never be.
            lost = LeadershipLost("leadership lost while committing log", took_effect="no")
            self.finish(request, None, lost)

    def skipped_to(self, index: Index) -> None:
        """A snapshot replaced the log up to ``index``: what became of writes there is unknown."""
        for at in [known for known in self._proposed if known <= index]:
            _, request = self._proposed.pop(at)
            self.finish(request, None, LeadershipLost("leadership lost while committing log"))

    @property
    def has_proposed(self) -> bool:
        """Whether anybody waits for an entry in the log."""
        return bool(self._proposed)

    @property
    def waits_for_store(self) -> bool:
        """Whether anybody waits for an entry to be applied here."""
        return bool(self._awaiting_store or self._proposed)

    # -- reads that wait for the store --------------------------------------------------------------

    def await_store(self, index: Index, reads: list[ReadRequest]) -> None:
        """Hold confirmed reads until ``index`` is applied here."""
        reads = [read for read in reads if read in self._open]
        if reads:
            for read in reads:
                read.stage = AWAITS_STORE
            self._awaiting_count += 1
            heapq.heappush(self._awaiting_store, (index, self._awaiting_count, reads))

    def take_readable(self, applied_index: Index) -> list[ReadRequest]:
        """Take out the reads whose index is applied: they may look at the store now."""
        ready: list[ReadRequest] = []
        while self._awaiting_store and self._awaiting_store[0][0] <= applied_index:
            ready += heapq.heappop(self._awaiting_store)[2]
        return ready

    # -- time and the end -----------------------------------------------------------------------------

    def sweep(self, now: float, committed: int = 0, *, has_leader: bool = False) -> None:
        """Answer everything whose deadline has passed.

        A write on its way to the leader has no deadline here: the transport ends it, and only then is
        known whether it may have arrived. Nor has one whose entry is committed: it takes effect, and
        when that is done, however long it takes, its result is known.

        ``has_leader``: somebody leads, so what still waits has not found its turn there.
        """
        if now < self._earliest:
            return
        certain = {r for index, (_, r) in self._proposed.items() if index <= committed}
        timed = [r for r in self._open if r not in certain and not _is_sent_write(r)]
        late = [r for r in timed if r.deadline <= now]
        gone = set(late)
        long = gone.intersection(self.long_writes)
        self._earliest = min((r.deadline for r in timed if r not in gone), default=float("inf"))
        if not late:
            return
        self._keep(lambda request: request not in gone)
        for index in [i for i, (_, request) in self._proposed.items() if request in gone]:
            del self._proposed[index]
        for _, _, reads in self._awaiting_store:
            reads[:] = [read for read in reads if read not in gone]
        self._awaiting_store = [item for item in self._awaiting_store if item[2]]
        heapq.heapify(self._awaiting_store)
        for request in late:
            if has_leader and request in long:
                error: KvnodeError = Overloaded("too many large writes are waiting")
            else:
                error = _timeout(request, has_leader=has_leader)
            self.finish(request, None, error)

    def fail_all(self) -> None:
        """The node stops: nobody may be left waiting, wherever the request is, and nobody comes in."""
        self._closed = True
        self.writes.clear()
        self.long_writes.clear()
        self.reads.clear()
        self._proposed.clear()
        self._awaiting_store.clear()
        for request in list(self._open):
            error: KvnodeError = NoLeader(STOPPING)
            if request.stage == IN_LOG or _is_sent_write(request):
                error = LeadershipLost("this node stopped before the write was known")
            self.finish(request, None, error)


def weight_of(request: WriteRequest) -> int:
    """Return how long a write delays those behind it, as a number of bytes that take as long."""
    return len(request.data) + OPERATION_BYTES * _operations(request)


def _operations(request: WriteRequest) -> int:
    """Return how many a transaction has; 0 for any other write."""
    if type(request.command) is KvSet:
        return 0
    command = without_permit(request.command)
    if isinstance(command, Idempotent):
        command = command.command
    return len(command.ops) if isinstance(command, Txn) else 0


def _is_sent_write(request: Request) -> bool:
    return request.stage == SENT and isinstance(request, WriteRequest)


def _unsure(value: Any, error: KvnodeError | None) -> tuple[Any, KvnodeError | None]:
    """What to say of a write that was sent before, and may have taken effect then."""
    if error is None:
        answer = value.value
        if isinstance(answer, Refused) and answer.reason == RefusalReason.NOT_KEPT:
            text = f"it was executed at index {answer.number}, and its answer is lost"
        elif isinstance(answer, Refused) and answer.reason == RULES_CHANGED:
            text = "an earlier try may have taken effect (the access rules have changed since)"
        else:
            return value, None
    elif isinstance(error, NotNow) and error.took_effect == "unknown":
        return None, error
    else:
        text = f"an earlier try may have taken effect ({error})"
    return None, Timeout(text, took_effect="unknown")


def _timeout(request: Request, *, has_leader: bool) -> KvnodeError:
    """What to say when the deadline has passed, by where the request is."""
    if request.stage == IN_LOG:
        text = "the write was not confirmed in time; its outcome is unknown"
        return Timeout(text, took_effect="unknown")
    if request.stage == KEPT:
        return Timeout("other large writes took too long; nothing was changed", took_effect="no")
    if request.stage == AWAITS_STORE:
        return Timeout("this node could not catch up in time", took_effect="no")
    if request.stage in (IN_CORE, SENT):
        return Timeout("the leader was not confirmed in time", took_effect="no")
    if has_leader:
        return Timeout("the leader did not get to it in time", took_effect="no")
    return NoLeader("No cluster leader")
