"""Planted bugs in the Raft core, the journal and the driver."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from kvnode.errors import DiskFailed
from kvnode.server.core.raft import confchange, election, rawnode, read_index, replication
from kvnode.server.core.raft import core as raft_core
from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.log import RaftLog
from kvnode.server.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    InstallSnapshot,
    Message,
    PreVoteReply,
    Vote,
)
from kvnode.server.core.raft.progress import Progress
from kvnode.server.core.raft.quorum import has_majority, majority_index
from kvnode.server.core.raft.types import Entry, HardState, Index, LogId, Membership, NodeId, Role
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.table import HANDLERS
from kvnode.server.core.store.encoding.records import META_KEY
from kvnode.server.replication.disk import raft_log
from kvnode.server.replication.disk.files import FileSystem
from kvnode.server.replication.disk.journal import JournalCore
from kvnode.server.replication.disk.log_format import LogEnd
from kvnode.server.replication.replica import watches
from kvnode.server.replication.replica.requests import pending
from kvnode.server.replication.replica.requests.forwarding import Forwarder
from kvnode.server.replication.replica.state.housekeeping import Housekeeper
from tests.suites.simulation.mutant import plant, replaces
from tests.suites.simulation.node import SimNode
from tests.support.disk import _SimFile
from tests.support.store.memory import MemoryEngine

# -- elections ------------------------------------------------------------------------------------


@replaces(election, "handle_vote", "vote for any log", "RC-12", core=True)
def _grants_any_log(real: Any, core: Core, message: Vote) -> None:
    with mock.patch.object(RaftLog, "is_up_to_date", return_value=True):
        real(core, message)


@replaces(election, "handle_vote", "vote twice in a term", "RC-2", core=True)
def _votes_again(real: Any, core: Core, message: Vote) -> None:
    if core.role is not Role.LEADER:
        core.vote = None
    real(core, message)


@replaces(rawnode.RawNode, "step", "accept messages for another node", "RC-27", core=True)
def _hears_everything(real: Any, raw: rawnode.RawNode, message: Message) -> None:
    real(raw, message._replace(to=raw._core.id))


@replaces(Core, "send", "send before the state is durable", "RC-1", core=True)
def _never_holds(core: Core, message: Message) -> None:
    core.messages.append(message)


# -- replication ----------------------------------------------------------------------------------


@replaces(replication, "advance_commit", "count entries of earlier terms", "RC-21", core=True)
def _counts_old_terms(core: Core) -> bool:
    """``advance_commit`` without the rule of Raft figure 8."""
    voters = core.membership.voters
    if not voters:
        return False
    match_index = {node: progress.match_index for node, progress in core.progress.items()}
    match_index[core.id] = core.log.stable_index
    index = majority_index(voters, match_index)
    if index <= core.log.commit_index:
        return False
    core.log.commit_to(index)
    core.uncommitted_bytes = core.log.bytes_after(core.log.commit_index)
    return True


@replaces(replication, "advance_commit", "count learners", "RC-44", core=True)
def _counts_learners(real: Any, core: Core) -> bool:
    counted = core.membership.voters | core.membership.learners
    majority_of_all = majority_index(
        counted,
        {
            **{node: progress.match_index for node, progress in core.progress.items()},
            core.id: core.log.stable_index,
        },
    )
    if majority_of_all > core.log.commit_index and (core.log.term_at(majority_of_all) == core.term):
        core.log.commit_to(majority_of_all)
        core.uncommitted_bytes = core.log.bytes_after(core.log.commit_index)
        return True
    return real(core)


@replaces(replication, "advance_commit", "count oneself before the sync", "RC-4", core=True)
def _counts_itself_early(real: Any, core: Core) -> bool:
    """Count the leader's own entries toward the majority before they are durable."""
    stable = core.log.stable_index
    core.log.stable_index = core.log.last_index
    try:
        return real(core)
    finally:
        core.log.stable_index = stable


