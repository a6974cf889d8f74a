"""Each turn hands on what waits: to the core if this node leads, else to the leader. What the core says of
reads comes back here.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.catalog.growth import GrowthGuard
from kvnode.errors import KvnodeError, NotLeader, NotNow, Overloaded
from kvnode.ports import JOURNAL_CALLS_MAX, Done
from kvnode.raft.types import Index
from kvnode.replica.codec import MAY_BE_NEW, encode
from kvnode.replica.facade import LINEARIZABLE
from kvnode.replica.node import Node
from kvnode.replica.requests.forwarding import Forwarder
from kvnode.replica.requests.large_deletions import LargeDeletions
from kvnode.replica.requests.pending import (
    IN_CORE,
    PendingRequests,
    ReadRequest,
    WriteRequest,
    weight_of,
)
from kvnode.scheduling.budget import Backlog
from kvnode.scheduling.steps import Steps
from kvnode.store.commands.acl import Permitted, without_permit
from kvnode.store.commands.base import Command
from kvnode.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.store.commands.idempotency import Idempotent
from kvnode.store.commands.kv import KvDeleteTree
from kvnode.store.commands.kv_extra import KvCopy
from kvnode.store.commands.sessions import KvLock, KvPut, SessionDestroy
from kvnode.store.commands.txn import Txn
from kvnode.store.results import Result

_CHECKED: Final = (
    frozenset({KvLock, Txn, KvPut, Idempotent, KvDeleteTree, KvCopy, SessionDestroy, Deregister})
    | {Register}
    | MAY_BE_NEW
)
"""Commands that may lock keys, change many rows or grow the catalog, or that a member may be too old for."""
_REPORTS: Final = frozenset({UpdateCheck, Register, Txn, Idempotent})
"""Commands that may restart the clock of a check."""
STRAGGLER_RATIO: Final = 4
"""At least so many times as many writes are under way as there are stragglers."""
WAITED_FOR_MAX: Final = 256
"""Nobody waits for more writes than these."""
_FEW: Final = 3
"""So many requests do not wait for others."""
_GATHERING_TURNS_MAX: Final = 4
_READS_AT_ONCE: Final = 8
"""Between two looks at the clock."""


class _Arrivals:
    """Whether more requests are just coming in: then one batch takes them all.

    A batch costs about as much for one request as for twenty, and many clients send at about the same time.
    So it waits while each turn of the loop brings more, which is a matter of microseconds.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._seen = 0
        self._turns = 0

    def go_on(self, waiting: int) -> bool:
        """Whether to look again in the next turn, which is then due, at ``waiting`` requests or more."""
        if waiting > max(self._seen, _FEW) and self._turns < _GATHERING_TURNS_MAX:
            self._seen = waiting
            self._turns += 1
            self._node.wake()
            return True
        self._seen = self._turns = 0
        return False


