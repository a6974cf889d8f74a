"""Planted bugs in the change history and in resuming change feeds."""

from __future__ import annotations

from unittest import mock

from kvnode.replica.watches import Watches
from kvnode.scheduling.steps import finish
from kvnode.store.batch import Batch
from kvnode.store.commands import history
from kvnode.store.commands.history import TrimHistory
from kvnode.store.commands.table import HANDLERS
from kvnode.store.encoding.history import change_key, encode_inline, encode_revision, revision_key
from kvnode.store.encoding.records import Cause
from kvnode.store.results import Result
from tests.simulation.mutant import Mutant, replacing

_real_record = Batch.record


def _forgets_trees(batch: Batch, index: int, key: bytes, old: bytes | None, cause: int) -> bool:
    """Record no changes for the keys of a recursive delete."""
    return cause == Cause.DELETE_TREE or _real_record(batch, index, key, old, cause)


def _records_every_step(
    batch: Batch, index: int, key: bytes, old: bytes | None, cause: int
) -> bool:
    """Record the value before an entry's last step instead of the value before the entry."""
    is_recorded = _real_record(batch, index, key, old, cause)
    raw = revision_key(key, index)
    if batch.overlay.get(raw):
        batch.overlay[raw] = encode_revision(raw, cause, old or b"")
    elif batch.overlay.get(raw := change_key(index, key)):
        batch.overlay[raw] = encode_inline(raw, cause, old or b"", batch.stamp)
    return is_recorded


def _keeps_the_floor(batch: Batch, index: int, command: TrimHistory) -> Result:
    """Do not advance the start of the history when trimming it."""
    floor = batch.history_floor
    result = finish(history.trim_history(batch, index, command))
    batch.history_floor = floor
    return result


_real_wake = Watches.wake


def _settles_first(watches: Watches, applied: int = 0) -> None:
    """Advance the settled index first, so that a woken feed skips the change that woke it."""
    watches.settled = max(watches.settled, applied)
    _real_wake(watches, applied)


_real_changes = history.changes


def _goes_on_behind_the_entry(*args: object) -> history.Changes:
    """Resume after an entry when the position is inside that entry."""
    part = _real_changes(*args)  # type: ignore[arg-type]
    return part._replace(position=history.Position(part.position.index, None))


_WORK = ("change feed",)

HISTORY_MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "a deleted tree leaves no changes", "decision 0013", "cluster", 10,
        replacing(Batch, "record", _forgets_trees), workloads=_WORK,
    ),
    Mutant(
        "a change for each step of an entry", "decision 0013", "cluster", 10,
        replacing(Batch, "record", _records_every_step), workloads=_WORK,
    ),
    Mutant(
        "a trim that keeps the floor", "decision 0013", "cluster", 20,
        lambda: mock.patch.dict(HANDLERS, {TrimHistory: _keeps_the_floor}), workloads=_WORK,
    ),
    Mutant(
        "a feed that has seen what woke it", "RC-65", "cluster", 10,
        replacing(Watches, "wake", _settles_first), workloads=_WORK,
    ),
    Mutant(
        "a place within an entry is behind it", "decision 0013", "cluster", 10,
        replacing(history, "changes", _goes_on_behind_the_entry), workloads=_WORK,
    ),
)  # fmt: skip
