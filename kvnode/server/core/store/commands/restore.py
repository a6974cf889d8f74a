"""Replaces the state with the content of an archive, at one index (decision 0009).

The content goes through the log in *pieces*, which are *staged* in a table that no read uses. One final
entry switches to it. On every node, nothing has changed before that entry and everything has after it,
regardless of crashes and leader changes.

The final entry may write a million rows, so it is not applied like other entries. A worker thread
builds a new engine from the staged rows (``store.rebuild``), mostly while pieces are still arriving.
The replica then makes that engine current in one durable step and passes it to ``Store.replace``. A crash
before that step leaves the old engine, and the entry is applied again.

Pieces hold rows of the tables in ``rebuild.ORDER``, each in byte order. Every node computes the derived ones.
Quotas are replaced together with the keys, and their usage is counted again. Client limits are replaced too.
Cluster parameters, the count of time, events, idempotency keys and the record of administrative changes are
never replaced, and the history of keys starts again.

There are two kinds of restore:

- A *complete* restore (feature level 2) starts with a ``header_row``. It also replaces the catalog, the
  prepared queries and optionally the ACLs (``restore_catalog``). Records keep their indexes, and the data
  index continues above the index in the header.
- Without a header, only sessions, lock-delays and keys are replaced. The data index continues as before, and
  a higher index of the archive is lowered to the index of the restore.

The index of a read is never below that of the last restore (``Store.restored_index``), so all watchers
wake.
"""

from collections.abc import Callable
from struct import Struct
from struct import error as StructError
from typing import Annotated, Final, NamedTuple

from kvnode.errors import CorruptLog, InvariantBroken
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.admin_log import AdminChange
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.changes import StagingChange
from kvnode.server.core.store.commands.acl import RULES_CHANGED, read_acl_index
from kvnode.server.core.store.commands.base import ANY_SESSION, INTERNAL, applies
from kvnode.server.core.store.commands.check_names import ANY_CHECK
from kvnode.server.core.store.commands.restore_catalog import AclMode
from kvnode.server.core.store.encoding.records import (
    RESTORE,
    TTLS,
    NumbersRecord,
)
from kvnode.server.core.store.encoding.ttls import Countdown
from kvnode.server.core.store.encoding.validation import Int63, SessionId, one_of
from kvnode.server.core.store.engine import Row
from kvnode.server.core.store.results import RefusalReason, Refused, Result

DONE_KEY: Final = RESTORE + b"\0"
"""The raw key of the ``RestoreRecord`` with the ID and the index of the last restore."""
HEAD_KEY: Final = RESTORE + b"\1"
"""The raw key of the ``RestoreRecord`` with the ID and the piece count of the restore that is being
staged.
"""
PIECES: Final = RESTORE + b"\2"
"""The prefix of the staged pieces. The piece number follows as 8 big-endian bytes."""
PIECES_END: Final = RESTORE + b"\3"
"""The first raw key after the pieces."""
_NUMBER: Final = Struct(">Q")
_RESTORE_RECORD: Final = Struct("<B36sQ")
"""The layout of a ``RestoreRecord``: version, restore ID and number."""
_VERSION: Final = 1
HEADER_KEY: Final = RESTORE + b"\3"
"""Raw key of the first staged row of a complete restore. The row exists only inside the first piece."""
_HEADER_VERSION: Final = 1
HEADER: Final = NumbersRecord("Q", _HEADER_VERSION, "the header of a restore")
MOVE_KEY: Final = RESTORE + b"\4"
"""Marks a new engine that still lacks deferred keys. It counts the moved pieces and all pieces."""
_MOVE_VERSION: Final = 1
MOVE: Final = NumbersRecord("QQ", _MOVE_VERSION, "the progress of a restore")
_COUNTDOWN_VERSION: Final = 1
COUNTDOWN: Final = NumbersRecord("QQ", _COUNTDOWN_VERSION, "the staged deadline")


def piece_key(number: int) -> bytes:
    """Return the raw key of a staged piece."""
    return PIECES + _NUMBER.pack(number)


def countdown_row(key: bytes, countdown: Countdown) -> Row:
    """Return the row that stages the deadline of a key. It requires ``Feature.KEY_DEADLINES``."""
    return TTLS + key, COUNTDOWN.encode(TTLS + key, *countdown)


def header_row(highest_index: int) -> Row:
    """Return the first row of a complete restore, which takes effect at an index above ``highest_index``.

    No staged record may have a higher index. Stage this row only at feature level 2 or above.
    """
    return HEADER_KEY, HEADER.encode(HEADER_KEY, highest_index)


class RestoreRecord(NamedTuple):
    """A restore's ID, with its index (``DONE_KEY``) or its number of staged pieces (``HEAD_KEY``)."""

    restore_id: str
    number: int


def read_restore_record(get: Callable[[bytes], bytes | None], raw: bytes) -> RestoreRecord | None:
    """Read the record at ``DONE_KEY`` or ``HEAD_KEY``; return None if it does not exist.

    Raises:
        CorruptLog: The record has an unknown format.
    """
    record = get(raw)
    if record is None:
        return None
    try:
        version, restore_id, number = _RESTORE_RECORD.unpack(record)
        if version != _VERSION:
            raise CorruptLog(f"the record {raw!r} of a restore has the unknown version {version}")
        return RestoreRecord(restore_id.decode("ascii"), number)
    except (StructError, UnicodeDecodeError) as error:
        raise CorruptLog(f"the record {raw!r} of a restore is not readable") from error


