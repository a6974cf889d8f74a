"""Planted bugs in the change history and in resuming change feeds."""

from typing import Any

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands import history, purge
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.table import HANDLERS
from kvnode.server.core.store.encoding.history import (
    change_key,
    encode_inline,
    encode_revision,
    revision_key,
)
from kvnode.server.core.store.encoding.records import Cause
from kvnode.server.core.store.results import Result
from kvnode.server.replication.replica.watches import Watches
from tests.suites.simulation.mutant import plant, replaces
from tests.support.planted import rewriting


@replaces(
    Batch, "record", "a deleted tree leaves no changes", "decision 0013", workloads=("change feed",)
)
def _forgets_trees(
    real: Any, batch: Batch, index: int, key: bytes, old: bytes | None, cause: int
) -> bool:
    """Record no changes for the keys of a recursive delete."""
    return cause == Cause.DELETE_TREE or real(batch, index, key, old, cause)


@replaces(
    Batch,
    "record",
    "a change for each step of an entry",
    "decision 0013",
    workloads=("change feed",),
)
def _records_every_step(
    real: Any, batch: Batch, index: int, key: bytes, old: bytes | None, cause: int
) -> bool:
    """Record the value before an entry's last step instead of the value before the entry."""
    is_recorded = real(batch, index, key, old, cause)
    raw = revision_key(key, index)
    if batch.overlay.get(raw):
        batch.overlay[raw] = encode_revision(raw, cause, old or b"")
    elif batch.overlay.get(raw := change_key(index, key)):
        batch.overlay[raw] = encode_inline(raw, cause, old or b"", batch.stamp)
    return is_recorded


@replaces(
    HANDLERS,
    TrimHistory,
    "a trim that keeps the floor",
    "decision 0013",
    workloads=("change feed",),
)
def _keeps_the_floor(batch: Batch, index: int, command: TrimHistory) -> Result:
    """Do not advance the start of the history when trimming it."""
    floor = batch.history_floor
    result = finish(history.trim_history(batch, index, command))
    batch.history_floor = floor
    return result


@replaces(Watches, "wake", "a feed that has seen what woke it", "RC-65", workloads=("change feed",))
def _settles_first(real: Any, watches: Watches, applied: int = 0) -> None:
    """Advance the settled index first, so that a woken feed skips the change that woke it."""
    watches.settled = max(watches.settled, applied)
    real(watches, applied)


@replaces(
    history,
    "changes",
    "a place within an entry is behind it",
    "decision 0013",
    workloads=("change feed",),
)
def _goes_on_behind_the_entry(real: Any, *args: object) -> history.Changes:
    """Resume after an entry when the position is inside that entry."""
    part = real(*args)  # type: ignore[arg-type]
    return part._replace(position=history.Position(part.position.index, None))


for name, function, correct, wrong in (
    (
        "a purge leaves the values",
        purge._without_value,
        "old[MARK_BYTES:-size]",
        "old[MARK_BYTES:]",
    ),
    ("a purge of a key erases its prefix", purge.PurgeHistory.selects, "if self.tree", "if True"),
):
    plant(name, "decision 0013", rewriting(function, correct, wrong), workloads=("change feed",))