@replaces(RaftLog, "append_after", "truncate on a stale append", "RC-23", core=True)
def _always_truncates(
    real: Any, log: RaftLog, prev: LogId, entries: tuple[Entry, ...]
) -> Index | None:
    """Truncate the log after the request's last entry even without a conflict (RC-23)."""
    matched = real(log, prev, entries)
    if matched is not None and log.commit_index <= matched < log.last_index:
        log._truncate(Index(matched + 1))
    return matched


@replaces(
    replication, "handle_append", "commit entries that are not known to match", "RC-25", core=True
)
def _trusts_commit(real: Any, core: Core, message: AppendEntries) -> None:
    """Adopt the leader's commit index beyond the entries that are known to match (RC-25)."""
    real(core, message)
    core.log.commit_to(min(message.commit_index, core.log.last_index))


# -- reads ----------------------------------------------------------------------------------------


@replaces(read_index, "confirm_rounds", "confirm a read alone", "RC-30", core=True)
def _confirms_alone(core: Core) -> None:
    """Confirm a read round without a quorum (RC-30 c)."""
    while core.open_rounds:
        _, index, reads = core.open_rounds.popleft()
        core.confirmed_reads.append((index, reads))


@replaces(
    read_index, "confirm_rounds", "count the previous read round's responses", "RC-31", core=True
)
def _counts_the_last_quorum(real: Any, core: Core) -> None:
    """Count the previous round's acknowledgements toward the current read round (RC-31)."""
    while core.open_rounds and has_majority(core.membership.voters, core.read_quorum):
        _, index, reads = core.open_rounds.popleft()
        core.confirmed_reads.append((index, reads))
    real(core)


@replaces(read_index, "is_confirmed_by", "a follower of any term confirms", "RC-33", core=True)
def _ignores_the_term(real: Any, core: Core, follower: NodeId, _term: Any) -> Any:
    """Count a follower's request although it has moved on to a later term (RC-33)."""
    return real(core, follower, core.term)


@replaces(read_index, "is_confirmed_by", "one follower is always a quorum", "RC-33", core=True)
def _ignores_the_quorum(core: Core, follower: NodeId, term: Any) -> bool:
    """Give a follower a read index without a round, however many voters there are (RC-33)."""
    is_current = core.role is Role.LEADER and core.log.commit_index >= core.term_start
    return is_current and term == core.term and follower != core.id


@replaces(read_index, "start_round", "read before the term's no-op", "RC-22", core=True)
def _reads_before_noop(real: Any, core: Core) -> None:
    """Serve reads before the term's no-op is committed (RC-22)."""
    start, core.term_start = core.term_start, Index(0)
    try:
        real(core)
    finally:
        core.term_start = start


# -- disk -----------------------------------------------------------------------------------------


@replaces(rawnode.RawNode, "ready", "forget the vote on disk", "RC-2", core=True)
def _forgets_vote(real: Any, self: rawnode.RawNode, *args: Any, **kwargs: Any) -> Any:
    ready = real(self, *args, **kwargs)
    if ready.hard_state is not None:
        ready.hard_state = HardState(ready.hard_state.term, None)
    return ready


@replaces(_SimFile, "sync", "acknowledge a log write without a sync", "RC-1")
def _syncs_nothing(file: Any) -> None:
    """Skip the file sync."""
    file._check()


@replaces(MemoryEngine, "flush", "a flush that flushes nothing", "RC-10")
def _saves_nothing(_engine: Any) -> None:
    """Skip the engine flush."""


@replaces(watches.Watches, "changed", "a deleted tree wakes no watcher", "RC-65")
def _sleeps_through_trees(
    real: Any, self: watches.Watches, index: int, key: bytes, tree: bool
) -> None:
    """Do not notify watchers of a recursive delete (RC-65)."""
    if not tree:
        real(self, index, key, tree)


@replaces(
    pending.PendingRequests, "take_readable", "serve a read before its index is applied", "RC-30"
)
def _releases_early(real: Any, pending: pending.PendingRequests, _applied: Index) -> Any:
    """Serve a read without waiting for the applied index (RC-30 d)."""
    return real(pending, Index(1 << 60))


# -- peer messages --------------------------------------------------------------------------------


