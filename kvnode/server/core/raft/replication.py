"""Log replication: sending entries, the commit rule, heartbeats and snapshots (Raft §5.3, §5.4, §7)."""

from kvnode.server.core.raft.core import Core, new_tuple
from kvnode.server.core.raft.log import entry_bytes
from kvnode.server.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
)
from kvnode.server.core.raft.progress import Progress, ProgressState
from kvnode.server.core.raft.quorum import majority_index
from kvnode.server.core.raft.types import Index, LogId, NodeId, Role, SnapshotMeta, Term

_SMALL_PROBE_DIVISOR = 1024
"""A probe of up to this fraction of a full message is repeated with its entries, which saves two round trips
if it was lost. By default that is one packet, and enough for a new leader's first entry.
"""

# -- the leader's side --------------------------------------------------------------------------


def send_appends(core: Core) -> None:
    """Send each follower the entries that it lacks, as far as flow control allows.

    This runs once per ``Ready``, so all proposals of one event-loop iteration share one message per
    follower.
    """
    tick = core.tick_count
    for node, progress in core.progress.items():
        if tick < progress.next_tick:
            continue  # cheap check first: most of hundreds of read replicas are not due
        last = _last_for(core, progress)
        while progress.next_index <= last and _send_append(core, node, progress):
            pass


def has_appends(core: Core) -> bool:
    """Whether ``send_appends`` would send anything."""
    tick = core.tick_count
    return any(
        tick >= progress.next_tick and _has_append(core, progress)
        for progress in core.progress.values()
    )


def _has_append(core: Core, progress: Progress) -> bool:
    return progress.next_index <= _last_for(core, progress) and not _is_paused(core, progress)


def _is_paused(core: Core, progress: Progress) -> bool:
    config = core.config
    return progress.is_paused(config.inflight_messages_max, config.inflight_bytes_max)


def keeps_pace(core: Core, progress: Progress) -> bool:
    """Whether a follower is a read replica that lags only because it is waiting for its tick."""
    is_replicating = progress.state is ProgressState.REPLICATE
    return progress.pace > 0 and is_replicating and not _is_paused(core, progress)


def _last_for(core: Core, progress: Progress) -> Index:
    """Return the last index that a member may receive now; 0 for a read replica that is not due."""
    if not progress.pace:
        return core.log.last_index
    return core.log.commit_index if core.tick_count >= progress.next_tick else Index(0)


def _send_append(core: Core, node: NodeId, progress: Progress) -> bool:
    """Send one AppendEntries, which may be empty, if flow control allows. Return whether it had entries."""
    config = core.config
    if _is_paused(core, progress):
        return False
    prev_index = Index(progress.next_index - 1)
    prev_term = core.log.term_at(prev_index)
    if prev_term is None:
        _probe_at_base(core, node, progress)
        return False
    entries_max = config.append_entries_max >> progress.losses
    if not entries_max and core.log.applied_index > progress.match_index:
        # Even single entries are lost repeatedly, so skip them with a snapshot.
        _send_snapshot(core, node, progress, core.log.applied_index)
        return False
    if progress.empty_probe_index is not None:
        _send_empty(core, node, progress.empty_probe_index)
        progress.pause_probing(core.tick_count)
        return False
    last_index = core.log.commit_index if progress.pace else core.log.last_index
    stop = Index(min(last_index, prev_index + max(1, entries_max)) + 1)
    entries = (
        core.log.slice(progress.next_index, stop, config.append_bytes_max)
        if progress.next_index < stop
        else ()
    )
    commit = core.log.commit_index
    prev = new_tuple(LogId, (prev_index, prev_term))
    core.send(new_tuple(AppendEntries, (core.id, node, core.term, prev, entries, commit)))
    last = entries[-1].index if entries else prev_index
    size = sum(map(entry_bytes, entries))
    progress.sent(last, size, len(entries), core.tick_count)
    if progress.probe_sent and size * _SMALL_PROBE_DIVISOR > config.append_bytes_max:
        progress.empty_probe_index = last
    progress.commit_sent = min(commit, last)
    return bool(entries)


def _send_empty(core: Core, node: NodeId, index: Index) -> None:
    """Ask a follower whether it has the entry at ``index``, or the log's base if that is compacted."""
    term = core.log.term_at(index)
    prev = core.log.base if term is None else LogId(index, term)
    core.send(AppendEntries(core.id, node, core.term, prev, (), core.log.commit_index))


def _probe_at_base(core: Core, node: NodeId, progress: Progress) -> None:
    """Probe at the log's base, because the entries that the follower seems to need are compacted.

    Only a rejection of this probe triggers a snapshot. If the follower's responses were lost, it may
    have more entries than the leader knows. It would then decline the snapshot as unnecessary, and the
    leader would still not learn its position.
    """
    base = core.log.base
    progress.become_probe()
    progress.next_index = Index(base.index + 1)
    progress.commit_sent = base.index
    _send_empty(core, node, base.index)
    progress.pause_probing(core.tick_count)


