"""Passes queued requests to the Raft core on the leader, or to the forwarder on other nodes.

Also handles the core's confirmation or rejection of reads.
"""

from collections.abc import Callable
from typing import Final

from kvnode.common.scheduling.budget import WorkQueue
from kvnode.common.scheduling.steps import Steps
from kvnode.errors import KvnodeError, NotLeader, NotNow, Overloaded
from kvnode.server.core.catalog.cluster_node_guard import check_cluster_node
from kvnode.server.core.catalog.growth import GrowthGuard
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.core.store.commands.base import Command, unwrap
from kvnode.server.core.store.commands.table import DECLARATIONS
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import JOURNAL_CALLS_MAX, Done
from kvnode.server.replication.replica.codec import MAY_BE_NEW, encode, stamp_prefix
from kvnode.server.replication.replica.facade import LINEARIZABLE
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.batching import Arrivals, CommitDelay
from kvnode.server.replication.replica.requests.forwarding import Forwarder
from kvnode.server.replication.replica.requests.large_commands import LargeCommands
from kvnode.server.replication.replica.requests.pending import (
    IN_CORE,
    PendingRequests,
    ReadRequest,
    WriteRequest,
    weight_of,
)
from kvnode.server.replication.replica.requests.space_gate import SpaceGate
from kvnode.server.replication.replica.requests.waves import Wave
from kvnode.server.replication.replica.wall_clock import WallClock

_GUARDED: Final = {
    kind for kind, each in DECLARATIONS.items() if each.locks or each.extents or each.registrations
}
"""Commands that may lock keys, change many rows or grow the catalog."""
_CHECKED: Final = MAY_BE_NEW | _GUARDED
"""Those commands, and the ones that may require a higher feature level."""
_CHECK_UPDATES: Final = {kind for kind, each in DECLARATIONS.items() if each.touches_checks}
"""Commands that may change a health check or restart its TTL."""
_READS_PER_STEP: Final = 8
"""The number of reads served between checks of the time budget."""


