"""Finds the values that a purge erases under other names, and the keys that still have an erased value.

A purge follows moves in both directions, through any number of them:

- *Back* to the former name of a key, it erases the values that the key had since it was created there.
- *Forward* to the new name, it erases only the value that was moved.

Other keys that used the same name, and later values under the new name, keep their history. The history does
not record the source of a copy, so copies are found by their value. They are reported and never erased,
because an unrelated key can have the same value. That is likely for a short value such as ``true``, so it
counts only where a move or a copy can explain it. A value that contains an erased one is reported too
(``contained_values``).

The node that receives the request makes the plan, so these rules can change without a feature level.
"""

from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Final, NamedTuple

from kvnode.common.contained_values import ContainedValues
from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.commands.purge import PurgeHistory
from kvnode.server.core.store.encoding.records import (
    KV,
    Cause,
    create_index_of,
    key_range,
    modify_index_of,
)
from kvnode.server.core.store.encoding.retention import ChangeId
from kvnode.server.core.store.engine import scan_in_chunks
from kvnode.server.core.store.moves import renames
from kvnode.server.core.store.past import Past
from kvnode.server.core.store.stored_changes import stored_changes, value_in

KeyTest = Callable[[bytes], bool]

_SHORT_BYTES_MAX: Final = 5


class PurgePlan(NamedTuple):
    """The effect of a purge beyond the keys that it selects."""

    moved: list[ChangeId]
    """The changes of other keys whose values are erased too, in order."""
    current: set[bytes]
    """The readable keys whose current value is or contains one of the erased ones."""
    earlier: set[bytes]
    """The readable keys whose history keeps an erased value."""
    is_hidden: bool
    """Whether a value remains under a former or new name that is not readable."""


class _Value(NamedTuple):
    """A key's value until a change replaced it."""

    replaced_at: int
    created_at: int
    written_at: int
    fingerprint: bytes
    """Empty if the value is empty or erased."""


def plan_purge(
    past: Past, purge: PurgeHistory, may_read: KeyTest, may_erase: KeyTest
) -> Steps[PurgePlan]:
    """Plan a purge on an unfiltered history.

    The values of unreadable keys are never compared with others, or a caller could test guesses of them.
    """
    erased: set[bytes] = set()
    moves: dict[int, dict[bytes, bool]] = {}
    copies: set[bytes] = set()
    contained = ContainedValues()
    for index, key, revision in stored_changes(past):
        if purge.selects(key):
            erased.add(_fingerprint(key, revision.record))
            contained.add(value_in(key, revision.record))
        if revision.cause == Cause.MOVE:
            moves.setdefault(index, {})[key] = bool(revision.record)
        elif revision.cause == Cause.COPY:
            copies.add(key)
        yield
    trail = _Trail(past, moves)
    yield from trail.follow(purge.selects)

    moved: set[ChangeId] = set()
    is_hidden = False
    for (index, key), fingerprint in trail.values.items():
        if not may_read(key):
            is_hidden = True
        else:
            erased.add(fingerprint)
            if index and not purge.selects(key) and may_erase(key):
                moved.add((index, key))
        yield
    erased.discard(b"")
    if trail.values:
        for index, key, revision in stored_changes(past):
            if (index, key) in trail.values and may_read(key):
                contained.add(value_in(key, revision.record))
            yield
    plan = PurgePlan(sorted(moved), set(), set(), is_hidden)
    related = {key for _, key in trail.values}
    is_copy = any(purge.selects(key) or key in related for key in copies)

    last_bytes = {fingerprint[-1:] for fingerprint in erased}

    def has_erased_value(key: bytes, record: bytes) -> bool:
        if record[-1:] not in last_bytes:  # a record ends with its value, so most need no decoding
            return False
        fingerprint = _fingerprint(key, record)
        if fingerprint not in erased or not may_read(key):
            return False
        is_explained = is_copy or purge.selects(key) or key in related or key in copies
        return is_explained or len(fingerprint) > _SHORT_BYTES_MAX

    def search(records: Iterable[tuple[bytes, bytes]], found: set[bytes]) -> Steps[None]:
        for key, record in records:
            if record and (
                has_erased_value(key, record)
                or (
                    contained.may_be_in(record)
                    and may_read(key)
                    and (yield from contained.are_in(value_in(key, record)))
                )
            ):
                found.add(key)
            yield

    if erased:
        remaining = (
            (key, b"" if purge.selects(key) or (index, key) in moved else revision.record)
            for index, key, revision in stored_changes(past)
        )
        yield from search(remaining, plan.earlier)
        rows = scan_in_chunks(past.engine.scan, *key_range(KV, b""))
        yield from search(((raw[1:], record) for raw, record in rows), plan.current)
    return plan


