"""The change history: a size-limited window of key changes, readable by index and by key.

The history is an undo log. Each change stores its index, its cause and the key's *previous* record. The
new value is the previous record of the key's next change, or the current key if there is none, so every
value is stored only once. The oldest rows can be removed at any time without affecting the others.

The window is replicated state and is part of every snapshot. It grows when a change is applied, so it
never shows uncommitted writes. It shrinks through ``TrimHistory``, which the leader proposes according
to its settings. Every change above ``Meta.history_floor`` is present. Some older ones are
retained (``commands.retention``), and ``store.past`` reads both kinds.

The history is not part of the digest, for two reasons. A node upgraded from a version without history
has a shorter window until the next trim, which is not divergence. A second hash per write would also
cost more than the row itself. Previous records retain their marks, which are verified when a snapshot
is loaded.
"""

from bisect import bisect_left
from collections.abc import Callable
from contextlib import closing
from itertools import islice
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import Compacted
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import INTERNAL, applies
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.commands.retention import Retainer
from kvnode.server.core.store.commands.retention_plan import RetentionPlan
from kvnode.server.core.store.encoding.history import (
    Revision,
    Stamp,
    change_key,
    change_stop,
    decode_change_key,
    stamp_key,
)
from kvnode.server.core.store.encoding.records import (
    CHANGES,
    HISTORY_LIMIT,
    KV,
    STAMPS,
    KVPair,
    Meta,
    decode_key,
)
from kvnode.server.core.store.encoding.retention import read_retention
from kvnode.server.core.store.encoding.validation import Int63
from kvnode.server.core.store.engine import Engine, ReadableEngine
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.revisions import RevisionReader

LINKS_MAX: Final = 256
"""A page of changes ends early once it has followed this many links of chains (see ``store.revisions``)."""

TRIM_ROWS_MAX: Final = 2000
"""Maximum number of rows that one trim removes, from feature level 1 on. Later entries wait for the
trim, and a tree delete can leave a hundred times as many rows at one index. Subsequent trims remove the
rest.
"""


class Position(NamedTuple):
    """A cursor between two changes. Changes are ordered by index, and then by key."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    key: bytes | None
    """The last key of ``index`` before the cursor. None places the cursor after the whole entry."""


class HistoryChange(NamedTuple):
    """The effect of one entry on one key."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    key: bytes
    cause: int
    """A ``records.Cause``, or a number that only a newer version knows."""
    old: KVPair | None
    """The previous state, or None if the key did not exist."""
    new: KVPair | None
    """The new state, or None if the key was deleted. ``old`` and ``new`` are never both None."""
    stamp: Stamp | None = None
    """None for a change from before feature level 2."""
    is_old_purged: bool = False
    is_new_purged: bool = False
    """Whether the value was erased from ``new``."""


class Changes(NamedTuple):
    """One page of the change history."""

    found: tuple[HistoryChange, ...]
    position: Position
    """The cursor for the next page. If ``complete``, it is after the last applied entry."""
    complete: bool
    """Whether the end of the window was reached."""
    whole: bool
    """True if the last entry is known to have no further changes under the prefix."""


# --- writing -------------------------------------------------------------------------------------


@since(plan=Feature.RETENTION)
class TrimHistory(NamedTuple):
    """Remove the changes up to ``upto`` and configure recording. Result: the number of rows removed.

    The leader proposes this command according to its settings.
    """

    upto: int
    recording: bool = True
    """False disables the history. Subsequent trims remove the remaining rows."""
    bytes_max: Int63 = HISTORY_LIMIT
    """See ``Meta.history_limit``."""
    plan: RetentionPlan | None = None
    """The changes to retain beyond the window, and the retained ones to evict."""


@applies(TrimHistory, 25, INTERNAL)
def trim_history(batch: Batch, index: int, command: TrimHistory) -> Steps[Result]:
    """Remove the oldest changes and update the history settings, without advancing any table index."""
    upto = removed_upto = min(command.upto, index)
    level = read_level(batch.get)
    state = read_retention(batch.get)
    retainer = None if state is None else Retainer(batch, command.plan, state, level)
    removed: list[bytes] = []
    if batch.history_rows and upto > batch.history_base:
        start = change_stop(batch.history_base)  # avoid scanning over rows that are already deleted
        with closing(batch.scan_in_order(start, change_stop(upto))) as rows:
            taken = islice(rows, TRIM_ROWS_MAX if level >= Feature.LIMITED_TRIM.level else None)
            if retainer is None:
                removed = yield from batch.forget(taken)
            else:
                listed = list(taken)
                spared = yield from retainer.retain_or_drop(listed)
                removed = yield from batch.forget(listed, spared)
            left = next(rows, None)
        if left is not None:
            removed_upto = decode_change_key(left[0])[0] - 1
            batch.emptied += ((start, left[0]),)  # the next trim begins at the same place
        stop = start
        if level >= Feature.RANGE_TRIM.level and removed_upto > batch.history_base:
            stop = change_stop(removed_upto)
            stamps = stamp_key(batch.history_base + 1), stamp_key(removed_upto + 1)
            batch.cleared += ((start, stop), stamps)
        batch.overlay.update(dict.fromkeys(removed[bisect_left(removed, stop) :]))
    batch.history_base = max(batch.history_base, removed_upto)
    is_interrupted = not (command.recording and batch.recording)
    if is_interrupted:
        batch.history_floor = index  # the history has a gap up to this entry
    batch.history_floor = max(batch.history_floor, upto)
    batch.limit_history(command.recording, command.bytes_max)
    if retainer is not None:
        yield from retainer.finish(is_interrupted=is_interrupted)
    return Result(len(removed), index)