class Dispatcher:
    """Drains the queues of pending requests."""

    def __init__(
        self,
        node: NodeContext,
        pending: PendingRequests,
        forwarder: Forwarder,
        large_commands: LargeCommands,
        wave: Wave,
        space_gate: SpaceGate,
        *,
        check_level: Callable[[Command], KvnodeError | None],
        check_lock: Callable[[Command], Result | Command],
        is_overloaded: Callable[[], bool],
        has_lease: Callable[[], bool],
        wall_clock: WallClock,
        may_forward_to: Callable[[NodeId], bool],
    ) -> None:
        """Create a dispatcher.

        Args:
            node: The node whose core receives the requests.
            pending: The request queues.
            forwarder: Sends requests to the leader.
            large_commands: Defers large deletes while they are precomputed.
            wave: Delays reads and forwarding while clients are expected to send more requests.
            space_gate: Rejects or delays the writes for which there is no disk space.
            check_level: Returns an error if a ``MAY_BE_NEW`` command exceeds the cluster's feature level.
            check_lock: Applies lock-delays to a command. Returns the command to propose, or its result.
            is_overloaded: Whether the apply backlog is too large for further proposals.
            has_lease: Whether this leader currently holds a read lease.
            wall_clock: Supplies the time with which entries are stamped.
            may_forward_to: Whether a leader is known to continue this node's history (RC-77).
        """
        self._node = node
        self._pending = pending
        self._forwarder = forwarder
        self._large_commands = large_commands
        self._wave = wave
        self._space_gate = space_gate
        self._check_level = check_level
        self._check_lock = check_lock
        self._is_overloaded = is_overloaded
        self._has_lease = has_lease
        self._wall_clock = wall_clock
        self._may_forward_to = may_forward_to
        self._growth = GrowthGuard(node.store)
        self._writes = Arrivals(node)
        self._reads = Arrivals(node)
        self._delay = CommitDelay(node, pending)
        self._responses = WorkQueue(node.settings.reads_budget_s, node.scheduler)
        self._long: list[tuple[int, int]] = []
        """The log index and weight of each long write that may still be unapplied."""

    def flush(self) -> None:
        """Propose, confirm or forward the queued requests. Below the level floor, they stay queued."""
        node, pending = self._node, self._pending
        large_commands = self._large_commands
        if not pending.has_queued and not large_commands.count:
            return
        raft, delay = node.raft, self._delay
        if node.is_below_floor:
            if not node.is_leader:
                pending.fail_local_only(lambda: NotLeader(raft.leader_id))
            return
        delay.count_reads()
        if node.is_leader and not raft.is_transferring:
            if large_commands.count:
                self._propose_large_command()
            if not delay.holds_writes and not self._writes.should_wait(len(pending.writes)):
                self._propose(pending.take_writes(self._capacity_for_long_writes()))
            if self._can_read and not self._reads.should_wait(len(pending.reads)):
                self._confirm(pending.take_reads(IN_CORE))
            return
        if large_commands.count:
            large_commands.requeue()
        leader = raft.leader_id if not node.is_leader else None
        pending.fail_local_only(lambda: NotLeader(leader))
        if self._wave.is_gathering and not pending.long_writes:
            return
        if leader is not None and node.transport.connected().get(leader):
            # Expire overdue requests first. No deadline applies to a write in flight, so it could
            # otherwise be resent indefinitely.
            pending.sweep(node.scheduler.time(), raft.log.commit_index, has_leader=True)
            if self._may_forward_to(leader):
                sends_writes = bool(pending.writes) and not delay.holds_writes
                self._forwarder.flush(leader, with_short_writes=sends_writes)
                if sends_writes:
                    delay.dispatched()

    def propose_delayed(self) -> None:
        """Propose the short writes that are waiting for a batch. Called on each tick, before timers run.

        Otherwise a check could expire while its update is still queued here.
        """
        node = self._node
        is_leading = node.is_leader and not node.raft.is_transferring
        if self._pending.writes and is_leading and not node.is_below_floor:
            if self._large_commands.count:
                self._propose_large_command()  # its reserved index may be next
            self._propose(self._pending.take_writes())

    def _confirm(self, reads: list[ReadRequest]) -> None:
        """On the leader, obtain a read index for each read, from the lease or from a read round."""
        raft = self._node.raft
        has_lease = self._has_lease()
        for read in reads:
            if not (has_lease and read.by_lease):
                raft.read_index(read)
        if has_lease:
            self._pending.await_store(raft.log.commit_index, [r for r in reads if r.by_lease])

    def _propose_large_command(self) -> None:
        try:
            due = self._large_commands.take_due()
        except Overloaded:
            return  # retry in a later cycle
        self._propose(due)

    @property
    def can_dispatch(self) -> bool:
        """Whether a leader could dispatch any of the queued requests now."""
        pending = self._pending
        if self._node.is_below_floor:
            return False
        writes = pending.writes and not self._delay.holds_writes
        return bool(writes) or self._can_read or self._capacity_for_long_writes() > 0

    @property
    def _can_read(self) -> bool:
        """Whether there are queued reads that need not wait for a wave."""
        return bool(self._pending.reads) and (not self._wave.is_gathering or self._has_lease())

    def _capacity_for_long_writes(self) -> int:
        """Return the total weight of long writes that may be proposed now; see ``weight_of``.

        The limit exists because each new entry is synced, sent and applied after all earlier ones.
        """
        if not self._pending.long_writes:
            return 0
        log = self._node.raft.log
        # Another leader may have truncated some of them.
        self._long = [each for each in self._long if log.applied_index < each[0] <= log.last_index]
        return self._node.settings.unapplied_bytes_max - sum(weight for _, weight in self._long)

    def _propose(self, batch: list[WriteRequest]) -> None:
        node, pending = self._node, self._pending
        if batch:
            batch = self._space_gate.admit(batch)
        if not batch:
            return
        if self._is_overloaded():
            # Committed entries stay in memory until they are applied, so the backlog must be limited.
            for request in batch:
                pending.finish(
                    request, None, Overloaded("too many writes are waiting to be applied")
                )
            return
        data = [request.data for request in batch]
        if any(type(request.command) in _CHECKED for request in batch):
            batch, data = self._check(batch)
            if not batch:
                return
        try:
            if node.journal.pending() >= JOURNAL_CALLS_MAX // 2:
                # The disk is effectively hung. Clients time out and new ones replace them, so the queue
                # would keep growing.
                raise Overloaded("the disk cannot keep up")  # noqa: TRY301
            last = node.raft.propose(self._stamped(data))
        except Overloaded as error:
            for request in batch:
                pending.finish(request, None, error)
            return
        deadline = node.scheduler.time() + node.settings.request_timeout_s
        first = last.index - len(batch) + 1
        for index, request in zip(range(last.index, 0, -1), reversed(batch), strict=False):
            if not pending.is_long(request):
                break  # long writes are at the end of the batch
            self._long.append((index, weight_of(request)))
        for offset, request in enumerate(batch):
            pending.set_deadline(request, deadline)
            pending.proposed(Index(first + offset), last.term, request)
            self._announce(request.command, first + offset)
        self._delay.dispatched()

    def _announce(self, command: Command, index: int) -> None:
        """Report an appended command if it concerns health checks. Call this for every command (RC-61)."""
        inner = unwrap(command)
        if type(inner) in _CHECK_UPDATES:
            for listener in self._node.events.check_update_appended:
                listener(inner, index)

    def _stamped(self, commands: list[bytes]) -> list[bytes]:
        """Prefix encoded commands with the current time."""
        prefix = stamp_prefix(self._wall_clock.time())
        return [prefix + data for data in commands]

    def _check(self, batch: list[WriteRequest]) -> tuple[list[WriteRequest], list[bytes]]:
        """Reject locks during a lock-delay (RC-62), commands that a member could not read, and catalog writes
        that exceed the limits or harm the cluster's node. Defer the deletions of large trees.

        Returns:
            The requests that remain, and the data to propose for each.
        """
        pending = self._pending
        accepted: list[WriteRequest] = []
        data: list[bytes] = []
        for request in batch:
            command = request.command
            if type(command) in MAY_BE_NEW:
                error = self._check_level(command)
                if error is not None:
                    pending.finish(request, None, error)
                    continue
            if type(unwrap(command)) not in _GUARDED:
                data.append(request.data)
                accepted.append(request)
                continue
            catalog_error = check_cluster_node(command, self._node.store) or self._growth.admit(
                command, self._node.raft.log.last_index + len(accepted) + 1
            )
            if catalog_error is not None:
                pending.finish(request, None, catalog_error)
                continue
            if self._large_commands.defer(request):
                continue
            checked = self._check_lock(command)
            if isinstance(checked, Result):
                pending.finish(request, checked)
                continue
            request.command = checked
            data.append(request.data if request.command is command else encode(request.command))
            accepted.append(request)
        return accepted, data

    def propose_now(self, command: Command, done: Done[Result]) -> None:
        """Append a command from the leader's timers immediately, ahead of all queued writes.

        An expiry must directly follow the entries on which it was based. If it were queued, it could be
        appended after a check update that arrived in time, and overwrite it.
        """
        node, pending = self._node, self._pending
        deadline = node.scheduler.time() + node.settings.request_timeout_s
        request = WriteRequest(command, encode(command), done, deadline, local_only=True)
        try:
            pending.admit(request, queued=False)
        except NotNow as error:
            node.scheduler.call_soon(done, None, error)
            return
        level_error = self._check_level(command) if type(command) in MAY_BE_NEW else None
        if level_error is not None:
            pending.finish(request, None, level_error)
            return
        try:
            position = node.raft.propose(self._stamped([request.data]))
        except NotNow as error:
            pending.finish(request, None, error)
            return
        pending.proposed(position.index, position.term, request)
        self._announce(command, position.index)
        node.wake()

    # -- reads that were passed to the core ---------------------------------------------------------

    def reads_confirmed(self, index: Index, reads: list[object]) -> None:
        """Handle reads for which a quorum has confirmed this leader. They wait until ``index`` is
        applied.
        """
        own: list[ReadRequest] = []
        for read in reads:
            assert isinstance(read, ReadRequest)
            if read.local_only:
                self._pending.finish(read, index)
            else:
                own.append(read)
        self._pending.await_store(index, own)

    def reads_failed(self, reads: list[object]) -> None:
        """Handle reads that the core could not confirm because this node lost leadership.

        Local reads are retried with the next leader until their deadline. Forwarded reads fail, and the
        peer retries them (RC-32, RC-59).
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

    def complete_reads(self) -> None:
        """Complete the reads whose read index has been applied."""
        if not self._pending.waits_for_store:
            return
        reads = self._pending.take_readable(Index(self._node.store.applied_index))
        if reads:
            self._responses.begin(self._completing_reads(reads))

    def _completing_reads(self, reads: list[ReadRequest]) -> Steps[None]:
        for number, read in enumerate(reads):
            if number and not number % _READS_PER_STEP:
                yield
            self._pending.finish(read, LINEARIZABLE)
