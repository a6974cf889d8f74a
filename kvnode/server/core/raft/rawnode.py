"""The public interface of the Raft core: inputs are method calls, and outputs are batched in a
``Ready``.

The driver in ``kvnode.server.replication.replica`` follows this contract::

    while node.has_ready():
        ready = node.ready()
        queue ready.snapshot, ready.hard_state, ready.entries for the disk, in this order
        send ready.messages                      # in parallel with the disk write
        apply ready.committed; serve ready.reads; fail ready.failed_reads
        when the disk has completed this Ready: send node.advance(ready)

Several ``Ready`` objects can be waiting for the disk; ``advance`` is called for each, in order. If a
write fails, the node must stop, because a node that forgets its vote is worse than a dead one (RC-8).
"""

from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple, assert_never

from kvnode.errors import InvariantBroken, NotLeader, Overloaded
from kvnode.server.core.raft import confchange, election, lease, read_index, replication
from kvnode.server.core.raft.core import Core, RaftConfig, Randomness, Tracer
from kvnode.server.core.raft.log import RaftLog
from kvnode.server.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Lease,
    LeaseReply,
    Message,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from kvnode.server.core.raft.types import (
    Entry,
    EntryKind,
    HardState,
    Index,
    LogId,
    Membership,
    NodeId,
    Role,
    SnapshotMeta,
    Term,
)


class ReadState(NamedTuple):
    """Reads that can be served linearizably once ``index`` is applied locally (thesis §6.4)."""

    index: Index  # type: ignore[assignment]  # a field, not tuple.index
    reads: list[object]


class Ready:
    """A batch of work for the driver: state to persist, messages to send, entries to apply."""

    def __init__(
        self, core: Core, hard_state: HardState | None, committed: tuple[Entry, ...]
    ) -> None:
        """Collect the core's pending output."""
        self.snapshot: SnapshotMeta | None = core.pending_snapshot
        """A snapshot, already durable, to load. The log on disk must be reset to start after it."""
        self.hard_state = hard_state
        """The term and vote to persist, or None if they are unchanged."""
        self.entries: tuple[Entry, ...] = ()
        """Entries to persist. They replace any persisted entries from the first one's index on."""
        self.messages: list[Message] = core.messages
        """Messages to send immediately."""
        self.committed = committed
        """Entries to apply, in order. They are durable locally and on a majority."""
        self.reads = [ReadState(index, reads) for index, reads in core.confirmed_reads]
        self.failed_reads: list[object] = core.failed_reads
        """Reads that failed because leadership was lost. They can be retried (RC-32)."""
        self.held: list[Message] = core.held_messages
        """Internal: messages that ``RawNode.advance`` returns after the disk write."""

    @property
    def needs_disk(self) -> bool:
        """Whether the driver must write to disk and then call ``advance``; otherwise it must not."""
        return bool(self.snapshot or self.hard_state or self.entries or self.held)


