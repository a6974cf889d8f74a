"""Adds to the record of administrative changes (``store.admin_log``)."""

from typing import NamedTuple

from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.admin_log import (
    CHANGES_MAX,
    MAINTENANCE_KIND,
    AdminChange,
    as_document,
)
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import INTERNAL, applies
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.encoding.catalog import MAINTENANCE, Check
from kvnode.server.core.store.results import Result


@since(Feature.ADMIN_LOG)
class RecordChange(NamedTuple):
    """Record a change that the previous entry has made outside the store. Result: True."""

    change: AdminChange


@applies(RecordChange, 52, INTERNAL)
def record_change(batch: Batch, index: int, command: RecordChange) -> Result:
    """Apply a ``RecordChange``."""
    note_change(batch, command.change)
    return Result(True, index)


def note_change(batch: Batch, change: AdminChange) -> None:
    """Record a change at the end of the entry, with the entry's author unless it has its own."""
    is_noted = change.old != change.new and len(batch.admin_changes) < CHANGES_MAX
    if is_noted and read_level(batch.get) >= Feature.ADMIN_LOG.level:
        batch.admin_changes.append(change)


def note_maintenance(batch: Batch, old: Check | None, new: Check | None) -> None:
    """Record the change of a check if it begins, alters or ends maintenance mode."""
    old, new = (check if check and check.type == MAINTENANCE else None for check in (old, new))
    if (check := new or old) is None:
        return
    name, noted = check.service_name or check.node, batch.admin_changes
    if new is None and noted and (noted[-1].action, noted[-1].name) == ("enable", name):
        noted.pop()  # the check has only moved to another ID or node
        return
    action = "update" if old and new else "enable" if new else "disable"
    documents = _maintenance(old), _maintenance(new)
    note_change(batch, AdminChange(MAINTENANCE_KIND, action, name, check.service_id, *documents))


def _maintenance(check: Check | None) -> bytes:
    if check is None:
        return b""
    service = {"Service": check.service_name} if check.service_id else {}
    return as_document({"Node": check.node, **service, "Reason": check.notes})
