"""The record of what the last applies left in a folder, from which a plan detects drift.

It has the name and the ModifyIndex of each applied key, and neither values nor hashes. A key is in at most
one folder's record. Without a record, drift is only unknown, so the oldest folders make room for new ones.
"""

from collections.abc import Iterator
from contextlib import closing
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import applies
from kvnode.server.core.store.commands.permissions import Access, Permission, write
from kvnode.server.core.store.encoding.records import (
    APPLIED,
    MARK_BYTES,
    join_parts,
    key_range,
    marked,
    split_parts,
)
from kvnode.server.core.store.engine import Row, RowSource
from kvnode.server.core.store.results import Result

FOLDERS_MAX: Final = 1024
FOLDER_BYTES_MAX: Final = 512 * 1024
BYTES_MAX: Final = 4 * 1024 * 1024
"""Changing these limits would make replicas diverge."""
_VERSION: Final = 1
_HEAD: Final = Struct("<BQQI")
"""The version, ``since``, ``updated`` and the number of keys."""


class AppliedFolder(NamedTuple):
    """The record of one prefix."""

    prefix: bytes
    since: int
    """The newest index among the keys of the first apply. Another key with a higher one was added since."""
    updated: int
    """The index of the last apply."""
    keys: dict[bytes, int]
    """The ModifyIndex of each key, by its full name."""

    def row(self) -> Row:
        """Return the raw key and the record."""
        raw, start = APPLIED + self.prefix, len(self.prefix)
        parts = (index.to_bytes(8) + key[start:] for key, index in sorted(self.keys.items()))
        head = _HEAD.pack(_VERSION, self.since, self.updated, len(self.keys))
        return raw, marked(raw, head, join_parts(parts))


def _head(raw: bytes, record: bytes) -> tuple[int, ...]:
    if len(record) < MARK_BYTES + _HEAD.size or record[MARK_BYTES] != _VERSION:
        raise CorruptLog(f"the record of the applies to {raw[1:]!r} has an unknown format")
    return _HEAD.unpack_from(record, MARK_BYTES)[1:]


def decode_folder(raw: bytes, record: bytes) -> AppliedFolder:
    """Decode the result of ``AppliedFolder.row``, or raise ``CorruptLog``."""
    first, updated, count = _head(raw, record)
    try:
        parts = split_parts(record, MARK_BYTES + _HEAD.size, count)
    except StructError as error:
        raise CorruptLog(f"the record of the applies to {raw[1:]!r} is too short") from error
    keys = {raw[1:] + part[8:]: int.from_bytes(part[:8]) for part in parts}
    return AppliedFolder(raw[1:], first, updated, keys)


def read_rows(source: RowSource) -> dict[bytes, bytes]:
    """Return the records of all folders by their raw keys."""
    with closing(source.scan(*key_range(APPLIED, b""))) as rows:
        return dict(rows)


def overlapping(rows: dict[bytes, bytes], prefix: bytes) -> Iterator[AppliedFolder]:
    """Yield in order the folders that contain a prefix, or lie under it."""
    for raw in sorted(rows):
        if raw.startswith(APPLIED + prefix) or prefix.startswith(raw[1:]):
            yield decode_folder(raw, rows[raw])


@since(Feature.APPLIED_KEYS)
class RecordApply(NamedTuple):
    """Update the record of a prefix. Result: True, or False if the prefix has no record afterwards."""

    prefix: bytes
    keys: tuple[tuple[bytes, int], ...]
    """Relative names with their ModifyIndex, or 0 if the apply leaves no such key. Without any, all keys
    under the prefix are forgotten.
    """


def _permissions(command: RecordApply, _source: RowSource) -> list[Permission]:
    named = [Permission("key", Access.WRITE, command.prefix + name) for name, _ in command.keys]
    return named or write("key", command.prefix, below=True)


@applies(RecordApply, 57, _permissions, adds_data=lambda command: bool(command.keys))
def record_apply(batch: Batch, index: int, command: RecordApply) -> Steps[Result]:
    """Move the keys into the record of the prefix. Other keys keep their entries."""
    prefix, before = command.prefix, read_rows(batch)
    named = {prefix + name: modify_index for name, modify_index in command.keys}
    own = AppliedFolder(prefix, min(index, max(named.values(), default=0) or index), index, {})
    after, known = dict(before), dict[bytes, int]()
    for folder in overlapping(before, prefix):
        for key in list(folder.keys):
            if key in named if named else key.startswith(prefix):
                known[key] = folder.keys.pop(key)
        if folder.prefix == prefix:
            own = folder._replace(updated=index)
        if not named and folder.prefix.startswith(prefix):
            del after[APPLIED + folder.prefix]
        else:
            after.update([folder.row()])
        yield
    # Of two racing applies, the one that wrote a key last counts.
    own.keys.update((key, max(at, known.get(key, 0))) for key, at in named.items() if at)
    raw, record = own.row()
    after.pop(raw, None)
    if named and len(raw) + len(record) <= FOLDER_BYTES_MAX:
        after[raw] = record
    _evict_oldest(after)
    for name in sorted(before.keys() | after.keys()):
        if name not in after:
            batch.remove(name, before[name])
        elif after[name] != before.get(name):
            batch.put(name, after[name], before.get(name))
    return Result(raw in after, index)


def _evict_oldest(rows: dict[bytes, bytes]) -> None:
    size = sum(len(raw) + len(record) for raw, record in rows.items())
    for raw in sorted(rows, key=lambda raw: (_head(raw, rows[raw])[1], raw)):
        if size <= BYTES_MAX and len(rows) <= FOLDERS_MAX:
            return
        size -= len(raw) + len(rows.pop(raw))