def finish_trim(engine: Engine, meta: Meta) -> None:
    """Delete the ranges that a trim has left because the node crashed right after the trim's batch."""
    base = meta.history_base
    for start, stop in ((CHANGES, change_stop(base)), (STAMPS, stamp_key(base + 1))):
        with closing(engine.scan(start, stop)) as rows:
            is_left = next(rows, None) is not None
        if is_left:
            engine.delete_range(start, stop)


# --- reading -------------------------------------------------------------------------------------


def floor(meta: Meta) -> int:
    """Return the index above which every change is recorded, or the current index if recording is off."""
    return meta.history_floor if meta.recording else meta.data_index


def check_known(meta: Meta, index: int) -> None:
    """Check that the history covers all changes after an index.

    Raises:
        Compacted: Some of those changes have been trimmed, or the index is in the future.
    """
    lowest = floor(meta)
    if not lowest <= index <= meta.data_index:
        raise Compacted(index, lowest, meta.data_index)


def changes(
    engine: ReadableEngine,
    meta: Meta,
    since: Position,
    prefix: bytes,
    rows_max: int,
    bytes_max: int,
    is_visible: Callable[[bytes], bool] | None = None,
) -> Changes:
    """Return the changes under a prefix after ``since``, in order.

    At most ``rows_max`` rows are read, including those outside the prefix, so a page can be empty but
    incomplete. The page ends with the change that reaches ``bytes_max`` bytes of values. Keys for which
    ``is_visible`` returns False are skipped.

    Raises:
        Compacted: The history does not reach back to ``since``.
        CorruptLog: A row is corrupt.
    """
    # A cursor inside an entry is valid only if the whole entry is in the window.
    check_known(meta, since.index if since.key is None else since.index - 1)
    start = change_stop(since.index)
    if since.key is not None:
        start = change_key(since.index, since.key) + b"\0"
    reader = RevisionReader(engine)
    rows: list[_Row] = []
    position = since
    read = size = 0
    complete = whole = True
    with closing(engine.scan(start, change_stop(meta.data_index))) as found:
        for raw, stored in found:
            index, key = decode_change_key(raw)
            if read >= rows_max or size >= bytes_max:
                complete, whole = False, index != position.index
                break
            read += 1
            position = Position(index, key)
            if key.startswith(prefix) and (is_visible is None or is_visible(key)):
                row = _Row(index, key, reader.read(key, index, stored))
                size += len(row.revision.record)
                rows.append(row)
    resolved = _with_new_values(reader, rows, bytes_max)
    if len(resolved) < len(rows):
        last = rows[len(resolved) - 1]
        position, complete = Position(last.index, last.key), False
        whole = rows[len(resolved)].index != last.index
    elif complete:
        position = Position(meta.data_index, None)
    # Omit keys that one entry both created and deleted.
    visible = tuple(
        [change for change in resolved if change.old is not None or change.new is not None]
    )
    return Changes(visible, position, complete, whole)


class _Row(NamedTuple):
    """A change as it is stored."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    key: bytes
    revision: Revision


def _pair(key: bytes, record: bytes | None) -> KVPair | None:
    return decode_key(KV + key, record) if record else None


def _with_new_values(
    reader: RevisionReader, rows: list[_Row], bytes_max: int
) -> list[HistoryChange]:
    """Look up the new state of each key. Stop at ``bytes_max`` or ``LINKS_MAX``, but return at least one."""
    following: dict[bytes, Revision] = {}
    successors: list[Revision | None] = []
    for row in reversed(rows):
        successors.append(following.get(row.key))
        following[row.key] = row.revision
    resolved: list[HistoryChange] = []
    size = 0
    for (index, key, before), successor in zip(rows, reversed(successors), strict=True):
        if resolved and (size >= bytes_max or reader.links >= LINKS_MAX):
            break
        after = successor or reader.state_after(key, index)
        old, new = _pair(key, before.record), _pair(key, after.record)
        size += sum(len(pair.value) for pair in (old, new) if pair is not None)
        stamp = reader.stamp(index, before)
        resolved.append(
            HistoryChange(
                index, key, before.cause, old, new, stamp, before.is_purged, after.is_purged
            )
        )
    return resolved


def stamp_at(engine: ReadableEngine, meta: Meta, index: int) -> Stamp | None:
    """Return the time and author of the entry at ``index``, or None if the history does not have them."""
    if not floor(meta) < index <= meta.kv_index:
        return None
    return RevisionReader(engine).stamp_at(index)


def first_stamp_from(engine: ReadableEngine, meta: Meta, index: int) -> Stamp | None:
    """Return the stamp of the first change in the window at or after ``index``, or None."""
    start = change_stop(max(index - 1, floor(meta)))
    with closing(engine.scan(start, change_stop(meta.data_index + 1))) as rows:
        first = next(rows, None)
    return None if first is None else stamp_at(engine, meta, decode_change_key(first[0])[0])