class RawNode:
    """One Raft node without I/O."""

    def __init__(
        self,
        config: RaftConfig,
        *,
        hard_state: HardState,
        base: LogId,
        membership: Membership,
        entries: Sequence[Entry],
        applied_index: Index,
        random: Randomness,
        tracer: Tracer = lambda _event, _fields: None,
    ) -> None:
        """Start from the state loaded from disk.

        Args:
            config: Settings.
            hard_state: Term and vote; ``HardState(0, None)`` on a new node.
            base: The position after which the retained log starts.
            membership: The membership in effect at ``base``.
            entries: The log after ``base``.
            applied_index: The store's applied index, between ``base.index`` and the last index.
            random: Seeded generator for election timeouts.
            tracer: Receives state changes.

        Raises:
            InvariantBroken: The arguments are inconsistent, which means that data on disk was lost.
        """
        log = RaftLog(base, membership, entries)
        if not base.index <= applied_index <= log.last_index:
            raise InvariantBroken(
                f"the store has applied {applied_index}, but the log holds "
                f"{log.first_index} to {log.last_index}"
            )
        if log.last.term > hard_state.term:
            raise InvariantBroken(f"the log ends at {log.last}, after term {hard_state.term}")
        # Applied entries were committed (RC-6).
        log.commit_index = log.applied_index = applied_index
        self._core = Core(config, hard_state, log, random, tracer)
        self._handed_state = hard_state
        self._outstanding: deque[Ready] = deque()

    # -- queries ------------------------------------------------------------------------------

    @property
    def id(self) -> NodeId:
        """This node's id."""
        return self._core.id

    @property
    def term(self) -> Term:
        """Current term."""
        return self._core.term

    @property
    def vote(self) -> NodeId | None:
        """The candidate that this node voted for in the current term, if any."""
        return self._core.vote

    @property
    def role(self) -> Role:
        """Current role."""
        return self._core.role

    @property
    def leader_id(self) -> NodeId | None:
        """The leader of the current term, or None if it is unknown."""
        return self._core.leader_id

    @property
    def log(self) -> RaftLog:
        """The log. Callers must not modify it."""
        return self._core.log

    @property
    def membership(self) -> Membership:
        """The newest membership in the log."""
        return self._core.membership

    @property
    def is_transferring(self) -> bool:
        """Whether a leadership transfer is in progress, during which proposals are rejected."""
        return self._core.transfer_to is not None

    @property
    def has_term_commit(self) -> bool:
        """Leader: whether this term's no-op is committed (RC-22)."""
        core = self._core
        return core.role is Role.LEADER and core.log.commit_index >= core.term_start

    @property
    def read_load(self) -> int:
        """Number of reads that are waiting for confirmation."""
        core = self._core
        return len(core.waiting_reads) + sum(len(reads) for _, _, reads in core.open_rounds)

    def match_index(self, node: NodeId) -> Index:
        """Leader: return the highest index known to be durable on a member, or 0 if it is unknown."""
        core = self._core
        if node == core.id:
            return core.log.stable_index
        progress = core.progress.get(node)
        return progress.match_index if progress else Index(0)

    def lag(self, node: NodeId) -> int:
        """Leader: return the number of entries that a member lacks.

        For a read replica that keeps up, only the entries in flight count.
        """
        core = self._core
        progress, last = core.progress.get(node), core.log.last_index
        if progress is not None and replication.keeps_pace(core, progress):
            last = Index(progress.next_index - 1)
        return last - self.match_index(node)

    def reachable(self) -> frozenset[NodeId]:
        """Return this node and the members heard from within an election timeout; empty on a non-leader."""
        return election.reachable(self._core) if self.role is Role.LEADER else frozenset()

    def is_reachable(self, node: NodeId) -> bool:
        """Whether ``node`` is in ``reachable()``."""
        progress = self._core.progress.get(node)
        if progress is None:
            return self.role is Role.LEADER and node == self.id
        return election.was_heard(self._core, progress)

    def ticks_since_heard(self, node: NodeId) -> int:
        """Leader: return the ticks since a member was last heard from; 0 for this node and non-members."""
        progress = self._core.progress.get(node)
        return self._core.tick_count - progress.heard_tick if progress else 0

    def heard_since(self, tick: int) -> frozenset[NodeId]:
        """Return this node and the members heard from after ``tick`` (see ``ticks``); empty on a
        non-leader.
        """
        core = self._core
        if core.role is not Role.LEADER:
            return frozenset()
        responsive = {
            node for node, progress in core.progress.items() if progress.heard_tick > tick
        }
        return frozenset(responsive | {core.id})

    @property
    def ticks(self) -> int:
        """Ticks since startup."""
        return self._core.tick_count

    def progress_state(self, node: NodeId) -> str:
        """Leader: return a member's replication state: probe, replicate or snapshot. Empty if unknown."""
        progress = self._core.progress.get(node)
        return progress.state.value if progress else ""

    # -- inputs -------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the logical clock by one tick."""
        core = self._core
        core.tick_count += 1
        if core.role is not Role.LEADER:
            election.tick_follower(core)
            return
        election.tick_transfer(core)
        election.check_quorum(core)
        if self.role is Role.LEADER and core.tick_count % core.config.heartbeat_ticks == 0:
            read_index.broadcast_heartbeat(core)
            replication.probe_stalled(core)
        if self.role is Role.LEADER:
            replication.send_to_read_replicas(core)

    def campaign(self) -> None:
        """Start an election now instead of waiting for the election timeout."""
        core = self._core
        if self.role is Role.FOLLOWER and core.may_campaign and not core.has_promised:
            election.campaign(core)

    def forget_leader(self) -> None:
        """Become a follower that knows no leader. A leader steps down."""
        self._core.become_follower(self._core.term, None)

    def propose(self, commands: Sequence[bytes]) -> LogId:
        """Append commands to the log, in order.

        Returns:
            The position of the last command. The others directly precede it, in the same term.

        Raises:
            NotLeader: This node is not the leader, or is transferring leadership. Nothing was appended.
            Overloaded: The uncommitted entries have reached their size limit (RC-67). Nothing was
                appended.
        """
        self._check_proposal()
        return self._core.append([(EntryKind.COMMAND, command) for command in commands])

    def _check_proposal(self) -> None:
        core = self._core
        if core.role is not Role.LEADER:
            raise NotLeader(core.leader_id)
        if core.transfer_to is not None:
            raise NotLeader(None)
        if core.uncommitted_bytes >= core.config.uncommitted_bytes_max:
            raise Overloaded("too many uncommitted writes are waiting for a quorum")

    def fill(self, count: int) -> LogId:
        """Append ``count`` no-ops, so that the next command gets a chosen index.

        Raises:
            NotLeader, Overloaded: As for ``propose``.
        """
        self._check_proposal()
        return self._core.append([(EntryKind.NOOP, b"")] * count)

    def propose_membership(self, new: Membership) -> LogId:
        """Append a new membership; see ``confchange.propose``."""
        position = confchange.propose(self._core, new)
        # The change takes effect immediately, and may remove the voter that an open round is waiting
        # for.
        read_index.confirm_rounds(self._core)
        return position

    def read_index(self, read: object) -> None:
        """Leader: start a ReadIndex request. ``read`` is returned in ``Ready.reads`` or
        ``Ready.failed_reads``.

        Raises:
            NotLeader: This node is not the leader.
        """
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader_id)
        self._core.waiting_reads.append(read)

    def is_confirmed_by(self, follower: NodeId, term: Term) -> bool:
        """Whether a follower's request needs no read round; see ``read_index.is_confirmed_by``."""
        return read_index.is_confirmed_by(self._core, follower, term)

    def report_committed(self, entry: LogId) -> None:
        """Follower: commit up to an entry that a leader has committed, if the log contains it (RC-25)."""
        if self.role is Role.FOLLOWER and self.log.matches(entry):
            self.log.commit_to(entry.index)

    def request_lease(self, now_us: int, promise_ms: int) -> None:
        """Leader: request a lease once per heartbeat interval; see ``lease``. Call this after each
        ``tick``.

        Args:
            now_us: Monotonic time, read before this call. Must not be 0.
            promise_ms: How long the voters are asked not to vote or campaign.
        """
        core = self._core
        if core.role is Role.LEADER and core.tick_count % core.config.heartbeat_ticks == 0:
            lease.request(core, now_us, promise_ms)

    @property
    def leased_since_us(self) -> int:
        """Start of the current lease on the clock passed to ``request_lease``, or 0 if there is no
        lease.
        """
        return lease.since(self._core)

    @property
    def promise_wanted_ms(self) -> int:
        """The longest lease promise that a leader has requested from this node."""
        return self._core.promise_wanted_ms

    def allow_promises(self, promise_ms: int) -> None:
        """Allow promises of up to ``promise_ms``, once that value is on disk
        (``RaftConfig.promise_ms``).
        """
        self._core.promise_ms = promise_ms

    def transfer_leadership(self, target: NodeId) -> None:
        """Leader: start a leadership transfer to another voter. It is aborted after an election
        timeout.

        Raises:
            NotLeader: This node is not the leader.
        """
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader_id)
        election.start_transfer(self._core, target)

    def spread_commit(self) -> None:
        """Leader: send the commit index to the followers that have not received it yet."""
        if self.role is Role.LEADER:
            replication.spread_commit(self._core)

    def hurry(self, node: NodeId) -> None:
        """Leader: send a waiting read replica its committed entries with the next ``Ready``."""
        progress = self._core.progress.get(node)
        if progress is not None:
            progress.hurry()

    def report_unreachable(self, node: NodeId) -> None:
        """Report that the connection to a member broke, so messages may have been lost.

        If the member is the leader, its process has probably exited. This node then stops ignoring vote
        requests and shortens its election timer. If the leader is alive, its next heartbeat reverts
        this, and pre-vote protects it in the meantime (thesis §9.6).
        """
        replication.report_unreachable(self._core, node)
        if node in self._core.read_quorum and self.role is Role.LEADER:
            read_index.broadcast_heartbeat(self._core)
        election.suspect_leader(self._core, node)

    def require_snapshot(self, node: NodeId, committed: LogId) -> None:
        """Report that a member can use only a snapshot; see ``replication.require_snapshot``."""
        if self.role is Role.LEADER:
            replication.require_snapshot(self._core, node, committed)
            self._after_progress()

    def report_snapshot(self, node: NodeId, reached: Index | None) -> None:
        """Report the end of a snapshot stream to a member; see ``replication.report_snapshot``."""
        replication.report_snapshot(self._core, node, reached)

    def compact(self, index: Index) -> tuple[LogId, Membership]:
        """Discard the log entries up to ``index``, which the store must have applied and flushed
        (RC-10).

        Returns:
            The new base and the membership in effect there, for the driver to persist.
        """
        base = self._core.log.compact(index)
        return base, self._core.log.membership_at(base.index)

    # -- messages -----------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Process one message. Messages may be reordered, duplicated or delayed by minutes (RC-27)."""
        core = self._core
        if message.to != core.id:
            return
        if message.term > core.term and not self._adopt_term(message):
            return
        if message.term < core.term and not isinstance(message, PreVote):
            self._respond_to_old_term(message)
            return
        self._handle(message)

    def _adopt_term(self, message: Message) -> bool:
        """Become a follower of a message's higher term (RC-13). Return False to ignore the message."""
        core = self._core
        match message:
            case PreVote():
                return True
            case PreVoteReply() if message.granted:
                return True
            case Vote() if not message.transfer and election.has_active_leader(core):
                # The leader is alive, so a node that lost contact must not disrupt it (thesis §4.2.3).
                return False
            case _:
                from_leader = isinstance(
                    message, AppendEntries | Heartbeat | InstallSnapshot | Lease
                )
                core.become_follower(message.term, message.sender if from_leader else None)
                return True

    def _respond_to_old_term(self, message: Message) -> None:
        """Send the current term to a leader of an older term, so that this node is not stranded (RC-18)."""
        core = self._core
        if isinstance(message, AppendEntries | Heartbeat):
            core.send(HeartbeatReply(core.id, message.sender, core.term, 0))

    def _handle(self, message: Message) -> None:
        core = self._core
        match message:  # the frequent messages come first
            case AppendEntries():
                self._hear_leader(message.sender)
                replication.handle_append(core, message)
            case Heartbeat():
                self._hear_leader(message.sender)
                replication.handle_heartbeat(core, message)
            case AppendEntriesReply():
                replication.handle_append_reply(core, message)
                self._after_progress()
            case HeartbeatReply():
                replication.handle_heartbeat_reply(core, message)
                read_index.confirm_rounds(core)
            case PreVote():
                election.handle_pre_vote(core, message)
            case PreVoteReply():
                election.handle_pre_vote_reply(core, message)
            case Vote():
                election.handle_vote(core, message)
            case VoteReply():
                election.handle_vote_reply(core, message)
            case InstallSnapshot():
                self._hear_leader(message.sender)
                replication.handle_install_snapshot(core, message)
            case Lease():
                self._hear_leader(message.sender)
                lease.handle_lease(core, message)
            case LeaseReply():
                lease.handle_lease_reply(core, message)
            case TimeoutNow():
                election.handle_timeout_now(core, message)
            case _:
                assert_never(message)

    def _hear_leader(self, leader: NodeId) -> None:
        """Follow the sender of a valid leader message and reset the election timer."""
        core = self._core
        if core.role is Role.LEADER:
            raise InvariantBroken(f"{leader} and {core.id} both lead term {core.term}")
        if core.role is not Role.FOLLOWER or core.leader_id != leader:
            core.become_follower(core.term, leader)
        core.elapsed = 0

    def _after_progress(self) -> None:
        core = self._core
        if core.role is Role.LEADER:
            confchange.after_commit(core)
        if core.role is Role.LEADER:
            election.advance_transfer(core)

    # -- outputs ------------------------------------------------------------------------------

    @property
    def has_committed(self) -> bool:
        """Whether there are committed, locally durable entries that no ``Ready`` has returned yet."""
        log = self._core.log
        return min(log.commit_index, log.stable_index) > log.applied_index

    def has_ready(self, *, apply: bool = True) -> bool:
        """Whether ``ready`` would return any work for the same ``apply`` argument."""
        core = self._core
        log = core.log
        return bool(
            core.messages
            or core.held_messages
            or core.pending_snapshot
            or core.confirmed_reads
            or core.failed_reads
            or log.handed_index < log.last_index
            or self._handed_state != (core.term, core.vote)
            or (apply and self.has_committed)
            or (core.waiting_reads and not core.open_rounds and self.has_term_commit)
            or replication.has_appends(core)
        )

    def ready(self, *, apply: bool = True) -> Ready:
        """Take the pending work.

        Args:
            apply: False while the store cannot apply entries, because it is loading a snapshot.
        """
        core = self._core
        if core.role is Role.LEADER:
            read_index.start_round(core)
            replication.send_appends(core)
        state: HardState | None = None
        if self._handed_state != (core.term, core.vote):
            state = self._handed_state = HardState(core.term, core.vote)
        writes = core.log.handed_index < core.log.last_index
        committed = core.log.take_committed(core.config.apply_bytes_max) if apply else ()
        ready = Ready(core, state, committed)
        core.messages, core.held_messages = [], []
        core.confirmed_reads, core.failed_reads = [], []
        core.pending_snapshot = None
        if writes or ready.needs_disk:
            ready.entries = core.log.take_unstable()
            self._outstanding.append(ready)
        return ready

    def advance(self, ready: Ready) -> list[Message]:
        """Report that the disk has completed ``ready`` and every earlier one.

        Returns:
            The messages that can be sent now.
        """
        core = self._core
        assert self._outstanding, "advance without a Ready"
        assert self._outstanding[0] is ready, "advance out of order"
        self._outstanding.popleft()
        core.log.stable_to()
        if ready.hard_state is not None:
            core.durable = ready.hard_state
            election.own_vote_durable(core)
        if core.role is Role.LEADER and replication.advance_commit(core):
            self._after_progress()
        return [message for message in ready.held if self._is_current(message)]

    def _is_current(self, message: Message) -> bool:
        """Whether to send a held message. Vote messages and acknowledgements of a past term are dropped."""
        if isinstance(message, VoteReply | Vote | AppendEntriesReply):
            return message.term == self.term
        return True

    # -- for invariants and status --------------------------------------------------------------

    def describe(self) -> dict[str, Any]:
        """Return the node's state as plain values, for logs and invariant checks."""
        log = self.log
        return {
            "node": self.id,
            "role": self.role.value,
            "term": self.term,
            "leader": self.leader_id or "",
            "base": str(log.base),
            "applied": log.applied_index,
            "commit": log.commit_index,
            "stable": log.stable_index,
            "last": str(log.last),
            "uncommitted_bytes": self._core.uncommitted_bytes,
        }
