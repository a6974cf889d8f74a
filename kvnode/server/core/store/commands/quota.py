"""The command that sets or removes the quota of a prefix (see ``store.quotas``)."""

from contextlib import closing
from typing import NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.admin_log import as_document, difference
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.admin_changes import note_change
from kvnode.server.core.store.commands.base import AuditRecord, applies
from kvnode.server.core.store.commands.permissions import write
from kvnode.server.core.store.encoding.records import KV, QUOTAS, key_range, stored_bytes
from kvnode.server.core.store.encoding.validation import Int63
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.quotas import QUOTAS_MAX, Quota, decode_quota, read_prefixes
from kvnode.server.core.store.results import Result


@since(Feature.QUOTAS)
class SetQuota(NamedTuple):
    """Replace the limits of a prefix. Result: True, or False if there are ``QUOTAS_MAX`` other quotas."""

    prefix: bytes
    keys_max: Int63 | None = None
    bytes_max: Int63 | None = None

    @property
    def is_removal(self) -> bool:
        """Whether it has no limit, and therefore removes the quota."""
        return self.keys_max is None and self.bytes_max is None


def _audit(command: SetQuota, source: RowSource) -> list[AuditRecord]:
    action = "update" if source.get(QUOTAS + command.prefix) else "create"
    return [
        AuditRecord(
            "delete" if command.is_removal else action,
            "quota",
            command.prefix.decode(errors="replace"),
        )
    ]


@applies(SetQuota, 50, lambda *_: write("operator"), audit=_audit)
def set_quota(batch: Batch, index: int, command: SetQuota) -> Steps[Result]:
    """Store the limits. A new quota first counts the existing keys, which may exceed it."""
    raw = QUOTAS + command.prefix
    old = batch.get(raw)
    if command.is_removal:
        if old is not None:
            batch.remove(raw, old)
    elif old is not None:
        known = decode_quota(raw, old)
        batch.put(*Quota(*command, known.keys, known.size).row(), old)
    elif batch.quotas is not None and len(batch.quotas.all) >= QUOTAS_MAX:
        return Result(False, index)
    else:
        keys = size = 0
        with closing(batch.scan(*key_range(KV, command.prefix))) as rows:
            for key, record in rows:
                keys += 1
                size += stored_bytes(key[1:], record)
                yield
        batch.put(*Quota(*command, keys, size).row(), None)
    batch.quotas = read_prefixes(batch)
    name = command.prefix.decode(errors="replace")
    note_change(batch, difference("quota", name, _limits(raw, old), _limits(raw, batch.get(raw))))
    return Result(True, index)


def _limits(raw: bytes, record: bytes | None) -> bytes:
    quota = None if record is None else decode_quota(raw, record)
    return as_document(quota and {"KeysMax": quota.keys_max, "BytesMax": quota.bytes_max})
