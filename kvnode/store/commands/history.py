"""The change history: a size-limited window of key changes, readable by index and by key.

The history is an undo log. Each change stores its index, its cause and the key's *previous* record. The
new value is the previous record of the key's next change, or the current key if there is none, so every
value is stored only once. The oldest rows can be removed at any time without affecting the others.

The window is replicated state and is part of every snapshot. It grows when a change is applied, so it
never shows uncommitted writes. It shrinks through ``TrimHistory``, which the leader proposes according
to its settings. Every change above ``Meta.history_floor`` is present.

The history is not part of the digest, for two reasons. A node upgraded from a version without history
has a shorter window until the next trim, which is not divergence. A second hash per write would also
cost more than the row itself. Previous records retain their marks, which are verified when a snapshot
is loaded.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from itertools import islice
from typing import Final, NamedTuple

from kvnode.errors import Compacted
from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.commands.base import applies
from kvnode.store.commands.cluster import read_level
from kvnode.store.encoding.history import (
    INDEX_MAX,
    change_bytes,
    change_key,
    change_stop,
    decode_change,
    decode_change_key,
    decode_revision,
    decode_revision_key,
    revision_key,
)
from kvnode.store.encoding.records import (
    CHANGES,
    HISTORY_LIMIT,
    KV,
    KVPair,
    Meta,
    decode_key,
    key_range,
)
from kvnode.store.encoding.validation import Int63
from kvnode.store.engine import ReadableEngine
from kvnode.store.results import Result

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


class Changes(NamedTuple):
    """One page of the change history."""

    found: tuple[HistoryChange, ...]
    position: Position
    """The cursor for the next page. If ``complete``, it is after the last applied entry."""
    complete: bool
    """Whether the end of the window was reached."""
    whole: bool
    """True if the last entry is known to have no further changes under the prefix."""


class KeyRevision(NamedTuple):
    """The state of a key from one index onwards."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    cause: int
    """A ``records.Cause``, or 0 if the change is older than the window."""
    pair: KVPair | None
    """None if the key was deleted."""


class Revisions(NamedTuple):
    """The newest revisions of a key."""

    found: tuple[KeyRevision, ...]
    """Newest first."""
    complete: bool
    """Whether the window holds no further revisions of the key."""


# --- writing -------------------------------------------------------------------------------------


class TrimHistory(NamedTuple):
    """Remove the changes up to ``upto`` and configure recording. Result: the number of rows removed.

    The leader proposes this command according to its settings.
    """

    upto: int
    recording: bool = True
    """False disables the history. Subsequent trims remove the remaining rows."""
    bytes_max: Int63 = HISTORY_LIMIT
    """See ``Meta.history_limit``."""


@applies(TrimHistory, 25)
def trim_history(batch: Batch, index: int, command: TrimHistory) -> Steps[Result]:
    """Remove the oldest changes and update the history settings, without advancing any table index."""
    upto = removed_upto = min(command.upto, index)
    removed = 0
    if batch.history_rows and upto > batch.history_base:
        start = change_stop(batch.history_base)  # avoid scanning over rows that are already deleted
        at_most = TRIM_ROWS_MAX if read_level(batch.get) >= 1 else None
        with closing(batch.scan_in_order(start, change_stop(upto))) as rows:
            removed = yield from batch.forget(islice(rows, at_most))
            left = next(rows, None)
        if left is not None:
            removed_upto = decode_change_key(left[0])[0] - 1
            batch.emptied += ((start, left[0]),)  # the next trim begins at the same place
    batch.history_base = max(batch.history_base, removed_upto)
    if not (command.recording and batch.recording):
        batch.history_floor = index  # the history has a gap up to this entry
    batch.history_floor = max(batch.history_floor, upto)
    batch.limit_history(command.recording, command.bytes_max)
    return Result(removed, index)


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
    rows: list[_Row] = []
    position = since
    read = size = 0
    complete = whole = True
    with closing(engine.scan(start, change_stop(meta.data_index))) as found:
        for raw, _ in found:
            index, key = decode_change_key(raw)
            if read >= rows_max or size >= bytes_max:
                complete, whole = False, index != position.index
                break
            read += 1
            position = Position(index, key)
            if key.startswith(prefix) and (is_visible is None or is_visible(key)):
                row = _Row(index, key, *_revision(engine, key, index))
                size += len(row.record)
                rows.append(row)
    resolved = _with_new_values(engine, rows, bytes_max)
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
    cause: int
    record: bytes
    """The key's previous record, or empty if the key did not exist."""

    def before(self) -> KVPair | None:
        """Return the key's state before the change."""
        return decode_key(KV + self.key, self.record) if self.record else None


