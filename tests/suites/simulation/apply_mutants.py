"""Planted bugs in applying long commands and restores (see ``mutants``)."""

from collections.abc import Callable, Collection
from typing import Any
from unittest import mock

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands import restore_catalog
from kvnode.server.core.store.commands.base import HANDLERS
from kvnode.server.core.store.commands.restore import RestoreFinish, RestorePiece, stage
from kvnode.server.core.store.commands.restore_catalog import CatalogMerge
from kvnode.server.core.store.encoding.records import ACL
from kvnode.server.core.store.engine import StagedBatch, Write
from kvnode.server.core.store.precompute import (
    PrecomputedCommand,
    PrecomputedEntry,
    PrecomputedTree,
)
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.snapshot import read_chunk
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.state.applier import Applier
from kvnode.server.replication.replica.state.restored_state import Rebuilt
from kvnode.server.replication.replica.state.restoring import Restorer
from tests.suites.simulation.mutant import replaces
from tests.support.store.memory import MemoryEngine, StagedRows


@replaces(MemoryEngine, "writing", "a large batch takes effect in two parts", "RC-6")
def _shows_half(
    engine: MemoryEngine, batch: Collection[Write], prepared: StagedBatch | None = None
) -> Steps[None]:
    rows = [*(prepared.rows if isinstance(prepared, StagedRows) else ()), *batch]
    engine.write(rows[: len(rows) // 2])
    yield lambda: None
    engine.write(rows[len(rows) // 2 :])


@replaces(Applier, "resume", "an unlimited slice", "RC-69", undisturbed=True)
def _all_at_once(real: Any, applier: Applier) -> None:
    """Apply everything in one event-loop iteration, ignoring the time budget."""
    object.__setattr__(applier._node.settings, "apply_steps_max", 1 << 60)
    real(applier)


@replaces(Restorer, "finish", "a restore in the loop", "RC-69", undisturbed=True)
def _restores_in_the_loop(
    real: Any, restorer: Restorer, index: int, command: RestoreFinish, done: Done[Rebuilt]
) -> None:
    """Build the restored state on the event loop instead of in the worker thread."""
    node = restorer._node

    def submit(job: Callable[[], Any], done: Done[Any]) -> None:
        node.scheduler.call_soon(done, job(), None)

    with mock.patch.object(node.worker, "submit", submit):
        real(restorer, index, command, done)


@replaces(
    HANDLERS,
    RestorePiece,
    "restored ACLs take effect before the final entry",
    "RC-6",
    workloads=("restores",),
)
def _acls_take_effect_when_staged(batch: Batch, index: int, command: RestorePiece) -> Result:
    result = stage(batch, index, command)
    for raw, record in read_chunk(command.data)[1] if result.value else ():
        if raw[:1] == ACL:
            batch.put(raw, record, batch.get(raw))
    return result


@replaces(
    restore_catalog,
    "is_member",
    "a restore does not roll the catalog back",
    "RC-6",
    workloads=("restores",),
)
def _keeps_every_node(_get: object, _node: str) -> bool:
    return True


@replaces(
    CatalogMerge,
    "finish",
    "catalog indexes stay below those of the archive",
    "RC-64",
    workloads=("restores",),
)
def _leaves_old_indexes(_merge: CatalogMerge, _index: int) -> None:
    """Leave the catalog's indexes unchanged by a restore."""


@replaces(PrecomputedTree, "track_writes", "a precomputed delete misses later changes", "RC-28")
@replaces(
    PrecomputedCommand,
    "track_writes",
    "a precomputed session invalidation misses later changes",
    "RC-28",
    workloads=("sessions",),
)
def _notices_nothing(_prepared: PrecomputedEntry, _overlay: Collection[bytes]) -> bool:
    """Use a precomputed result without checking whether it is stale."""
    return True
