"""The command that sets or lifts the rate limit of one client (see ``store.client_limits``)."""

from typing import Final, NamedTuple

from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.admin_log import as_document, difference
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.client_limits import (
    CLIENT_LIMITS_MAX,
    ClientLimit,
    decode_client_limit,
    read_client_limits,
)
from kvnode.server.core.store.commands.admin_changes import note_change
from kvnode.server.core.store.commands.base import AuditRecord, applies
from kvnode.server.core.store.commands.permissions import write
from kvnode.server.core.store.encoding.validation import Int63
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.results import Result

TOO_MANY_LIMITS: Final = "too many limits"


@since(Feature.CLIENT_LIMITS)
class SetClientLimit(NamedTuple):
    """Store a ``ClientLimit``, or lift it if the rate is 0.

    Result: whether anything changed, or ``TOO_MANY_LIMITS``.
    """

    client: str
    """It may exceed ``NAME_CHARACTERS_MAX``, so that a limit that 0.8.0 has stored can be lifted."""
    accessor: str
    scaled_rate: Int63


def _audit(command: SetClientLimit, source: RowSource) -> list[AuditRecord]:
    action = "update" if command.client in read_client_limits(source) else "create"
    name = ClientLimit(*command).name
    return [AuditRecord(action if command.scaled_rate else "delete", "limit", name)]


@applies(SetClientLimit, 51, lambda *_: write("operator"), audit=_audit)
def set_client_limit(batch: Batch, index: int, command: SetClientLimit) -> Result:
    """Store or remove the record of a limit."""
    raw, record = ClientLimit(*command).row()
    old = batch.get(raw)
    former, wanted = None if old is None else decode_client_limit(raw, old), ClientLimit(*command)
    if not command.scaled_rate:
        if old is None:
            return Result(False, index)
        batch.remove(raw, old)
    elif old == record:
        return Result(False, index)
    elif old is None and len(read_client_limits(batch)) >= CLIENT_LIMITS_MAX:
        return Result(TOO_MANY_LIMITS, index)
    else:
        batch.put(raw, record, old)
    batch.changes_client_limits = True
    name = (former or wanted).name
    note_change(batch, difference("limit", name, _rate(former), _rate(wanted)))
    return Result(True, index)


def _rate(limit: ClientLimit | None) -> bytes:
    return as_document({"Rate": limit.rate} if limit and limit.scaled_rate else None)
