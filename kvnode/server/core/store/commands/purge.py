"""Erases earlier values from the history: on request after a secret has leaked, and when they are old.

The changes stay in the history with their times and authors, so feed positions remain valid.
"""

from contextlib import closing
from typing import NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import INTERNAL, AuditRecord, applies
from kvnode.server.core.store.commands.permissions import (
    Permission,
    write,
)
from kvnode.server.core.store.encoding.history import (
    PURGED,
    change_key,
    change_stop,
    decode_change,
    decode_change_key,
    decode_inline,
    decode_revision,
    encode_change,
    encode_inline,
    encode_revision,
    is_inline,
    revision_key,
)
from kvnode.server.core.store.encoding.records import (
    KV,
    MARK_BYTES,
    RETAINED,
    decode_key,
    key_range,
    marked,
)
from kvnode.server.core.store.encoding.retention import (
    EXPIRY_KEY,
    STATE_KEY,
    SWEEP_KEY,
    Worth,
    decode_retained,
    decode_retained_key,
    encode_retained,
    encode_summary,
    read_expiry,
    read_retention,
    retained_key,
)
from kvnode.server.core.store.encoding.validation import Int63
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.results import Result


@since(Feature.HISTORY_DETAILS, moved=Feature.MOVED_PURGE)
class PurgeHistory(NamedTuple):
    """Erase all values of a key except its current one. Result: the number of erased values.

    It requires ``operator:write`` too, because it destroys evidence and scans the whole history.
    """

    key: bytes
    tree: bool = False
    """Treat ``key`` as a prefix."""
    moved: tuple[tuple[Int63, bytes], ...] = ()
    """The index and key of further changes whose values are erased (``store.purge_plan``)."""

    def selects(self, key: bytes) -> bool:
        """Whether all earlier values of a key are erased."""
        return key.startswith(self.key) if self.tree else key == self.key

    def moved_keys(self) -> list[bytes]:
        """Return the distinct keys of ``moved`` in order."""
        return sorted({key for _, key in self.moved})


def to_purge(command: PurgeHistory, _source: RowSource) -> list[Permission]:
    """Require write on every key that loses a value, and on ``operator``."""
    moved = [permission for key in command.moved_keys() for permission in write("key", key)]
    return write("key", command.key, command.tree) + write("operator") + moved


def _audit(command: PurgeHistory, _source: RowSource) -> list[AuditRecord]:
    named = [("prefix" if command.tree else "key", command.key)]
    named += [("key", key) for key in command.moved_keys()]
    return [AuditRecord("purge", kind, name.decode(errors="replace")) for kind, name in named]


@applies(PurgeHistory, 27, to_purge, audit=_audit)
def purge_history(batch: Batch, index: int, command: PurgeHistory) -> Steps[Result]:
    """Scan the whole history, which also finds the changes that await trimming, and the retained ones."""
    eraser = _Eraser(batch)
    with closing(batch.scan(change_stop(batch.history_base), change_stop(index))) as rows:
        for raw, row in rows:
            if command.selects(decode_change_key(raw)[1]):
                eraser.erase_in_window(raw, row)
            yield
    with closing(batch.scan(*key_range(RETAINED, b""))) as rows:
        for raw, row in rows:
            if command.selects(decode_retained_key(raw)[2]):
                eraser.erase_retained(raw, row)
            yield
    yield from eraser.erase_each(command.moved)
    return Result(eraser.finish(), index)


@since(Feature.VALUE_EXPIRY)
class ExpireValues(NamedTuple):
    """Erase the values that have reached ``history_keep_s``. Result: the number of erased values.

    The leader chooses them (``retention.expiry``).
    """

    changes: tuple[tuple[Int63, bytes], ...]
    """The index and key of each change, in order. No earlier change has a value."""
    marked_at: Int63 = 0
    marked_us: Int63 = 0
    """Unless they are 0, the new fields of ``Expiry``. Only release 0.10.0 sets them."""


