"""Tracks requests while they wait for a leader, for a commit, or for the store to catch up.

Every request completes exactly once, through ``PendingRequests.finish``, which ignores any second
result. All pending requests share one limit on their number and one on their size (RC-67).
"""

import heapq
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from kvnode.errors import (
    KvnodeError,
    LeadershipLost,
    NoLeader,
    NotNow,
    Overloaded,
    Timeout,
)
from kvnode.server.core.raft.types import Index, Term
from kvnode.server.core.store.commands.acl import RULES_CHANGED
from kvnode.server.core.store.commands.base import Command, unwrap
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.kv_batch import KvBatch
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.txn import Txn
from kvnode.server.core.store.results import RefusalReason, Refused, Result
from kvnode.server.replication.replica.unavailable import stopping_error

REQUEST_OVERHEAD: Final = 256
"""Bytes counted per request in addition to its data."""
OPERATION_BYTES: Final = 12 * 1024
"""One operation of a transaction takes about as long as this many bytes of a value."""
FEW_OPERATIONS: Final = 8
"""A transaction with more operations is a long write, regardless of its size."""
_COPY_OPERATIONS: Final = 512 * 1024 // OPERATION_BYTES
"""A copy weighs as much as a large value. Otherwise thousands could be committed before the first one has
used any disk space.
"""

# The stages of a pending request. They are plain integers because they are on the hot path.
QUEUED: Final = 0
"""Waiting in a queue; definitely not appended."""
IN_CORE: Final = 1
"""A read that the core is confirming."""
IN_LOG: Final = 2
"""A write that has been appended to this node's log."""
SENT: Final = 3
"""Forwarded to the leader, and waiting for its response."""
AWAITS_STORE: Final = 4
"""A confirmed read that is waiting for the store to apply its read index."""
DEFERRED: Final = 5
"""A large delete that the leader has deferred; definitely not appended."""


class WriteRequest:
    """A pending write: one command and its callback."""

    __slots__ = (
        "command",
        "data",
        "deadline",
        "done",
        "forward_alone",
        "is_batched",
        "local_only",
        "may_have_run",
        "stage",
    )

    def __init__(
        self,
        command: Command,
        data: bytes,
        done: Callable[[Result | None, KvnodeError | None], None],
        deadline: float,
        *,
        local_only: bool = False,
        is_batched: bool = False,
    ) -> None:
        """Create a queued write.

        ``local_only``: fail instead of forwarding if this node is not the leader. This is set for
        writes that a peer has already forwarded (RC-59) and for writes from the leader's timers
        (RC-61).

        ``is_batched``: the write arrived in a batch with others, and they share one response.
        """
        self.command = command
        self.data = data
        self.done = done
        self.deadline = deadline
        self.local_only = local_only
        self.is_batched = is_batched
        self.stage = QUEUED
        self.forward_alone = False
        """Whether to forward this write in its own request, because the leader rejected it in a batch."""
        self.may_have_run = False
        """Whether an earlier attempt may have taken effect. If so, every error has an unknown outcome."""


class ReadRequest:
    """A pending linearizable read, or a peer's request for a read index."""

    __slots__ = ("by_lease", "deadline", "done", "local_only", "stage")

    def __init__(
        self,
        done: Callable[[Any, KvnodeError | None], None],
        deadline: float,
        *,
        local_only: bool = False,
        by_lease: bool = False,
    ) -> None:
        """Create a queued read.

        ``local_only``: the caller wants only the read index. ``done`` receives it once it is confirmed,
        or an error if this node is not the leader.

        ``by_lease``: a leader that holds a lease may skip the read round.
        """
        self.done = done
        self.deadline = deadline
        self.local_only = local_only
        self.by_lease = by_lease
        self.stage = QUEUED


PendingRequest = WriteRequest | ReadRequest


