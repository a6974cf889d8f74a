"""Raft safety invariants, checked after every event (see ``docs/internals/rules.md``).

``Invariants`` observes the whole cluster. It is notified of durable writes (``disk_*``) and outgoing
messages (``sending``), and inspects a Raft core after each event that affects it (``observe``). The
checks are incremental, so the cost per event does not grow with the log.

- Election Safety: each term has at most one leader, and each node votes at most once per term.
- Log Matching: an (index, term) has the same content and predecessor on every disk.
- Leader Completeness: a new leader has every committed entry.
- State Machine Safety: committed entries never change, and digests are equal at equal indexes.
- Commit rule: an entry is durable on a majority of voters when it is first committed. Learners
  and unsynced copies do not count. A leader counts replicas only for entries of its own term.
- Persist before sending: a message reflects only durable state (RC-1 to RC-3).
- Term, commit index and applied index never decrease.
- Consecutive memberships differ by at most one voter.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from kvnode.server.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    InstallSnapshot,
    Message,
    PreVote,
    PreVoteReply,
    Vote,
    VoteReply,
)
from kvnode.server.core.raft.rawnode import RawNode
from kvnode.server.core.raft.types import (
    Entry,
    EntryKind,
    HardState,
    Index,
    LogId,
    Membership,
    NodeId,
    Role,
    Term,
)


class Violation(AssertionError):
    """An invariant was violated."""


@dataclass
class DurableLog:
    """The known durable state of one node incarnation."""

    term: int = 0
    vote: NodeId | None = None
    base: LogId = field(default_factory=lambda: LogId(0, 0))  # type: ignore[arg-type]
    terms: list[int] = field(default_factory=list)
    """Term of each entry from ``base.index + 1`` on."""

    @property
    def last_index(self) -> int:
        """Index of the last durable entry."""
        return self.base.index + len(self.terms)

    def term_at(self, index: int) -> int | None:
        """Return the term of a durable entry, or None if it is compacted or absent."""
        if index == self.base.index:
            return self.base.term
        position = index - self.base.index - 1
        return self.terms[position] if 0 <= position < len(self.terms) else None


@dataclass
class _Observed:
    """The last observed state of a node's current process."""

    term: int = 0
    commit: int = 0
    applied: int = 0
    role: Role = Role.FOLLOWER