@replaces(election, "handle_pre_vote_reply", "count a pre-vote as a vote", "RC-16", core=True)
def _counts_pre_votes(real: Any, core: Core, message: PreVoteReply) -> None:
    """Count a late pre-vote response as a vote (RC-16)."""
    if core.role is Role.CANDIDATE and message.granted and message.term == core.term:
        core.votes.setdefault(message.sender, True)
        election._tally(core)
        return
    real(core, message)


@replaces(
    replication, "_send_heartbeat", "a heartbeat commits beyond the match", "RC-25", core=True
)
def _heartbeat_commits_all(core: Core, node: NodeId, _progress: Progress) -> None:
    """Send a heartbeat whose commit index exceeds the follower's match index (RC-25)."""
    core.send(Heartbeat(core.id, node, core.term, core.log.commit_index, core.read_round))


@replaces(RaftLog, "_truncate", "a replaced membership stays in force", "RC-42", core=True)
def _keeps_memberships(real: Any, log: RaftLog, start: Index) -> None:
    """Keep a membership active after its entry was replaced (RC-42)."""
    kept = list(log._memberships)
    real(log, start)
    log._memberships = kept


@replaces(RaftLog, "_truncate", "believe a write that was cut off", "RC-5", core=True)
def _believes_old_writes(real: Any, log: RaftLog, start: Index) -> None:
    """Accept the completion of a disk write whose entries have since been truncated (RC-5)."""
    tickets = list(log._pending_writes)
    real(log, start)
    log._pending_writes = tickets


@replaces(RaftLog, "take_committed", "apply before it is durable here", "RC-10", core=True)
def _applies_unsynced(real: Any, log: RaftLog, bytes_max: int) -> tuple[Entry, ...]:
    """Apply committed entries before they are durable locally (RC-6)."""
    stable, log.stable_index = log.stable_index, log.last_index
    try:
        return real(log, bytes_max)
    finally:
        log.stable_index = stable


@replaces(Core, "send", "acknowledge unsynced entries", "RC-3", core=True)
def _acknowledges_memory(real: Any, core: Core, message: Message) -> None:
    """Acknowledge entries before they are durable (RC-3)."""
    if isinstance(message, AppendEntriesReply) and core.is_state_durable:
        core.messages.append(message)
    else:
        real(core, message)


@replaces(replication, "_probe_at_base", "a snapshot without asking", "RC-37", core=True)
def _offers_at_once(core: Core, node: NodeId, progress: Progress) -> None:
    """Offer a snapshot without first probing whether the follower needs it (RC-27)."""
    replication._send_snapshot(core, node, progress, core.log.base.index)


@replaces(replication, "_accept", "acknowledge the log's end", "RC-3", core=True)
def _acknowledges_its_end(
    real: Any, core: Core, message: AppendEntries | InstallSnapshot, _matched: Index
) -> None:
    """Acknowledge the end of the log instead of the last index known to match (RC-3)."""
    real(core, message, core.log.last_index)


@replaces(
    replication, "_accept_restored", "acknowledge a snapshot before the reset", "RC-37", core=True
)
def _snapshot_before_disk(real: Any, core: Core, message: InstallSnapshot) -> None:
    """Acknowledge a snapshot before the log reset is durable (RC-37)."""
    held, core.held_messages = core.held_messages, core.messages
    try:
        real(core, message)
    finally:
        core.held_messages = held


@replaces(read_index, "start_round", "a read joins an open round", "RC-31", core=True)
def _joins_open_round(real: Any, core: Core) -> None:
    """Add a read to a round that started before the read arrived (RC-31)."""
    if core.role is Role.LEADER and core.open_rounds:
        core.open_rounds[-1][2].extend(core.waiting_reads)
        core.waiting_reads = []
    real(core)


@replaces(Core, "_drop_leadership", "serve reads when deposed", "RC-32", core=True)
def _serves_reads_when_deposed(real: Any, core: Core) -> None:
    """Serve pending reads on losing leadership instead of failing them (RC-32)."""
    waiting = [*core.waiting_reads, *(read for _, _, reads in core.open_rounds for read in reads)]
    core.waiting_reads = []
    core.open_rounds.clear()
    real(core)
    if waiting:
        core.confirmed_reads.append((core.log.commit_index, waiting))