def _with_new_values(
    engine: ReadableEngine, rows: list[_Row], bytes_max: int
) -> list[HistoryChange]:
    """Look up the new state of each key. Stop at ``bytes_max`` bytes of values, but return at least one."""
    following: dict[bytes, _Row] = {}
    next_rows: list[_Row | None] = []
    for row in reversed(rows):
        next_rows.append(following.get(row.key))
        following[row.key] = row
    resolved: list[HistoryChange] = []
    size = 0
    for row, next_row in zip(rows, reversed(next_rows), strict=True):
        if resolved and size >= bytes_max:
            break
        old = row.before()
        new = _state_after(engine, row.key, row.index) if next_row is None else next_row.before()
        size += sum(len(pair.value) for pair in (old, new) if pair is not None)
        resolved.append(HistoryChange(row.index, row.key, row.cause, old, new))
    return resolved


def _state_after(engine: ReadableEngine, key: bytes, index: int) -> KVPair | None:
    """Return the state of a key after the entry at ``index``."""
    record = engine.get(KV + key)
    pair = None if record is None else decode_key(KV + key, record)
    if pair is not None and pair.modify_index == index:
        return pair
    start = revision_key(key, index + 1)
    with closing(engine.scan(start, revision_key(key, INDEX_MAX))) as found:
        following = next(found, None)
    if following is None:
        return pair
    record = decode_revision(*following)[1]
    return decode_key(KV + key, record) if record else None


def _revision(engine: ReadableEngine, key: bytes, index: int) -> tuple[int, bytes]:
    """Return the cause of a key's change at ``index``, and its previous record."""
    raw = revision_key(key, index)
    row = engine.get(raw)
    return decode_revision(raw, row if row is not None else b"")


def as_of(engine: ReadableEngine, meta: Meta, key: bytes, index: int) -> KVPair | None:
    """Return a key as it was after ``index`` was applied, or None if it did not exist.

    Raises:
        Compacted: The history does not reach back that far, or the index is in the future.
        CorruptLog: A row is corrupt.
    """
    check_known(meta, index)
    return _state_after(engine, key, index)


def history(
    engine: ReadableEngine, meta: Meta, key: bytes, limit: int, bytes_max: int
) -> Revisions:
    """Return a key's newest revisions, up to ``limit`` and about ``bytes_max`` bytes of values.

    The oldest one can be the key's state at the start of the window, whose cause is unknown.
    """
    record = engine.get(KV + key)
    pair = None if record is None else decode_key(KV + key, record)
    found: list[KeyRevision] = []
    size = 0
    start, stop = revision_key(key, 0), revision_key(key, INDEX_MAX)
    with closing(engine.scan(start, stop, reverse=True)) as rows:
        for raw, row in rows if meta.recording else ():
            index = decode_revision_key(raw)[1]
            if index <= meta.history_floor:
                break  # this row awaits trimming, and changes after it may be missing
            cause, old = decode_revision(raw, row)
            former = decode_key(KV + key, old) if old else None
            if pair is not None or former is not None:
                if len(found) >= limit or (found and size > bytes_max):
                    return Revisions(tuple(found), False)
                found.append(KeyRevision(index, cause, pair))
                size += len(pair.value) if pair is not None else 0
            pair = former
    if pair is not None:
        if len(found) >= limit:
            return Revisions(tuple(found), False)
        found.append(KeyRevision(pair.modify_index, 0, pair))
    return Revisions(tuple(found), True)


def trim_bound(engine: ReadableEngine, meta: Meta, rows: int, size: int, at_most: int) -> int:
    """Return the index up to which a trim frees ``rows`` changes and ``size`` bytes, or 0 for no trim.

    The trim is limited to about ``at_most`` changes, so that it is applied quickly. All changes of one
    entry leave the window together.
    """
    if (rows <= 0 and size <= 0) or not meta.history_rows:
        return 0
    start = change_stop(meta.history_base)
    bound = count = 0
    with closing(engine.scan(start, key_range(CHANGES, b"")[1])) as found:
        for raw, row in found:
            bound = decode_change_key(raw)[0]
            count += 1
            rows -= 1
            size -= change_bytes(raw, decode_change(raw, row))
            if (rows <= 0 and size <= 0) or count >= at_most:
                break  # the entry's remaining changes are trimmed too
    return bound