def encode_restore_record(restore_id: str, number: int) -> bytes:
    """Encode the record of ``DONE_KEY`` or ``HEAD_KEY``."""
    return _RESTORE_RECORD.pack(_VERSION, restore_id.encode("ascii"), number)


class RestorePiece(NamedTuple):
    """Stage one piece of a restore. Piece 0 begins a restore, and drops the pieces of any other.

    Result: True, also if the piece is already staged. False if another restore began meanwhile, or if
    an earlier piece is missing.
    """

    restore_id: SessionId
    number: int
    """Counts from 0, and skips no number."""
    data: bytes
    """Rows encoded by ``snapshot.encode_rows``."""


@applies(RestorePiece, 70, INTERNAL)
def stage(batch: Batch, index: int, command: RestorePiece) -> Result:
    """Apply a ``RestorePiece``."""
    restore_id, number, data = command
    head = read_restore_record(batch.get, HEAD_KEY)
    if number == 0 and (head is None or head.restore_id != restore_id):
        _delete_pieces(batch, head)
        head = RestoreRecord(restore_id, 0)
    if head is None or head.restore_id != restore_id or number > head.number:
        return Result(False, index)
    if number == head.number:
        batch.overlay[piece_key(number)] = data
        batch.overlay[HEAD_KEY] = encode_restore_record(restore_id, number + 1)
        batch.changes.append(StagingChange(False))
    return Result(True, index)


@since(
    acls=Feature.ATOMIC_RESTORE,
    acls_as_of=Feature.ATOMIC_RESTORE,
    if_no_keys=Feature.ATOMIC_RESTORE,
    changes=Feature.ADMIN_LOG,
    time_us=Feature.ADMIN_LOG,
)
class RestoreFinish(NamedTuple):
    """Switch to the staged state at this entry.

    Result: True, also if this restore was already the last one. False if another restore began meanwhile.
    None if the staged rows are inconsistent; they are dropped. ``Refused`` if a condition does not hold.
    Only True changes any data.
    """

    restore_id: SessionId
    pieces: int
    """The number of pieces that must be staged."""
    acls: Annotated[int, one_of(*AclMode)] = int(AclMode.KEEP)
    acls_as_of: int = 0
    """With ``AclMode.ADD``: the ACL index at which the proposer found no ACLs to protect. After a later
    change the result is ``RULES_CHANGED``, and the pieces stay staged so that the proposer can try again."""
    if_no_keys: bool = False
    """If there are keys, drop the pieces; the result is ``TARGET_EXISTS`` with the number of keys."""
    changes: tuple[AdminChange, ...] = ()
    time_us: Int63 = 0
    """What to record about the restore, and its time."""


@applies(
    RestoreFinish,
    71,
    INTERNAL,
    touches_checks=lambda _: [ANY_CHECK],
    ends_sessions=lambda *_: [ANY_SESSION],
)
def finish(batch: Batch, index: int, command: RestoreFinish) -> Result:
    """Apply a ``RestoreFinish`` that changes no data. If ``is_due``, ``Rebuild`` applies it."""
    head = read_restore_record(batch.get, HEAD_KEY)
    if head != RestoreRecord(command.restore_id, command.pieces):
        last_restore = read_restore_record(batch.get, DONE_KEY)
        return Result(
            last_restore is not None and last_restore.restore_id == command.restore_id, index
        )
    rejection = _failed_condition(batch.get, batch.count, command)
    if rejection is None:
        raise InvariantBroken(
            f"entry {index} finishes a restore, so it cannot be applied in a batch"
        )
    if rejection.reason != RULES_CHANGED:
        _delete_pieces(batch, head)
    return Result(rejection, index)


def is_due(get: Callable[[bytes], bytes | None], keys: int, command: RestoreFinish) -> bool:
    """Return whether all pieces are staged and all conditions hold, in a store with ``keys`` keys."""
    is_staged = read_restore_record(get, HEAD_KEY) == RestoreRecord(
        command.restore_id, command.pieces
    )
    return is_staged and _failed_condition(get, keys, command) is None


def _failed_condition(
    get: Callable[[bytes], bytes | None], keys: int, command: RestoreFinish
) -> Refused | None:
    if command.if_no_keys and keys:
        return Refused(int(RefusalReason.TARGET_EXISTS), keys)
    if command.acls == AclMode.ADD and (changed := read_acl_index(get)) > command.acls_as_of:
        return Refused(RULES_CHANGED, changed)
    return None


class RestoreDrop(NamedTuple):
    """Abandon a restore and delete its pieces. Result: True, also if nothing is staged."""

    restore_id: SessionId


@applies(RestoreDrop, 72, INTERNAL)
def drop(batch: Batch, index: int, command: RestoreDrop) -> Result:
    """Apply a ``RestoreDrop``."""
    head = read_restore_record(batch.get, HEAD_KEY)
    if head is not None and head.restore_id == command.restore_id:
        _delete_pieces(batch, head)
    return Result(True, index)


def _delete_pieces(batch: Batch, head: RestoreRecord | None) -> None:
    if head is not None:
        for number in range(head.number):
            batch.overlay[piece_key(number)] = None
        batch.overlay[HEAD_KEY] = None
        batch.changes.append(StagingChange(True))