class Invariants:
    """Checks the Raft safety invariants across all nodes."""

    def __init__(self) -> None:
        self.leaders: dict[int, NodeId] = {}
        self.newest_term = 0
        """The highest term that has had a leader."""
        self.votes: dict[tuple[int, NodeId], NodeId] = {}
        self.entries: dict[tuple[int, int], tuple[Entry, int]] = {}
        """Maps (index, term) to the entry and the term of its predecessor."""
        self.committed: list[Entry] = [Entry(Index(0), Term(0), EntryKind.NOOP, b"")]
        """Committed entries by index. Position 0 is a placeholder."""
        self.commit_terms: list[int] = [0]
        """For each index, the term of the leader that committed it. Never decreases."""
        self.digests: dict[int, tuple[str, NodeId]] = {}
        self.disks: dict[NodeId, DurableLog] = {}
        self.membership: Membership | None = None
        """The latest committed membership."""
        self.checked = 0
        self.on_committed: Callable[[Entry], None] = lambda _entry: None
        """Called when an entry is first committed on any node."""
        self.core_of: Callable[[NodeId], RawNode | None] = lambda _node: None
        """Returns the Raft core of a running node."""
        self._lost: dict[NodeId, list[DurableLog]] = {}
        """The contents of disks before they were rolled back."""
        self._memberships: dict[bytes, Membership] = {}
        """Cache of decoded memberships."""
        self._seen: dict[NodeId, _Observed] = {}
        self._writing: dict[NodeId, set[tuple[int, int]]] = {}
        """The (index, term) pairs of each node's writes in progress."""

    @property
    def frontier(self) -> int:
        """The highest index known to be committed anywhere."""
        return len(self.committed) - 1

    # -- the disks ----------------------------------------------------------------------------

    def disk(self, node: NodeId) -> DurableLog:
        """Return the known durable state of a node."""
        found = self.disks.get(node)
        if found is None:
            found = self.disks[node] = DurableLog()
        return found

    def forget_disk(self, node: NodeId) -> None:
        """Record that a volume was rolled back. The node's earlier votes still bind it (RC-54).

        As with a lost volume, its earlier acknowledgements still count toward a majority. The Leader
        Completeness check detects a later leader that lacks those entries.
        """
        old = self.disks.pop(node, None)
        if old is not None:
            self._lost.setdefault(node, []).append(old)

    def disk_hard_state(self, node: NodeId, state: HardState) -> None:
        """Record that a hard state became durable."""
        disk = self.disk(node)
        if state.term < disk.term:
            raise Violation(f"{node}: durable term fell from {disk.term} to {state.term}")
        disk.term, disk.vote = state.term, state.vote
        if state.vote is not None:
            self._voted(node, state.term, state.vote)

    def disk_writing(self, node: NodeId, entries: Iterable[Entry]) -> None:
        """Record the start of a write. After a crash, the disk may hold the new or the old entries."""
        self._writing.setdefault(node, set()).update((e.index, e.term) for e in entries)

    def disk_entries(self, node: NodeId, entries: tuple[Entry, ...] | list[Entry]) -> None:
        """Record that entries became durable, possibly replacing a suffix of the log."""
        disk = self.disk(node)
        self._writing.pop(node, None)
        base, terms, frontier = disk.base, disk.terms, self.frontier
        for entry in entries:
            index, term = entry.index, entry.term
            position = index - base.index - 1
            if position < 0:
                continue
            if position > len(terms):
                raise Violation(f"{node}: entry {entry.id} was saved after a gap")
            if position < len(terms):
                replaced = terms[position]
                if (
                    term != replaced
                    and index <= frontier
                    and self.committed[index].term == replaced
                ):
                    raise Violation(f"{node}: committed entry {index} was overwritten")
                del terms[position:]
            content = (entry, terms[-1] if terms else base.term)
            terms.append(term)
            if self.entries.setdefault((index, term), content) != content:
                raise Violation(f"{node}: log matching: {entry.id} has two contents")

    def disk_base(self, node: NodeId, base: LogId, *, reset: bool) -> None:
        """Record that the log was compacted up to ``base``, or emptied if ``reset`` is set."""
        disk = self.disk(node)
        if base.index > self.frontier or self.committed[base.index].term != base.term:
            raise Violation(f"{node}: log starts at {base}, which is not committed")
        if not reset and base.index < disk.base.index:
            return  # a restart has undone a later compaction, which was postponed for lack of space
        keep = 0 if reset else max(0, disk.last_index - base.index)
        disk.terms = disk.terms[len(disk.terms) - keep :] if keep else []
        disk.base = base

    # -- messages -----------------------------------------------------------------------------

    def sending(self, message: Message) -> None:
        """Check that an outgoing message is backed by the sender's durable state."""
        node = message.sender
        disk = self.disk(node)
        sent_term = message.term
        match message:
            case Heartbeat() | AppendEntries() | InstallSnapshot():
                self._leads(node, message.term)
            case AppendEntriesReply() if not message.rejected:
                self._must_hold(disk, message)
            case Vote():
                self._must_have_voted(disk, node, message.term, node)
            case VoteReply() if message.granted:
                self._must_have_voted(disk, node, message.term, message.to)
            case PreVote():
                sent_term = Term(message.term - 1)
            case PreVoteReply() if message.granted:
                sent_term = Term(0)
            case _:
                pass
        if sent_term > disk.term:
            raise Violation(f"{node} sent term {sent_term}, disk has {disk.term}: {message!r:.200}")

    def _must_have_voted(self, disk: DurableLog, node: NodeId, term: int, whom: NodeId) -> None:
        if disk.term == term and disk.vote != whom:
            raise Violation(f"{node} voted for {whom} in {term}, but its disk has {disk.vote}")
        self._voted(node, term, whom)

    def _must_hold(self, disk: DurableLog, message: AppendEntriesReply) -> None:
        if message.term != disk.term:
            return  # A delayed message from an older term was checked when it was created.
        if message.match_index > disk.last_index:
            raise Violation(
                f"{message.sender} acknowledges {message.match_index}, "
                f"its disk ends at {disk.last_index}"
            )
        leader = self.core_of(message.to)
        if leader is None or leader.role is not Role.LEADER or leader.term != message.term:
            return
        log, index = leader.log, message.match_index
        ours = disk.term_at(index)
        if index > log.last_index or (
            index > log.base.index and ours is not None and log.term_at(index) != ours
        ):
            raise Violation(
                f"{message.sender} acknowledges {index}@{ours}, but its leader's log ends at "
                f"{log.last} and has {log.term_at(index)} there"
            )

    def _voted(self, node: NodeId, term: int, whom: NodeId) -> None:
        first = self.votes.setdefault((term, node), whom)
        if first != whom:
            raise Violation(f"{node} voted twice in term {term}: {first} and {whom}")

    def _leads(self, node: NodeId, term: int) -> None:
        first = self.leaders.setdefault(term, node)
        if first != node:
            raise Violation(f"term {term} has two leaders: {first} and {node}")
        self.newest_term = max(self.newest_term, term)

    # -- state changes ------------------------------------------------------------------------

    def recovered(
        self, node: NodeId, hard_state: HardState, base: LogId, entries: Sequence[Entry]
    ) -> None:
        """Check that a restarted node recovered everything that was known to be durable.

        An interrupted write may have replaced the tail. Any differing entry must come from that write.
        """
        disk, writing = self.disks.get(node), self._writing.pop(node, set())
        if disk is not None:
            fresh = DurableLog(hard_state.term, hard_state.vote, base, [e.term for e in entries])
            self._check_nothing_lost(node, disk, fresh, writing)
            if disk.base.index < base.index:
                self.disk_base(node, base, reset=disk.term_at(base.index) != base.term)
        else:
            self.disks[node] = DurableLog(base=base)
        self.disk_hard_state(node, hard_state)
        self.disk_entries(node, tuple(entries))
        self._seen[node] = _Observed(term=hard_state.term)

    def began(self, node: NodeId, base: LogId, last_index: int) -> None:
        """Check the log that a process starts with, which may begin at a received snapshot.

        A complete snapshot on disk counts as durable even before the log is reset (RC-37).
        """
        disk = self.disk(node)
        if last_index < disk.last_index:
            raise Violation(
                f"{node} begins with a log up to {last_index}; its disk held {disk.last_index}"
            )
        if disk.base.index < base.index:
            self.disk_base(node, base, reset=True)

    @staticmethod
    def _check_nothing_lost(
        node: NodeId, disk: DurableLog, fresh: DurableLog, writing: set[tuple[int, int]]
    ) -> None:
        vote_kept = fresh.vote == disk.vote or disk.vote is None or fresh.term > disk.term
        if fresh.term < disk.term or not vote_kept:
            raise Violation(
                f"{node} recovered term {fresh.term}, vote {fresh.vote}; "
                f"it had {disk.term}, {disk.vote}"
            )
        for index in range(max(fresh.base.index, disk.base.index + 1), disk.last_index + 1):
            held, had = fresh.term_at(index), disk.term_at(index)
            assert had is not None
            if held == had:
                continue
            found = ((i, fresh.term_at(i)) for i in range(index, fresh.last_index + 1))
            if held is None or not all(entry in writing for entry in found):
                raise Violation(
                    f"{node} lost durable entry {index}@{had}; it recovered {held} there, "
                    f"and its log ends at {fresh.last_index}"
                )
            return

    def observe(self, node: NodeId, raw: RawNode) -> None:
        """Check a Raft core after an event that affected it."""
        self.checked += 1
        seen = self._seen.get(node)
        if seen is None:
            seen = self._seen[node] = _Observed(term=raw.term)
        log = raw.log
        if (
            raw.term < seen.term
            or log.commit_index < seen.commit
            or (log.applied_index < seen.applied)
        ):
            raise Violation(f"{node} regressed from {seen} to {raw.describe()}")
        if raw.role is Role.LEADER and (seen.role is not Role.LEADER or seen.term != raw.term):
            self._leads(node, raw.term)
            self._check_leader_completeness(node, raw)
        self._check_active_membership(node, raw)
        if log.commit_index > seen.commit:
            self._commits(node, raw, seen.commit)
        seen.term, seen.role = raw.term, raw.role
        seen.commit, seen.applied = log.commit_index, log.applied_index

    def check_lease_is_exclusive(self, node: NodeId, term: int) -> None:
        """Check that no later term has a leader while this node holds a lease (RC-34)."""
        newest = self.newest_term
        if newest > term:
            leader = self.leaders[newest]
            raise Violation(f"{node} has a lease in term {term}, and {leader} leads term {newest}")

    def check_state_is_dispensable(self, raw: RawNode) -> None:
        """Check that a node without a state lacks a committed entry, so no quorum relies on it (RC-79)."""
        if raw.log.matches(self.committed[-1].id):
            raise Violation(f"{raw.id} holds every committed entry, but has discarded its state")

    def _check_active_membership(self, node: NodeId, raw: RawNode) -> None:
        """Check that the active membership matches its log entry, whether or not that is committed."""
        log, index = raw.log, raw.log.membership_index
        if index == log.base.index:
            return
        entries = log.slice(index, Index(index + 1), 1 << 62) if index <= log.last_index else ()
        if not entries or entries[0].kind != EntryKind.MEMBERSHIP:
            raise Violation(f"{node} uses membership {index}, which is not in its log")
        known = self._memberships.get(entries[0].data)
        if known is None:
            known = self._memberships[entries[0].data] = Membership.decode(entries[0].data)
        if known != log.membership:
            raise Violation(f"{node} uses a membership that differs from {entries[0].id}")

    def _check_leader_completeness(self, node: NodeId, raw: RawNode) -> None:
        """Check Leader Completeness. By Log Matching, the last committed entry is sufficient."""
        # A delayed candidate may still win an older term, and need not have entries committed later.
        index = bisect_left(self.commit_terms, raw.term) - 1
        if raw.log.base.index < index:
            held = raw.log.term_at(Index(index))
            if held != self.committed[index].term:
                raise Violation(f"{node} leads term {raw.term} without committed entry {index}")

    def _commits(self, node: NodeId, raw: RawNode, before: int) -> None:
        log = raw.log
        start = max(before, log.base.index)
        if log.base.index > self.frontier:
            raise Violation(f"{node} starts after {log.base}, which is not committed")
        if start >= log.commit_index:
            return
        entries = log.slice(start + 1, log.commit_index + 1, 1 << 62)  # type: ignore[arg-type]
        known = tuple(self.committed[start + 1 : log.commit_index + 1])
        if entries[: len(known)] != known:
            for entry, first in zip(entries, known, strict=False):
                if entry != first:
                    raise Violation(f"{node} committed {entry!r:.200} instead of {first!r:.200}")
        news = entries[len(known) :]
        for entry in news:
            self.committed.append(entry)
            self.commit_terms.append(max(raw.term, self.commit_terms[-1]))
            if entry.kind == EntryKind.MEMBERSHIP:
                self._new_membership(Membership.decode(entry.data))
            self.on_committed(entry)
        if news:
            self._durable_on_majority(node, raw)
            if raw.role is Role.LEADER and entries[-1].term != raw.term:
                raise Violation(
                    f"{node} leads {raw.term} and committed {entries[-1].id} by counting replicas"
                )

    def _new_membership(self, new: Membership) -> None:
        old = self.membership
        if old is not None and old.voters and len(old.voters ^ new.voters) > 1:
            raise Violation(f"memberships jump from {sorted(old.voters)} to {sorted(new.voters)}")
        self.membership = new

    def _durable_on_majority(self, node: NodeId, raw: RawNode) -> None:
        index = raw.log.commit_index
        term = raw.log.term_at(index)
        for membership in (raw.log.membership_at(index), raw.log.membership):
            held = [
                voter
                for voter in membership.voters
                if any(
                    disk.term_at(index) == term or disk.base.index > index
                    for disk in (self.disk(voter), *self._lost.get(voter, ()))
                )
            ]
            if 2 * len(held) > len(membership.voters):
                return
        raise Violation(f"{node} committed {index}@{term}, which no majority holds durably")

    def applied(self, node: NodeId, index: int, digest: str) -> None:
        """Check that all nodes have the same state digest after applying ``index``."""
        first = self.digests.setdefault(index, (digest, node))
        if first[0] != digest:
            raise Violation(
                f"states differ at {index}: {first[1]} has {first[0]}, {node} has {digest}"
            )


class NoInvariants(Invariants):
    """Disables all checks, for a cloned node that the cluster must ignore."""

    def recovered(self, *_: object) -> None:
        """Do nothing."""

    disk_hard_state = disk_entries = disk_writing = sending = observe = applied = recovered
    began = check_state_is_dispensable = check_lease_is_exclusive = recovered

    def disk_base(self, *_: object, **__: object) -> None:
        """Do nothing."""