@applies(ExpireValues, 29, INTERNAL)
def expire_values(batch: Batch, index: int, command: ExpireValues) -> Steps[Result]:
    """Erase the values, and store the position at which the next leader continues."""
    eraser = _Eraser(batch)
    yield from eraser.erase_each(command.changes)
    state = read_expiry(batch.get)
    following = [(changed_at, key + b"\0") for changed_at, key in command.changes[-1:]]
    state = state._replace(next_change=max([state.next_change, *following]))
    if command.marked_at:
        state = state._replace(marked_at=command.marked_at, marked_us=command.marked_us)
    batch.overlay[EXPIRY_KEY] = encode_summary(EXPIRY_KEY, state)
    return Result(eraser.finish(), index)


@since(Feature.CLUSTER_TIME)
class SweepFiles(NamedTuple):
    """Make every node remove expired values from its files (``replica.state.purges``). Result: True."""

    age_s: Int63
    """The age beyond which the replaced rows of the keys' own table must go too."""


@applies(SweepFiles, 82, INTERNAL)
def sweep_files(batch: Batch, index: int, _command: SweepFiles) -> Result:
    """Record the sweep, so that any leader knows when the next one is due."""
    state = index, read_expiry(batch.get).next_change
    batch.overlay[SWEEP_KEY] = encode_summary(SWEEP_KEY, state)
    return Result(True, index)


class _Eraser:
    """Removes the values from the previous records of changes, and updates the history's sizes."""

    def __init__(self, batch: Batch) -> None:
        self._batch = batch
        self._count = 0
        self._freed = [0] * len(Worth)

    def erase_each(self, changes: tuple[tuple[int, bytes], ...]) -> Steps[None]:
        """Erase the values of changes by index and key. Those that a trim has dropped are skipped."""
        batch = self._batch
        for index, key in changes:
            raw = change_key(index, key)
            if index > batch.history_base and (row := batch.get(raw)) is not None:
                self.erase_in_window(raw, row)
            else:
                for worth in Worth:
                    raw = retained_key(worth, index, key)
                    if (row := batch.get(raw)) is not None:
                        self.erase_retained(raw, row)
            yield

    def erase_in_window(self, raw: bytes, row: bytes) -> None:
        """Erase the value of a row of ``CHANGES``."""
        batch, (index, key) = self._batch, decode_change_key(raw)
        if is_inline(row):
            cause, old, _, stamp = decode_inline(raw, row)
            emptied = _without_value(key, old)
            size = len(old) - len(emptied)
            if size:
                batch.overlay[raw] = encode_inline(raw, cause | PURGED, emptied, stamp)
        elif size := _erase_revision(batch, key, index):
            batch.overlay[raw] = encode_change(decode_change(raw, row) - size)
        batch.history_bytes -= size
        self._count += size > 0

    def erase_retained(self, raw: bytes, row: bytes) -> None:
        """Erase the value of a row of ``RETAINED``."""
        worth, index, key = decode_retained_key(raw)
        if size := _erase_revision(self._batch, key, index):
            stored, stamp = decode_retained(raw, row)
            self._batch.overlay[raw] = encode_retained(raw, stored - size, stamp)
            self._freed[worth] += size
            self._count += 1

    def finish(self) -> int:
        """Store the sizes of the retained changes, and return the number of erased values."""
        state = read_retention(self._batch.get)
        if state is not None:
            sizes = [size - freed for size, freed in zip(state.sizes, self._freed, strict=True)]
            state = state._replace(sizes=tuple(sizes))
            self._batch.overlay[STATE_KEY] = encode_summary(STATE_KEY, state)
        return self._count


def _erase_revision(batch: Batch, key: bytes, index: int) -> int:
    """Remove the value from a row of ``REVISIONS``, and return its length."""
    raw = revision_key(key, index)
    cause, old, _, _ = decode_revision(raw, batch.get(raw) or b"")
    emptied = _without_value(key, old)
    if emptied != old:
        batch.overlay[raw] = encode_revision(raw, cause | PURGED, emptied)
    return len(old) - len(emptied)


def _without_value(key: bytes, old: bytes) -> bytes:
    size = len(decode_key(KV + key, old).value) if old else 0
    return marked(KV + key, old[MARK_BYTES:-size]) if size else old