def _send_snapshot(core: Core, node: NodeId, progress: Progress, index: Index) -> None:
    """Ask the driver to stream a snapshot at ``index`` or later to a follower (thesis §5.1)."""
    term = core.log.term_at(index)
    assert term is not None, "the index must be between the base and the applied index"
    progress.become_snapshot(index)
    meta = SnapshotMeta(LogId(index, term), core.log.membership_at(index))
    core.trace("snapshot_needed", {"term": core.term, "index": index, "to": node})
    core.send(InstallSnapshot(core.id, node, core.term, meta))


def require_snapshot(core: Core, node: NodeId, committed: LogId) -> None:
    """Send a snapshot to a follower that has discarded its state for one at ``committed`` (RC-79).

    A new leader may not know yet that the entry is committed, and may need this follower to commit any.
    """
    progress = core.progress.get(node)
    if progress is None or progress.match_index >= committed.index:
        return
    if core.log.matches(committed) and core.log.commit_to(committed.index):
        core.uncommitted_bytes = core.log.bytes_after(committed.index)
    if progress.state is not ProgressState.SNAPSHOT and core.log.applied_index >= committed.index:
        _send_snapshot(core, node, progress, core.log.applied_index)


def report_snapshot(core: Core, node: NodeId, reached: Index | None) -> None:
    """Handle the end of a snapshot stream. ``reached`` is the snapshot's index, or None if it failed."""
    progress = core.progress.get(node)
    if core.role is not Role.LEADER or progress is None:
        return
    if progress.state is not ProgressState.SNAPSHOT:
        return
    progress.snapshot_index = reached if reached is not None else Index(0)
    progress.become_probe()
    progress.losses = 0 if reached is not None else max(0, progress.losses - 1)
    # After a failure, wait for a heartbeat response so that the follower is not flooded with snapshots.
    if reached is None:
        progress.pause_probing(core.tick_count)


def report_unreachable(core: Core, node: NodeId) -> None:
    """Probe a follower again after its connection broke and messages were lost.

    The follower may have closed the connection because of those messages, so the next ones are smaller;
    see ``Progress.losses``.
    """
    progress = core.progress.get(node)
    if progress is None:
        return
    progress.lost(core.config.append_entries_max.bit_length())
    if progress.state is ProgressState.REPLICATE:
        progress.become_probe()


def send_heartbeats(core: Core, only: frozenset[NodeId] | None = None) -> None:
    """Send a heartbeat with the newest read round to all followers, or to ``only`` (Raft §5.2).

    By default read replicas are skipped, because ``send_to_read_replicas`` handles them.
    """
    for node, progress in core.progress.items():
        if not progress.pace if only is None else node in only:
            _send_heartbeat(core, node, progress)


def send_to_read_replicas(core: Core) -> None:
    """Send entries or a heartbeat to each read replica that is due in this tick."""
    for node, progress in core.progress.items():
        if not progress.is_scheduled_tick(core.tick_count):
            continue
        is_responsive = core.tick_count - progress.heard_tick <= progress.pace
        if not (is_responsive and _has_append(core, progress)):
            _send_heartbeat(core, node, progress)
            _probe_stalled(core, node, progress)


def spread_commit(core: Core) -> None:
    """Send a heartbeat to each follower that has not received the current commit index."""
    for node, progress in core.progress.items():
        if progress.commit_sent < min(core.log.commit_index, progress.match_index):
            _send_heartbeat(core, node, progress)


def _send_heartbeat(core: Core, node: NodeId, progress: Progress) -> None:
    # The follower's log may differ beyond its match index, so it must not commit further (RC-25).
    commit = min(core.log.commit_index, progress.match_index)
    progress.commit_sent = max(progress.commit_sent, commit)
    core.send(new_tuple(Heartbeat, (core.id, node, core.term, commit, core.read_round)))


def handle_append_reply(core: Core, message: AppendEntriesReply) -> None:
    """Update a follower's progress, and then commit, probe further back or send a snapshot."""
    progress = core.progress.get(message.sender)
    if progress is None:
        return
    progress.heard(core.tick_count)
    if message.rejected:
        hint, base = message.match_index, core.log.base.index
        if hint > base:
            hint = core.log.find_conflict(hint, message.hint_term).index
        probed = progress.state is ProgressState.PROBE
        if not progress.refused(message.prev_index, Index(hint + 1)):
            return
        if probed and progress.next_index <= base:
            _send_snapshot(core, message.sender, progress, core.log.base.index)
        else:
            _send_append(core, message.sender, progress)
        return
    if message.match_index > core.log.last_index:
        return  # Invalid: a follower cannot match more entries than the leader has.
    advanced = progress.acknowledged(message.match_index)
    if progress.state is ProgressState.PROBE or (
        progress.state is ProgressState.SNAPSHOT
        and message.match_index >= max(progress.snapshot_index, core.log.base.index)
    ):
        progress.become_replicate()
    if advanced:
        advance_commit(core)


