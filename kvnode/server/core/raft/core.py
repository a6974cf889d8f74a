"""The state of one Raft node and its role transitions.

The parts of the protocol (``election``, ``replication``, ``read_index``, ``lease``, ``confchange``) are
functions over this state, so each can be read alongside its section of the paper.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol

from kvnode.server.core.raft.log import RaftLog, entry_bytes
from kvnode.server.core.raft.messages import AppendEntriesReply, Message
from kvnode.server.core.raft.progress import Progress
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
from kvnode.server.core.wire_limits import APPEND_BYTES_MAX, APPEND_ENTRIES_MAX

Tracer = Callable[[str, dict[str, Any]], None]
"""Receives an event name and plain values for each state change. Must not call back into the core."""

new_tuple: Final = tuple.__new__
"""Creates a named tuple in half the time of its constructor."""


class Randomness(Protocol):
    """The part of ``random.Random`` that the core uses."""

    def randrange(self, start: int, stop: int) -> int:
        """Return a random integer in ``[start, stop)``."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """Settings of the Raft core. All limits are per node."""

    node_id: NodeId
    election_ticks: int = 20
    """Election timeouts are drawn from ``[election_ticks, 2 * election_ticks)`` (RC-14)."""
    heartbeat_ticks: int = 2
    """The leader's heartbeat interval. Should be well below ``election_ticks``."""
    read_replica_ticks: int = 5
    """Interval at which a read replica receives entries or a heartbeat; see ``progress``."""
    append_bytes_max: int = APPEND_BYTES_MAX
    """Maximum size of the entries in one AppendEntries. A single entry may exceed it."""
    append_entries_max: int = APPEND_ENTRIES_MAX
    """Maximum number of entries in one AppendEntries."""
    inflight_messages_max: int = 128
    inflight_bytes_max: int = 8 << 20
    """Limits on unacknowledged AppendEntries per follower, in messages and in bytes (RC-68)."""
    uncommitted_bytes_max: int = 64 << 20
    """The leader rejects proposals once its uncommitted entries reach this size (RC-67)."""
    apply_bytes_max: int = 4 << 20
    """Maximum size of the committed entries in one ``Ready``."""
    tick_ms: int = 50
    """Duration of a tick."""
    promise_ms: int = 0
    """The longest lease promise recorded on disk; see ``lease``. The previous process may have given
    such a promise just before it exited, so this process honors one from startup.
    """

    def __post_init__(self) -> None:
        assert 0 < self.heartbeat_ticks < self.election_ticks