class Dispatcher:
    """Empties the queues of the pending requests."""

    def __init__(
        self,
        node: Node,
        pending: PendingRequests,
        forwarder: Forwarder,
        deletions: LargeDeletions,
        *,
        refusal: Callable[[Command], KvnodeError | None],
        judge_lock: Callable[[KvLock | Txn | KvPut | Idempotent], Result | Command],
        is_overloaded: Callable[[], bool],
        has_lease: Callable[[], bool],
    ) -> None:
        """Start with nothing under way.

        Args:
            node: Whose core gets the requests.
            pending: Where they wait.
            forwarder: Takes them to the leader.
            deletions: Keeps those of large trees for a while.
            refusal: Says why a command that ``MAY_BE_NEW`` may not be proposed.
            judge_lock: Returns what to propose for a command that may lock keys, or what to answer instead.
            is_overloaded: Whether so much waits to be applied that no more may be proposed.
            has_lease: Whether this leader may answer at this moment without asking the others.
        """
        self._node = node
        self._pending = pending
        self._forwarder = forwarder
        self._deletions = deletions
        self._refusal = refusal
        self._judge_lock = judge_lock
        self._is_overloaded = is_overloaded
        self._has_lease = has_lease
        self.on_report: Callable[[Command, int], None] = lambda _command, _index: None
        """Told at which index a report on a check was appended."""
        self._growth = GrowthGuard(node.store)
        self._writes = _Arrivals(node)
        self._reads = _Arrivals(node)
        self._answers = Backlog(node.settings.reads_turn_s, node.scheduler)
        self._long: list[tuple[int, int]] = []
        """Where long writes were appended that may not be applied yet, and their weights."""

    def flush(self) -> None:
        """Hand on everything that waits."""
        node, pending = self._node, self._pending
        deletions = self._deletions
        if not pending.has_queued and not deletions.count:
            return
        raft = node.raft
        if node.is_leader and not raft.is_transferring:
            if deletions.count:
                self._propose_deletion()
            if not self._are_stragglers and not self._writes.go_on(len(pending.writes)):
                self._propose(pending.take_writes(self._room_for_long()))
            if self._can_read and not self._reads.go_on(len(pending.reads)):
                self._confirm(pending.take_reads(IN_CORE))
            return
        if deletions.count:
            deletions.give_back()
        leader = raft.leader_id if not node.is_leader else None
        pending.fail_local_only(lambda: NotLeader(leader))
        if leader is not None and node.transport.connected().get(leader):
            # Soon it is under way, where no deadline counts: what is late must not be sent again and again.
            pending.sweep(node.scheduler.time(), raft.log.commit_index, has_leader=True)
            self._forwarder.flush(leader)

    def propose_stragglers(self) -> None:
        """At each tick, before any timer runs out: who waited for the next writes waits no longer.

        What is under way may take seconds, on a slow disk or behind a long deletion. And no check may expire
        whose report waits here.
        """
        node = self._node
        if self._pending.writes and node.is_leader and not node.raft.is_transferring:
            if self._deletions.count:
                self._propose_deletion()  # its place in the log may be next
            self._propose(self._pending.take_writes())

    def _confirm(self, reads: list[ReadRequest]) -> None:
        """This node leads: let the reads see what is committed by now, by its lease or after a round."""
        raft = self._node.raft
        has_lease = self._has_lease()
        for read in reads:
            if not (has_lease and read.by_lease):
                raft.read_index(read)
        if has_lease:
            self._pending.await_store(raft.log.commit_index, [r for r in reads if r.by_lease])

    def _propose_deletion(self) -> None:
        try:
            due = self._deletions.take_due()
        except Overloaded:
            return  # in a later turn
        self._propose(due)

    @property
    def can_go_on(self) -> bool:
        """Whether a leader could take some of what waits."""
        pending = self._pending
        writes = pending.writes and not self._are_stragglers
        return bool(writes) or self._can_read or self._room_for_long() > 0

    @property
    def _can_read(self) -> bool:
        """Whether reads wait, and need not wait for the end of a round that others have begun.

        The core would take them into the next round at once, and then be busy with a few while many come.
        """
        waiting, under_way = len(self._pending.reads), self._node.raft.read_load
        return bool(waiting) and (waiting + under_way <= _FEW or not under_way or self._has_lease())

    @property
    def _are_stragglers(self) -> bool:
        """Whether the writes that wait are few beside those under way: then they go with the next ones, or
        with the next tick.

        Clients that are answered together come back together, but for a few. These would make every node
        sync and answer once more, each time.
        """
        late = len(self._pending.writes)
        if not late or self._pending.long_writes:
            return False
        log = self._node.raft.log
        return late * STRAGGLER_RATIO <= log.last_index - log.applied_index <= WAITED_FOR_MAX

    def _room_for_long(self) -> int:
        """For how much of the long writes that wait there is room in the log, see ``weight_of``.

        Whatever is appended next is synced, sent and applied behind what is there already.
        """
        if not self._pending.long_writes:
            return 0
        log = self._node.raft.log
        # Another leader may have cut some off.
        self._long = [each for each in self._long if log.applied_index < each[0] <= log.last_index]
        return self._node.settings.unapplied_bytes_max - sum(weight for _, weight in self._long)

    def _propose(self, batch: list[WriteRequest]) -> None:
        node, pending = self._node, self._pending
        if not batch:
            return
        if self._is_overloaded():
            # What is committed waits in memory until it can be applied: there must not be more and more.
            for request in batch:
                pending.finish(request, None, Overloaded("too much is waiting to be applied"))
            return
        data = [request.data for request in batch]
        if any(type(request.command) in _CHECKED for request in batch):
            batch, data = self._check(batch)
            if not batch:
                return
        try:
            if node.journal.pending() >= JOURNAL_CALLS_MAX // 2:
                # As good as a disk that hangs: clients give up, and others come in their place.
                raise Overloaded("the disk does not keep up")  # noqa: TRY301
            last = node.raft.propose(data)
        except Overloaded as error:
            for request in batch:
                pending.finish(request, None, error)
            return
        deadline = node.scheduler.time() + node.settings.request_timeout_s
        first = last.index - len(batch) + 1
        for index, request in zip(range(last.index, 0, -1), reversed(batch), strict=False):
            if not pending.is_long(request):
                break  # they come last
            self._long.append((index, weight_of(request)))
        for offset, request in enumerate(batch):
            pending.set_deadline(request, deadline)
            pending.proposed(Index(first + offset), last.term, request)
            command = without_permit(request.command)
            if type(command) in _REPORTS:
                self.on_report(command, first + offset)

    def _check(self, batch: list[WriteRequest]) -> tuple[list[WriteRequest], list[bytes]]:
        """Reject locks during a lock-delay (RC-62), commands that a member could not read, and catalog writes
        above the limits. Defer the deletions of large trees.

        Returns:
            The requests that remain, and the data to propose for each.
        """
        pending = self._pending
        kept: list[WriteRequest] = []
        data: list[bytes] = []
        for request in batch:
            command = request.command
            if type(command) in MAY_BE_NEW:
                refusal = self._refusal(command)
                if refusal is not None:
                    pending.finish(request, None, refusal)
                    continue
            excess = self._growth.admit(command, self._node.raft.log.last_index + len(kept) + 1)
            if excess is not None:
                pending.finish(request, None, excess)
                continue
            if self._deletions.keep(request):
                continue
            inner = without_permit(command)
            if isinstance(inner, (KvLock, Txn, KvPut, Idempotent)):
                verdict = self._judge_lock(inner)
                if isinstance(verdict, Result):
                    pending.finish(request, verdict)
                    continue
                if verdict is not inner:
                    if isinstance(command, Permitted):
                        verdict = command._replace(command=verdict)
                    request.command = verdict
            data.append(request.data if request.command is command else encode(request.command))
            kept.append(request)
        return kept, data

    def propose_now(self, command: Command, done: Done[Result]) -> None:
        """Append a command of the leader's own at once, before everything that waits.

        What this leader's clock decided stands in the log right behind what the decision knew of: were it
        to wait in the queue, it would come behind a report that had come in time.
        """
        node, pending = self._node, self._pending
        deadline = node.scheduler.time() + node.settings.request_timeout_s
        request = WriteRequest(command, encode(command), done, deadline, local_only=True)
        try:
            pending.admit(request, queued=False)
        except NotNow as error:
            node.scheduler.call_soon(done, None, error)
            return
        refusal = self._refusal(command) if type(command) in MAY_BE_NEW else None
        if refusal is not None:
            pending.finish(request, None, refusal)
            return
        try:
            position = node.raft.propose([request.data])
        except NotNow as error:
            pending.finish(request, None, error)
            return
        pending.proposed(position.index, position.term, request)
        node.wake()

    # -- reads that were given to the core ----------------------------------------------------------

    def reads_confirmed(self, index: Index, reads: list[object]) -> None:
        """A majority has confirmed that this node leads: the reads may see the store as of ``index``."""
        own: list[ReadRequest] = []
        for read in reads:
            assert isinstance(read, ReadRequest)
            if read.local_only:
                self._pending.finish(read, index)
                # The round may not have gone to who asks, and it waits until it knows this commit index.
                self._node.raft.spread_commit()
            else:
                own.append(read)
        self._pending.await_store(index, own)

    def reads_failed(self, reads: list[object]) -> None:
        """This node does not lead any more: ask the next leader, until the deadline. A peer asks it by itself
        (RC-32, RC-59).
        """
        own: list[ReadRequest] = []
        for read in reads:
            assert isinstance(read, ReadRequest)
            if read.local_only:
                self._pending.finish(read, None, NotLeader(self._node.raft.leader_id))
            else:
                own.append(read)
        self._pending.put_back(own)
        self._node.wake()

    def answer_reads(self) -> None:
        """Answer the reads for which the store has caught up."""
        reads = self._pending.take_readable(Index(self._node.store.applied_index))
        if reads:
            self._answers.begin(self._answering(reads))

    def _answering(self, reads: list[ReadRequest]) -> Steps[None]:
        for number, read in enumerate(reads):
            if number and not number % _READS_AT_ONCE:
                yield
            self._pending.finish(read, LINEARIZABLE)