@replaces(RaftLog, "matches", "append without the term's check", "RC-24", core=True)
def _matches_anything(log: RaftLog, at: LogId) -> bool:
    """Accept an append without checking the previous entry's term (RC-24)."""
    return log.base.index <= at.index <= log.last_index


@replaces(confchange, "_check_change", "overlapping changes of membership", "RC-43", core=True)
def _changes_at_once(core: Core, _new: Membership) -> None:
    """Allow membership changes to overlap and to precede the term's no-op (RC-43)."""


# -- the driver, the journal and the store ----------------------------------------------------------


@replaces(
    JournalCore, "run", "a failed sync counts as done", "RC-8", faults=("disk_error", "power")
)
def _swallows_errors(real: Any, core: JournalCore, operations: Any) -> None:
    """Report a failed write or sync as successful (RC-8)."""
    try:
        real(core, operations)
    except DiskFailed:
        core.failure = None


@replaces(
    MemoryEngine,
    "write",
    "the applied index is not in the batch",
    "RC-6",
    faults=("crash", "power"),
)
def _applied_elsewhere(real: Any, engine: MemoryEngine, batch: Any) -> None:
    """Write the applied index separately from the changes that it covers (RC-6)."""
    real(engine, [item for item in batch if item[0] != META_KEY])


@replaces(
    Forwarder,
    "_batch_failed",
    "send a write of unknown outcome again",
    "RC-59",
    faults=("crash", "cut_isolate", "cut_one_way"),
)
def _retries_unknown(_self: Forwarder, batch: Any, _error: Any) -> Any:
    """Retry a forwarded write whose outcome is unknown (RC-59)."""
    return batch


@replaces(
    Housekeeper,
    "compact_log",
    "compact entries that are not flushed",
    "RC-39",
    faults=("power", "crash_all"),
)
def _drops_unflushed(self: Housekeeper, now: float) -> None:
    """Compact entries that the engine has not flushed yet (RC-39)."""
    node = self._node
    log = node.raft.log
    if (
        log.last_index - log.base.index > node.settings.log_entries_max
        and not self._node.life.is_loading
    ):
        self._drop(Index(node.store.applied_index))


@replaces(
    JournalCore,
    "_save",
    "note an end of the log that is not synced",
    "RC-71",
    faults=("power", "crash_all"),
)
def _notes_the_end_first(
    real: Any, self: JournalCore, hard_state: HardState | None, entries: list[Entry]
) -> None:
    """Record the log's end before syncing, so that a crash looks like corruption (RC-71)."""
    if entries:
        sequence, offset = self._log.end
        offset += sum(size for _, size in raft_log._frames(entries))
        self._hard_state.save(hard_state or self._hard_state.state, LogEnd(sequence, offset))
    real(self, None if entries else hard_state, entries)


@replaces(
    raft_log.SegmentedLog,
    "open",
    "believe whatever end the log has",
    "RC-71",
    faults=("lost_writes",),
)
def _believes_any_end(
    real: Any, fs: FileSystem, directory: str, _synced: LogEnd
) -> tuple[raft_log.SegmentedLog, list[Entry]]:
    """Treat zeroed frames as torn writes even if they were recorded as synced (RC-71)."""
    return real(fs, directory)


@replaces(SimNode, "_new_node_id", "an old id on an empty disk", "RC-49", faults=("wipe", "power"))
def _same_id_again(node: SimNode) -> str:
    """Reuse a node's old ID after its volume was lost (RC-49)."""
    return f"{node.name}.1"


@contextmanager
def _no_noop() -> Iterator[None]:
    """Skip the new leader's no-op entry, and serve reads without it (RC-22)."""
    real = raft_core.Core.append

    def append(core: Core, items: Any) -> Any:
        return core.log.last if items == [(0, b"")] else real(core, items)

    with mock.patch.object(raft_core.Core, "append", append):
        yield


@replaces(HANDLERS, KvSet, "ignore the condition of a cas", "RC-60")
def _set_without_cas(real: Any, transaction: Any, index: int, command: Any) -> Any:
    return real(transaction, index, command._replace(cas=None))


plant("no no-op", "RC-22", _no_noop, core=True)