def handle_heartbeat_reply(core: Core, message: HeartbeatReply) -> None:
    """Record a heartbeat response, and probe a follower that lags although nothing is in flight."""
    progress = core.progress.get(message.sender)
    if progress is None:
        return
    progress.heard(core.tick_count)
    progress.read_round = max(progress.read_round, message.read_round)
    progress.retry_probe(core.tick_count, core.config.heartbeat_ticks)
    if progress.match_index < _last_for(core, progress) and not progress.inflight:
        _send_append(core, message.sender, progress)


def probe_stalled(core: Core) -> None:
    """Detect lost entries, once per heartbeat interval.

    Each follower with entries in flight gets an empty AppendEntries that follows the last entry sent. A
    follower that missed any entry rejects it, which restarts probing.
    """
    for node, progress in core.progress.items():
        if not progress.pace:
            _probe_stalled(core, node, progress)


def _probe_stalled(core: Core, node: NodeId, progress: Progress) -> None:
    if progress.state is ProgressState.REPLICATE and progress.inflight:
        _send_empty(core, node, Index(progress.next_index - 1))


def advance_commit(core: Core) -> bool:
    """Commit the highest index that is durable on a majority, if its entry belongs to the current term.

    Returns whether the commit index advanced. See Raft §5.4.2, fig. 8, and RC-21.
    """
    voters = core.membership.voters
    match_index = {node: core.progress[node].match_index for node in voters if node != core.id}
    # The leader counts itself only up to its last synced entry (RC-4).
    match_index[core.id] = core.log.stable_index
    index = majority_index(voters, match_index)
    if index <= core.log.commit_index or core.log.term_at(index) != core.term:
        return False
    before = core.log.commit_index
    core.log.commit_to(index)
    core.uncommitted_bytes -= sum(
        map(entry_bytes, core.log.slice(Index(before + 1), Index(index + 1), 1 << 62))
    )
    return True


# -- the follower's side --------------------------------------------------------------------------


def handle_append(core: Core, message: AppendEntries) -> None:
    """Append the leader's entries and respond with how far the logs are known to match."""
    commit = core.log.commit_index
    if message.prev.index < commit:
        # Committed entries are in every leader's log, so everything up to the commit index matches.
        core.log.check_committed(message.prev, message.entries)
        _accept(core, message, commit)
        return
    matched = core.log.append_after(message.prev, message.entries)
    if matched is None:
        hint = core.log.find_conflict(message.prev.index, message.prev.term)
        core.send(
            AppendEntriesReply(
                core.id,
                message.sender,
                core.term,
                message.prev.index,
                rejected=True,
                match_index=hint.index,
                hint_term=hint.term,
            )
        )
        return
    # Commit no further than this message has proven the logs to match (RC-25).
    core.log.commit_to(min(message.commit_index, matched))
    _accept(core, message, matched)


def _accept(core: Core, message: AppendEntries | InstallSnapshot, matched: Index) -> None:
    prev = message.prev.index if isinstance(message, AppendEntries) else message.meta.last.index
    fields = (core.id, message.sender, core.term, prev, False, matched, 0)
    core.send(new_tuple(AppendEntriesReply, fields))


def handle_heartbeat(core: Core, message: Heartbeat) -> None:
    """Update the commit index, and confirm the leader's term and read round."""
    core.log.commit_to(message.commit_index)
    core.send(new_tuple(HeartbeatReply, (core.id, message.sender, core.term, message.read_round)))


def handle_install_snapshot(core: Core, message: InstallSnapshot) -> None:
    """Install a fully received, durable snapshot, unless the log already covers it (RC-37)."""
    meta = message.meta
    if meta.last.index <= core.log.commit_index:
        _accept(core, message, core.log.commit_index)
        return
    if core.log.matches(meta.last):
        # The log contains the snapshot's last entry, so commit up to it and keep later entries.
        core.log.commit_to(meta.last.index)
        _accept(core, message, meta.last.index)
        return
    core.log.reset(meta.last, meta.membership)
    core.pending_snapshot = meta
    core.trace("snapshot_accepted", {"term": core.term, "index": meta.last.index})
    _accept_restored(core, message)


def _accept_restored(core: Core, message: InstallSnapshot) -> None:
    """Acknowledge an installed snapshot. The response is held until the log reset is on disk."""
    core.held_messages.append(
        AppendEntriesReply(
            core.id,
            message.sender,
            core.term,
            message.meta.last.index,
            rejected=False,
            match_index=message.meta.last.index,
            hint_term=Term(0),
        )
    )