def _fingerprint(key: bytes, record: bytes) -> bytes:
    """Return the value of a record if it is short, and otherwise its hash and its last byte."""
    value = value_in(key, record)
    if len(value) <= _SHORT_BYTES_MAX:
        return value
    return blake2b(value, digest_size=16).digest() + value[-1:]


class _Trail:
    """Follows the moves of some keys.

    Attributes:
        values: The fingerprint of each value that was reached, by the change that replaced it. The index is
            0 for a current value.
    """

    def __init__(self, past: Past, moves: dict[int, dict[bytes, bool]]) -> None:
        """``moves`` has the argument ``existed`` of ``renames`` for each index."""
        self._past = past
        self._moves = moves
        self._targets: dict[int, dict[bytes, bytes]] = {}
        self._sources: dict[int, dict[bytes, bytes]] = {}
        self._values_of: dict[bytes, list[_Value]] = {}
        self.values: dict[ChangeId, bytes] = {}

    def follow(self, selects: KeyTest) -> Steps[None]:
        """Follow every move to or from the selected keys."""
        starts: list[ChangeId] = []
        for index, keys in self._moves.items():
            for key in keys:
                if selects(key):
                    starts.append((index, key))
                yield
        if not starts:
            return
        yield from self._read_values()
        for step in (self._back, self._forward):
            pending, seen = list(starts), set(starts)
            while pending:
                index, key = pending.pop()
                yield from self._read_move(index)
                for reached in (yield from step(index, key)):
                    if reached not in seen:
                        seen.add(reached)
                        pending.append(reached)
                yield

    def _read_values(self) -> Steps[None]:
        """Read the earlier values of all keys that a move has changed."""
        for keys in self._moves.values():
            for key in keys:
                self._values_of[key] = []
                yield
        for index, key, (_, record, _, _) in stored_changes(self._past):
            if record and key in self._values_of:
                self._values_of[key].append(_value(index, key, record))
            yield

    def _read_move(self, index: int) -> Steps[None]:
        if index not in self._targets:
            targets = yield from renames(self._past, index, self._moves[index])
            self._targets[index] = targets
            self._sources[index] = {target: source for source, target in targets.items()}

    def _back(self, index: int, key: bytes) -> Steps[list[ChangeId]]:
        """Add the values under the name from which a key was moved, and return the moves to that name."""
        source = self._sources[index].get(key)
        if source is None:
            return []
        values = self._values_of[source]
        created_at = next(value.created_at for value in values if value.replaced_at == index)
        earlier: list[ChangeId] = []
        for value in values:
            if value.created_at == created_at:
                self._add(source, value)
                if source in self._moves.get(value.written_at, ()):
                    earlier.append((value.written_at, source))
            yield
        return earlier

    def _forward(self, index: int, key: bytes) -> Steps[list[ChangeId]]:
        """Add the moved value under the name to which a key was moved, and return its further moves."""
        target = self._targets[index].get(key)
        if target is None:
            return []
        values = [value for value in self._values_of.get(target, ()) if value.replaced_at > index]
        if record := self._past.engine.get(KV + target):
            values.append(_value(0, target, record))
        if not values or values[0].written_at > index:  # a trim has dropped the moved value
            return []
        moved = values[0]
        later: list[ChangeId] = []
        for value in values:
            if value is moved or (moved.fingerprint and value.fingerprint == moved.fingerprint):
                self._add(target, value)
                if target in self._moves.get(value.replaced_at, ()):
                    later.append((value.replaced_at, target))
            yield
        return later

    def _add(self, key: bytes, value: _Value) -> None:
        if value.fingerprint:
            self.values[value.replaced_at, key] = value.fingerprint


def _value(replaced_at: int, key: bytes, record: bytes) -> _Value:
    created_at, written_at = create_index_of(record), modify_index_of(record)
    return _Value(replaced_at, created_at, written_at, _fingerprint(key, record))
