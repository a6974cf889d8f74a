"""Stores the marks of sensitive keys and folders (see ``kvnode.common.sensitive``).

A mark belongs to a name, so it outlasts the key and still covers the key's history.
"""

from collections.abc import Collection
from contextlib import closing
from typing import Annotated, Final, NamedTuple

from kvnode.common.sensitive import Marks
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.admin_log import as_document, difference
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.admin_changes import note_change
from kvnode.server.core.store.commands.base import AuditRecord, applies
from kvnode.server.core.store.commands.permissions import Permission, write
from kvnode.server.core.store.encoding.records import SENSITIVE, key_range, marked
from kvnode.server.core.store.engine import Row, RowSource
from kvnode.server.core.store.results import RefusalReason, Refused, Result

MARKS_MAX: Final = 4096
NAME_BYTES_MAX: Final = 1 << 20
"""The limits of all marks together. Changing them would make replicas diverge."""
_VERSION: Final = 1


@since(Feature.SENSITIVE_MARKS)
class SetSensitive(NamedTuple):
    """Add or remove a mark. Result: whether that changed anything, or ``Refused``."""

    name: Annotated[bytes, bool]
    is_marked: bool


def _permissions(command: SetSensitive, _source: RowSource) -> list[Permission]:
    """Removing a mark reveals values to reviewers, so it requires write on every key that it covers."""
    folder = command.name.removesuffix(b"/") + b"/"
    return write("key", command.name) + ([] if command.is_marked else write("key", folder, True))


def _audit(command: SetSensitive, _source: RowSource) -> list[AuditRecord]:
    action = "create" if command.is_marked else "delete"
    return [AuditRecord(action, "sensitive", command.name.decode(errors="replace"))]


@applies(SetSensitive, 56, _permissions, audit=_audit)
def set_sensitive(batch: Batch, index: int, command: SetSensitive) -> Result:
    """Store or remove a mark."""
    name, is_marked = command
    old = batch.get(SENSITIVE + name)
    if is_marked == (old is not None):
        return Result(False, index)
    if old is None:
        return Result(add_marks(batch, read_marks(batch), [mark_name(name)]) or True, index)
    batch.remove(SENSITIVE + name, old)
    _note(batch, name, is_marked=False)
    return Result(True, index)


def read_marks(source: RowSource) -> Marks:
    """Return all marks."""
    with closing(source.scan(*key_range(SENSITIVE, b""))) as rows:
        return Marks(frozenset([mark_name(raw[1:]) for raw, _ in rows]))


def mark_rows(names: Collection[str]) -> list[Row]:
    """Return the rows of some marks in order."""
    raws = sorted([SENSITIVE + name.encode(errors="surrogateescape") for name in names])
    return [(raw, marked(raw, bytes([_VERSION]))) for raw in raws]


def are_too_many(names: Collection[str]) -> bool:
    """Whether a cluster cannot have all of these marks."""
    size = sum([len(name.encode(errors="surrogateescape")) for name in names])
    return len(names) > MARKS_MAX or size > NAME_BYTES_MAX


def add_marks(batch: Batch, marks: Marks, added: list[str]) -> Refused | None:
    """Add new names to the stored ``marks``, or change nothing if they would be too many."""
    if added and are_too_many([*marks.names, *added]):
        return Refused(int(RefusalReason.TOO_MANY_MARKS), MARKS_MAX)
    for raw, record in mark_rows(added):
        batch.put(raw, record, None)
        _note(batch, raw[1:], is_marked=True)
    return None


def _note(batch: Batch, name: bytes, *, is_marked: bool) -> None:
    document = as_document({"Sensitive": True})
    old, new = (b"", document) if is_marked else (document, b"")
    note_change(batch, difference("sensitive", name.decode(errors="replace"), old, new))


def mark_name(name: bytes) -> str:
    """Return a key or a prefix as ``Marks`` takes it."""
    return name.decode(errors="surrogateescape")