class Core:
    """The state of one node: the fields of Raft fig. 2, plus those of the extensions."""

    timeout: int
    """The current election timeout in ticks; see ``redraw_timeout``."""

    def __init__(
        self,
        config: RaftConfig,
        hard_state: HardState,
        log: RaftLog,
        random: Randomness,
        tracer: Tracer,
    ) -> None:
        """Start as a follower with the state loaded from disk."""
        self.config = config
        self.id = config.node_id
        self.log = log
        self.trace = tracer
        self.random = random

        self.term: Term = hard_state.term
        self.vote: NodeId | None = hard_state.vote
        self.durable = hard_state
        """The newest hard state known to be on disk."""

        self.role = Role.FOLLOWER
        self.leader_id: NodeId | None = None
        self.tick_count = 0
        self.elapsed = 0
        """Ticks since this node last heard from the leader, granted a vote or started a campaign."""
        self.votes: dict[NodeId, bool] = {}
        self.last_at_rejection: LogId | None = None
        """The end of the log when this node last rejected a pre-vote because its own log was newer."""

        self.progress: dict[NodeId, Progress] = {}
        """Leader only: the replication state of every other member."""
        self.term_start: Index = Index(0)
        """Leader only: index of this term's no-op (RC-22)."""
        self.uncommitted_bytes = 0
        self.transfer_to: NodeId | None = None
        self.transfer_elapsed = 0

        self.read_round = 0
        self.waiting_reads: list[object] = []
        """Reads that have no round yet, because a round is open or the no-op is uncommitted."""
        self.open_rounds: deque[tuple[int, Index, list[object]]] = deque()
        """Unconfirmed read rounds: round number, read index and reads."""
        self.read_quorum: frozenset[NodeId] = frozenset()
        """Voters that confirmed the last round. Cleared by each regular heartbeat."""
        self.confirmed_reads: list[tuple[Index, list[object]]] = []
        self.failed_reads: list[object] = []

        self.lease_us = 0
        """Leader only: time of the last lease request, on the driver's clock; see ``lease``."""
        self.lease_ended = False
        """Leader only: TimeoutNow was sent, so there is no lease for the rest of the term."""
        self.promise_ms = config.promise_ms
        """The longest lease promise that this node may give."""
        self.promise_wanted_ms = 0
        """The longest lease promise that a leader has requested."""
        self.promised_until = self._ticks_of(config.promise_ms)
        """Before this tick the node neither campaigns nor votes, except in a leadership transfer."""

        self.messages: list[Message] = []
        """Messages that can be sent immediately."""
        self.held_messages: list[Message] = []
        """Messages that must wait until all earlier state changes are durable."""
        self.pending_snapshot: SnapshotMeta | None = None
        self.redraw_timeout()

    # -- membership and lease promises ----------------------------------------------------------

    @property
    def membership(self) -> Membership:
        """The newest membership. It takes effect as soon as it is appended (thesis §4.1, RC-42)."""
        return self.log.membership

    @property
    def is_voter(self) -> bool:
        """Whether this node is a voter in its newest membership (RC-20)."""
        return self.id in self.membership.voters

    @property
    def may_campaign(self) -> bool:
        """Whether this node may start an election: it is a voter, or its newer log can block the voters.

        A node that is being removed may hold the only copy of that entry. When the leader of two nodes
        removes itself, the other node cannot win against the longer log (thesis §4.2.2).

        A learner is asked for its vote by a voter that holds its promotion. If a later leader has
        overwritten that entry on the learner, the voter needs a vote that it can never get. The
        learner then campaigns, until its log changes.

        Neither node counts its own vote, and both step down after their first commit (RC-20, RC-46).
        """
        log = self.log
        if self.last_at_rejection == log.last and self.id in self.membership.learners:
            return True
        return self.is_voter or (
            log.membership_index > log.commit_index
            and self.id in log.membership_at(log.commit_index).voters
        )

    @property
    def is_state_durable(self) -> bool:
        """Whether the current term and vote are on disk, which every outgoing message requires (RC-2)."""
        return self.durable == (self.term, self.vote)

    @property
    def has_promised(self) -> bool:
        """Whether a lease promise currently forbids this node to vote or campaign (RC-34)."""
        return self.tick_count < self.promised_until

    def promise(self, promise_ms: int) -> None:
        """Promise not to vote or campaign for the next ``promise_ms``."""
        until = self.tick_count + self._ticks_of(promise_ms)
        self.promised_until = max(self.promised_until, until)

    def _ticks_of(self, promise_ms: int) -> int:
        """Return a number of ticks that lasts at least ``promise_ms``.

        Two ticks are added: the current one may be almost over, and another can be cut short by a clock
        jump.
        """
        return -(-promise_ms // self.config.tick_ms) + 2 if promise_ms else 0

    def other_voters(self) -> list[NodeId]:
        """Return all voters except this node, sorted."""
        return [node for node in sorted(self.membership.voters) if node != self.id]

    # -- sending ------------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        """Queue a message, and hold it back if it depends on state that is not durable yet.

        Every message carries the term, so the term and vote must be durable (RC-2). A successful
        AppendEntriesReply also requires the acknowledged entries to be durable (RC-3). All other
        messages, in particular the leader's AppendEntries, are sent in parallel with the disk write
        (RC-4, thesis §10.2.1).
        """
        entries_durable = (
            not isinstance(message, AppendEntriesReply)
            or message.rejected
            or message.match_index <= self.log.stable_index
        )
        may_send = self.is_state_durable and entries_durable
        (self.messages if may_send else self.held_messages).append(message)

    # -- roles --------------------------------------------------------------------------------

    def redraw_timeout(self) -> None:
        """Draw a new randomized election timeout (Raft §5.2)."""
        ticks = self.config.election_ticks
        self.timeout = self.random.randrange(ticks, 2 * ticks)

    def become_follower(self, term: Term, leader_id: NodeId | None) -> None:
        """Become a follower in ``term``. The vote is cleared only if the term increases."""
        assert term >= self.term, "the term must not decrease"
        was_leader = self.role is Role.LEADER
        changed = (self.role, self.term, self.leader_id) != (Role.FOLLOWER, term, leader_id)
        if term > self.term:
            self.term = term
            self.vote = None
        if self.role is not Role.FOLLOWER:
            # A former leader or candidate starts a fresh timer. A follower keeps its timer, because
            # only a message from the leader or a granted vote may reset it (RC-14).
            self.elapsed = 0
            self.redraw_timeout()
        self.role = Role.FOLLOWER
        self.leader_id = leader_id
        self.votes = {}
        if was_leader:
            self._drop_leadership()
        if changed:
            self.trace(
                "became_follower",
                {"term": self.term, "index": self.log.last_index, "leader": leader_id or ""},
            )

    def become_pre_candidate(self) -> None:
        """Enter the pre-vote phase, which does not increment the term (thesis §9.6)."""
        assert self.role is not Role.LEADER
        self.role = Role.PRE_CANDIDATE
        self.leader_id = None
        self.votes = {self.id: True}
        self.elapsed = 0
        self.redraw_timeout()
        self.trace("became_pre_candidate", {"term": self.term, "index": self.log.last_index})

    def become_candidate(self) -> None:
        """Become a candidate in the next term. The node's own vote counts once it is durable (RC-2)."""
        assert self.role is not Role.LEADER
        self.role = Role.CANDIDATE
        self.leader_id = None
        self.term = Term(self.term + 1)
        self.vote = self.id
        self.votes = {}
        self.elapsed = 0
        self.redraw_timeout()
        self.trace("became_candidate", {"term": self.term, "index": self.log.last_index})

    def become_leader(self) -> None:
        """Become the leader of the current term and append a no-op (RC-22)."""
        assert self.role is Role.CANDIDATE
        votes = sum(self.votes.values())
        self.role = Role.LEADER
        self.leader_id = self.id
        self.votes = {}
        self.elapsed = 0
        self.read_round = 0
        self.read_quorum = frozenset()
        self.lease_us = 0
        self.lease_ended = False
        self.progress = {}
        self.track_members(Index(self.log.last_index + 1))
        self.uncommitted_bytes = self.log.bytes_after(self.log.commit_index)
        self.append([(EntryKind.NOOP, b"")])
        self.term_start = self.log.last_index
        self.trace(
            "became_leader", {"term": self.term, "index": self.log.last_index, "votes": votes}
        )

    def _drop_leadership(self) -> None:
        """Clear the leader's state and fail pending reads, which can be retried (RC-32)."""
        self.progress = {}
        self.transfer_to = None
        self.uncommitted_bytes = 0
        self.failed_reads.extend(self.waiting_reads)
        for _, _, reads in self.open_rounds:
            self.failed_reads.extend(reads)
        for _, reads in self.confirmed_reads:
            # Reads that are confirmed but not yet returned in a Ready fail too (RC-32).
            self.failed_reads.extend(reads)
        self.waiting_reads = []
        self.open_rounds.clear()
        self.confirmed_reads = []

    def track_members(self, next_index: Index) -> None:
        """Leader: keep one ``Progress`` per other member. New members start at ``next_index``."""
        wanted = [node for node in self.membership.nodes() if node != self.id]
        for node in wanted:
            if node not in self.progress:
                self.progress[node] = Progress(next_index, self.tick_count)
        for node in [known for known in self.progress if known not in wanted]:
            del self.progress[node]
        pace = self.config.read_replica_ticks
        for phase, (node, progress) in enumerate(self.progress.items()):
            progress.phase = phase % pace
            if node in self.membership.read_replicas:
                progress.pace = pace
            else:
                progress.pace = progress.next_tick = 0
        if self.transfer_to is not None and self.transfer_to not in self.membership.voters:
            self.transfer_to = None

    # -- appending ----------------------------------------------------------------------------

    def append(self, items: Sequence[tuple[EntryKind, bytes]]) -> LogId:
        """Leader: append entries in the current term and return the position of the last one."""
        assert self.role is Role.LEADER
        for kind, data in items:
            entry = new_tuple(Entry, (self.log.last_index + 1, self.term, kind, data))
            self.log.append(entry)
            self.uncommitted_bytes += entry_bytes(entry)
        return self.log.last