class PendingRequests:
    """All requests on this node that have not completed yet."""

    def __init__(
        self,
        count_max: int,
        bytes_max: int,
        *,
        long_bytes: int = 4096,
        callback_failed: Callable[[BaseException], None] = lambda _error: None,
    ) -> None:
        """The limits apply to all requests together. A write above ``long_bytes`` is a long write."""
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._long_bytes = long_bytes
        self.count = 0
        self.bytes = 0
        self.write_count = 0
        """The part of ``count`` that are writes."""
        self.reads_admitted = 0
        self.writes_failed = 0
        self.writes: deque[WriteRequest] = deque()
        """Short writes that have not been proposed or forwarded. A requeued write may be completed by a
        late response while it is here, so check ``is_open`` before dispatching it.
        """
        self.long_writes: deque[WriteRequest] = deque()
        """Long writes have their own queue, so that short writes can overtake them."""
        self.reads: deque[ReadRequest] = deque()
        """Reads that have not been passed to the core or forwarded."""
        self._open: dict[PendingRequest, None] = {}
        self._has_local_only = False
        """Whether the queues may contain a ``local_only`` request. Avoids a scan in every cycle."""
        self._proposed: dict[Index, tuple[Term, WriteRequest]] = {}
        self._awaiting_store: list[tuple[Index, int, list[ReadRequest]]] = []
        self._awaiting_count = 0
        self._earliest = float("inf")
        """A lower bound on all deadlines, which lets most sweeps return immediately."""
        self._closed = False
        self._callback_failed = callback_failed

    # -- admission and completion -------------------------------------------------------------------

    def admit(self, request: PendingRequest, *, queued: bool = True) -> None:
        """Start tracking a request.

        Args:
            request: The request, which ``finish`` will complete.
            queued: False for a leader's own write that is proposed directly and is exempt from limits.

        Raises:
            Overloaded: A limit has been reached. The request was not admitted.
            NoLeader: The node is stopping. The request was not admitted.
        """
        if self._closed:
            raise stopping_error()
        if queued and (self.count >= self._count_max or self.bytes >= self._bytes_max):
            raise Overloaded("too many requests are waiting on this node")
        self.count += 1
        self.bytes += REQUEST_OVERHEAD
        self._open[request] = None
        self._has_local_only |= request.local_only
        self._earliest = min(self._earliest, request.deadline)
        if isinstance(request, WriteRequest):
            self.write_count += 1
            self.bytes += len(request.data)
            if queued:
                self._queue_of(request).append(request)
        else:
            self.reads_admitted += 1
            self.reads.append(request)

    def finish(self, request: PendingRequest, value: Any, error: KvnodeError | None = None) -> None:
        """Complete a request, unless it has already completed.

        An exception from its callback is reported to ``callback_failed`` and does not reach the driver.
        """
        if request not in self._open:
            return
        del self._open[request]
        self.count -= 1
        self.bytes -= REQUEST_OVERHEAD
        if isinstance(request, WriteRequest):
            self.write_count -= 1
            self.bytes -= len(request.data)
            if request.may_have_run:
                value, error = _after_uncertain_attempt(value, error)
            if isinstance(error, NotNow):
                self.writes_failed += 1
        try:
            request.done(value, error)
        except Exception as failure:  # noqa: BLE001  # reported; must not affect other requests
            self._callback_failed(failure)

    def set_deadline(self, request: PendingRequest, deadline: float) -> None:
        """Change the deadline of an admitted request. The new one may be earlier."""
        request.deadline = deadline
        self._earliest = min(self._earliest, deadline)

    def extend_confirmed_reads(self, deadline: float) -> None:
        """Let the reads that wait only for the store do so until at least ``deadline``."""
        for _, _, reads in self._awaiting_store:
            for read in reads:
                read.deadline = max(read.deadline, deadline)

    def is_open(self, request: PendingRequest) -> bool:
        """Whether the request is still pending."""
        return request in self._open

    # -- the queues -------------------------------------------------------------------------------

    @property
    def has_queued(self) -> bool:
        """Whether any request is waiting to be proposed, confirmed or forwarded."""
        return bool(self.writes or self.reads or self.long_writes)

    def is_long(self, request: WriteRequest) -> bool:
        """Whether a write belongs in ``long_writes``."""
        return len(request.data) > self._long_bytes or _operations(request) > FEW_OPERATIONS

    def _queue_of(self, request: WriteRequest) -> deque[WriteRequest]:
        return self.long_writes if self.is_long(request) else self.writes

    def take_writes(self, long_bytes: int = 0) -> list[WriteRequest]:
        """Dequeue the writes to propose: all short writes, followed by some long ones.

        Args:
            long_bytes: The total weight (``weight_of``) of long writes to take. The last may exceed it.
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
        """Dequeue all reads in order, and move them to ``stage``."""
        batch = list(self.reads)
        self.reads.clear()
        self._has_local_only &= bool(self.writes or self.long_writes)
        for read in batch:
            read.stage = stage
        return batch

    def put_back(self, requests: Sequence[PendingRequest]) -> None:
        """Return requests that are safe to retry to the front of their queues, with the same deadlines."""
        for request in reversed(requests):
            if request not in self._open:
                continue
            if self._closed:
                self.finish(request, None, stopping_error())
                continue
            request.stage = QUEUED
            self._has_local_only |= request.local_only
            self._earliest = min(self._earliest, request.deadline)
            if isinstance(request, WriteRequest):
                self._queue_of(request).appendleft(request)
            else:
                self.reads.appendleft(request)

    def fail_local_only(self, error: Callable[[], KvnodeError]) -> None:
        """Fail the queued ``local_only`` requests because this node is not the leader (RC-59, RC-61)."""
        if not self._has_local_only:
            return
        self._has_local_only = False
        queued: list[PendingRequest] = [*self.writes, *self.long_writes, *self.reads]
        failed = [request for request in queued if request.local_only]
        self._keep(lambda request: not request.local_only)
        for request in failed:
            self.finish(request, None, error())

    def fail_queued(self, error: Callable[[], KvnodeError]) -> None:
        """Fail the requests that are waiting to be proposed, confirmed or forwarded."""
        queued: list[PendingRequest] = [*self.writes, *self.long_writes, *self.reads]
        self._keep(lambda _request: False)
        for request in queued:
            self.finish(request, None, error())

    def _keep(self, wanted: Callable[[PendingRequest], bool]) -> None:
        """Filter the queues, preserving their order."""
        self.writes = deque(filter(wanted, self.writes))
        self.long_writes = deque(filter(wanted, self.long_writes))
        self.reads = deque(filter(wanted, self.reads))

    # -- writes in the log ------------------------------------------------------------------------

    def proposed(self, index: Index, term: Term, request: WriteRequest) -> None:
        """Record that ``request`` was appended to the log at ``index`` in ``term``."""
        request.stage = IN_LOG
        former = self._proposed.get(index)
        self._proposed[index] = (term, request)
        if former is not None:
            # Another leader truncated the former entry from this log. Some other node may still have it
            # and commit it, so its outcome is unknown (RC-58).
            lost = LeadershipLost("leadership lost while committing log")
            self.finish(former[1], None, lost)

    def at(self, index: Index, term: Term) -> WriteRequest | None:
        """Return the request that proposed a log entry, or None if no local request is waiting for it."""
        found = self._proposed.get(index)
        return found[1] if found is not None and found[0] == term else None

    def applied(self, index: Index, term: Term, result: Result) -> None:
        """Complete the write that was proposed at ``index``, now that an entry there has been applied."""
        found = self._proposed.pop(index, None)
        if found is None:
            return
        proposed_term, request = found
        if proposed_term == term:
            self.finish(request, result)
        else:
            # Another leader's entry was committed at this index, so this write never can be.
            lost = LeadershipLost("leadership lost while committing log", took_effect="no")
            self.finish(request, None, lost)

    def skipped_to(self, index: Index) -> None:
        """Fail the writes up to ``index`` with an unknown outcome, because a snapshot replaced them."""
        for at in [known for known in self._proposed if known <= index]:
            _, request = self._proposed.pop(at)
            self.finish(request, None, LeadershipLost("leadership lost while committing log"))

    @property
    def has_proposed(self) -> bool:
        """Whether any write is waiting for its log entry to be applied."""
        return bool(self._proposed)

    @property
    def waits_for_store(self) -> bool:
        """Whether any read or write is waiting for an entry to be applied on this node."""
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
        """Remove and return the confirmed reads whose read index has been applied."""
        ready: list[ReadRequest] = []
        while self._awaiting_store and self._awaiting_store[0][0] <= applied_index:
            ready += heapq.heappop(self._awaiting_store)[2]
        return ready

    # -- timeouts and shutdown ----------------------------------------------------------------------

    def sweep(
        self,
        now: float,
        committed: int = 0,
        *,
        has_leader: bool = False,
        no_leader: Callable[[], NoLeader] = NoLeader,
    ) -> None:
        """Fail the requests whose deadline has passed.

        Two kinds of write are exempt. A forwarded write is timed out by the transport, which alone
        knows whether it may have arrived. A committed write will take effect, so it waits for its
        result however long that takes.

        ``has_leader`` selects the error for a queued request: a timeout or overload instead of
        the one that ``no_leader`` returns.
        """
        if now < self._earliest:
            return
        committed_writes = {r for index, (_, r) in self._proposed.items() if index <= committed}
        timed = [r for r in self._open if r not in committed_writes and not _is_sent_write(r)]
        expired = [r for r in timed if r.deadline <= now]
        expired_set = set(expired)
        long = expired_set.intersection(self.long_writes)
        self._earliest = min(
            (r.deadline for r in timed if r not in expired_set), default=float("inf")
        )
        if not expired:
            return
        self._keep(lambda request: request not in expired_set)
        for index in [i for i, (_, request) in self._proposed.items() if request in expired_set]:
            del self._proposed[index]
        for _, _, reads in self._awaiting_store:
            reads[:] = [read for read in reads if read not in expired_set]
        self._awaiting_store = [item for item in self._awaiting_store if item[2]]
        heapq.heapify(self._awaiting_store)
        for request in expired:
            if has_leader and request in long:
                error: KvnodeError = Overloaded("too many large writes are waiting")
            else:
                error = _timeout(request, no_leader, has_leader=has_leader)
            self.finish(request, None, error)

    def fail_all(self) -> None:
        """Fail every pending request and reject new ones, because the node is stopping."""
        self._closed = True
        self.writes.clear()
        self.long_writes.clear()
        self.reads.clear()
        self._proposed.clear()
        self._awaiting_store.clear()
        for request in list(self._open):
            error: KvnodeError = stopping_error()
            if request.stage == IN_LOG or _is_sent_write(request):
                error = LeadershipLost("this node stopped before the write was confirmed")
            self.finish(request, None, error)


def weight_of(request: WriteRequest) -> int:
    """Estimate how long a write delays later ones, expressed as an equivalent number of bytes."""
    return len(request.data) + OPERATION_BYTES * _operations(request)


def _operations(request: WriteRequest) -> int:
    """Return the number of operations of a transaction, its equivalent for a copy, or else 0."""
    if type(request.command) is KvSet:
        return 0
    command = unwrap(request.command)
    if isinstance(command, KvCopy):
        return _COPY_OPERATIONS
    if isinstance(command, KvBatch):
        return len(command.writes)
    return len(command.ops) if isinstance(command, Txn) else 0


def _is_sent_write(request: PendingRequest) -> bool:
    return request.stage == SENT and isinstance(request, WriteRequest)


def _after_uncertain_attempt(
    value: Any, error: KvnodeError | None
) -> tuple[Any, KvnodeError | None]:
    """Adjust the outcome of a retried write whose earlier attempt may have taken effect."""
    if error is None:
        result = value.value
        if isinstance(result, Refused) and result.reason == RefusalReason.NOT_KEPT:
            message = f"the write was executed at index {result.number}, but its result is lost"
        elif isinstance(result, Refused) and result.reason == RULES_CHANGED:
            message = "an earlier attempt may have taken effect (the ACLs have changed since)"
        else:
            return value, None
    elif isinstance(error, NotNow) and error.took_effect == "unknown":
        return None, error
    else:
        message = f"an earlier attempt may have taken effect ({error})"
    return None, Timeout(message, took_effect="unknown")


def _timeout(
    request: PendingRequest, no_leader: Callable[[], NoLeader], *, has_leader: bool
) -> KvnodeError:
    """Return the error for a request that timed out, which depends on its stage."""
    if request.stage == IN_LOG:
        message = "the write was not confirmed in time; its outcome is unknown"
        return Timeout(message, took_effect="unknown")
    if request.stage == DEFERRED:
        return Timeout("other large writes took too long; nothing was changed", took_effect="no")
    if request.stage == AWAITS_STORE:
        return Timeout("this node could not catch up in time", took_effect="no")
    if request.stage in (IN_CORE, SENT):
        return Timeout("the leader was not confirmed in time", took_effect="no")
    if has_leader:
        return Timeout("the leader did not process the request in time", took_effect="no")
    return no_leader()
