"""The record of what the last applies left in a folder, from which a plan detects drift.

It has the name and the ModifyIndex of each applied key, and neither values nor hashes. A key is in at most
one folder's record. Without a record, drift is only unknown, so the oldest folders make room for new ones.

A folder *covers* the names for which a key without an entry counts as added. These are only the names that
its appliers could write. When entries are lost, the folders that contain them cover nothing until their
next apply, because they would report those keys as added.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from struct import Struct
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps, finish
from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import applies
from kvnode.server.core.store.commands.permissions import Access, Permission, write
from kvnode.server.core.store.encoding.records import (
    APPLIED,
    MARK_BYTES,
    key_range,
    marked,
)
from kvnode.server.core.store.engine import Row, RowSource
from kvnode.server.core.store.results import Result

FOLDERS_MAX: Final = 1024
FOLDER_BYTES_MAX: Final = 512 * 1024
BYTES_MAX: Final = 4 * 1024 * 1024
COVERAGE_MAX: Final = 256
_FREE_PREFIX_BYTES: Final = 64
"""Changing these limits would make replicas diverge."""
_VERSION: Final = 1
_HEAD: Final = Struct("<BQQII")
"""The version, ``floor``, ``updated``, and the numbers of entries in ``coverage`` and ``keys``."""
_ENTRY: Final = Struct("<QI")
"""An index, and the length of the relative name that follows."""


class AppliedFolder(NamedTuple):
    """The record of one prefix. All names are full names."""

    prefix: bytes
    floor: int
    """The index at which entries under the prefix were last lost. No older key counts as added."""
    updated: int
    """The index of the last apply."""
    coverage: dict[bytes, int]
    """By longest prefix, the index after which a key without an entry counts as added, or 0 for never."""
    keys: dict[bytes, int]
    """The ModifyIndex of each key."""

    def encoding(self) -> Steps[Row]:
        """Return the raw key and the record."""
        raw, start, body = APPLIED + self.prefix, len(self.prefix), bytearray()
        for entries in (self.coverage, self.keys):
            for name in sorted(entries):
                body += _ENTRY.pack(entries[name], len(name) - start) + name[start:]
                yield
        head = _HEAD.pack(_VERSION, self.floor, self.updated, len(self.coverage), len(self.keys))
        return raw, marked(raw, head, bytes(body))


def _head(raw: bytes, record: bytes) -> tuple[int, ...]:
    if len(record) < MARK_BYTES + _HEAD.size or record[MARK_BYTES] != _VERSION:
        raise CorruptLog(f"the record of the applies to {raw[1:]!r} has an unknown format")
    return _HEAD.unpack_from(record, MARK_BYTES)[1:]


def row_size(raw: bytes, record: bytes) -> int:
    """Return what a row counts toward the limits. A long prefix counts once for each name."""
    names = sum(_head(raw, record)[2:])
    return len(raw) + len(record) + names * max(0, len(raw) - _FREE_PREFIX_BYTES)


def decoding(raw: bytes, record: bytes) -> Steps[AppliedFolder]:
    """Decode the result of ``AppliedFolder.encoding``, or raise ``CorruptLog``."""
    floor, updated, *counts = _head(raw, record)
    folder, at = AppliedFolder(raw[1:], floor, updated, {}, {}), MARK_BYTES + _HEAD.size
    for entries, count in zip((folder.coverage, folder.keys), counts, strict=True):
        for _ in range(count):
            if at + _ENTRY.size > len(record):
                raise CorruptLog(f"the record of the applies to {raw[1:]!r} is too short")
            index, size = _ENTRY.unpack_from(record, at)
            at += _ENTRY.size + size
            entries[folder.prefix + record[at - size : at]] = index
            yield
    if at != len(record):
        raise CorruptLog(f"the record of the applies to {raw[1:]!r} has the wrong length")
    return folder


def canonical_row(raw: bytes, record: bytes) -> Row:
    """Decode a row and encode it again, or raise ``CorruptLog``."""
    return finish(finish(decoding(raw, record)).encoding())


def read_rows(source: RowSource) -> dict[bytes, bytes]:
    """Return the records of all folders by their raw keys."""
    with closing(source.scan(*key_range(APPLIED, b""))) as rows:
        return dict(rows)


def overlapping(rows: dict[bytes, bytes], prefix: bytes) -> Iterator[Row]:
    """Yield in order the rows of the folders that contain a prefix, or lie under it."""
    for raw in sorted(rows):
        if raw.startswith(APPLIED + prefix) or prefix.startswith(raw[1:]):
            yield raw, rows[raw]


@since(Feature.APPLIED_KEYS)
class RecordApply(NamedTuple):
    """Update the record of a prefix. Result: True, or False if the prefix has no record afterwards."""

    prefix: bytes
    keys: tuple[tuple[bytes, int], ...]
    """Relative names with their ModifyIndex, or 0 if the apply leaves no such key. Without any, all keys
    under the prefix are forgotten.
    """
    writable: tuple[tuple[bytes, bool], ...] = ((b"", True),)
    """By longest relative prefix, whether the applier may write a name."""


def _permissions(command: RecordApply, _source: RowSource) -> list[Permission]:
    named = [Permission("key", Access.WRITE, command.prefix + name) for name, _ in command.keys]
    return named or write("key", command.prefix, below=True)


@applies(RecordApply, 57, _permissions, adds_data=lambda command: bool(command.keys))
def record_apply(batch: Batch, index: int, command: RecordApply) -> Steps[Result]:
    """Move the keys into the record of the prefix. Other keys keep their entries."""
    prefix, before = command.prefix, read_rows(batch)
    rows = dict(before)
    if command.keys:
        lost = yield from _merging(rows, index, command)
    else:
        lost = [prefix]
        yield from _forgetting(rows, prefix)
    lost += yield from _evicting(rows)
    lost.sort()
    for raw in sorted(rows) if lost else ():
        if _has_any_under(lost, raw[1:]):
            folder = yield from decoding(raw, rows[raw])
            _, rows[raw] = yield from folder._replace(floor=index, coverage={}).encoding()
        yield
    for raw in sorted(before.keys() | rows.keys()):
        if raw not in rows:
            batch.remove(raw, before[raw])
        elif rows[raw] != before.get(raw):
            batch.put(raw, rows[raw], before.get(raw))
        yield
    return Result(APPLIED + prefix in rows, index)


def _has_any_under(names: Sequence[bytes], prefix: bytes) -> bool:
    """Whether one of some sorted names starts with a prefix."""
    at = bisect_left(names, prefix)
    return at < len(names) and names[at].startswith(prefix)


def _merging(rows: dict[bytes, bytes], index: int, command: RecordApply) -> Steps[list[bytes]]:
    """Move the command's keys into its folder. Return the keys that are lost because it is too large."""
    prefix = command.prefix
    named = {prefix + name: modify_index for name, modify_index in command.keys}
    names, own = sorted(named), AppliedFolder(prefix, 0, index, {}, {})
    first = min(index, max(named.values()) or index)
    for raw, record in overlapping(rows, prefix):
        yield
        if not _has_any_under(names, raw[1:]):
            continue
        folder = yield from decoding(raw, record)
        moved = folder.keys.keys() & named.keys()
        for key in moved:
            # Of two racing applies, the one that wrote a key last counts.
            known = folder.keys.pop(key)
            named[key] = named[key] and max(named[key], known)
            yield
        if folder.prefix == prefix:
            own = folder._replace(updated=index)
        elif moved:
            _, rows[raw] = yield from folder.encoding()
    own.keys.update((key, at) for key, at in named.items() if at)
    granted = {prefix + name: max(first, own.floor) * flag for name, flag in command.writable}
    coverage = dict[bytes, int]()
    for name in sorted(own.coverage.keys() | granted.keys()):
        start = _longest_match(own.coverage, name) or _longest_match(granted, name)
        if start != _longest_match(coverage, name):
            coverage[name] = start
        yield
    if len(coverage) <= COVERAGE_MAX:
        own = own._replace(coverage=coverage)
    raw, rows[raw] = yield from own.encoding()
    if row_size(raw, rows[raw]) <= FOLDER_BYTES_MAX:
        return []
    del rows[raw]
    return list(own.keys)


def _longest_match(coverage: Mapping[bytes, int], name: bytes) -> int:
    return coverage.get(max(filter(name.startswith, coverage), default=b""), 0)


def _forgetting(rows: dict[bytes, bytes], prefix: bytes) -> Steps[None]:
    for raw, record in overlapping(rows, prefix):
        if raw.startswith(APPLIED + prefix):
            del rows[raw]
        else:
            folder = yield from decoding(raw, record)
            kept = {key: at for key, at in folder.keys.items() if not key.startswith(prefix)}
            _, rows[raw] = yield from folder._replace(keys=kept).encoding()
        yield


def _evicting(rows: dict[bytes, bytes]) -> Steps[list[bytes]]:
    """Remove the oldest folders until the rest is within the limits, and return their keys."""
    size, ages, lost = 0, list[tuple[int, bytes]](), list[bytes]()
    for raw, record in rows.items():
        size += row_size(raw, record)
        ages.append((_head(raw, record)[1], raw))
        yield
    for _, raw in sorted(ages):
        if size <= BYTES_MAX and len(rows) <= FOLDERS_MAX:
            break
        size -= row_size(raw, rows[raw])
        lost += (yield from decoding(raw, rows.pop(raw))).keys
    return lost
