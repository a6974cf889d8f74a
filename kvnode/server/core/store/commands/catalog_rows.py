"""Writes the catalog's rows and its named indexes."""

from collections.abc import Callable
from typing import Final

from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.changes import IndexChange
from kvnode.server.core.store.encoding.catalog import (
    Check,
    Record,
    encode_record,
    fold,
    replace_decoded,
)
from kvnode.server.core.store.encoding.records import (
    BY_SERVICE,
    INDEXES,
    decode_tombstone,
    encode_tombstone,
    named,
)

ACL_INDEX: Final = "acl"
"""Name of the index that every ACL change advances (``advance_index``)."""
_ACL_INDEX_KEY: Final = INDEXES + ACL_INDEX.encode()


def read_acl_index(get: Callable[[bytes], bytes | None]) -> int:
    """Return the index of the last ACL change, or 0 if there was none."""
    record = get(_ACL_INDEX_KEY)
    return 0 if record is None else decode_tombstone(_ACL_INDEX_KEY, record)


def advance_index(batch: Batch, index: int, name: str) -> None:
    """Advance the named catalog index and queue a notification for its watchers."""
    raw = INDEXES + fold(name)
    old = batch.get(raw)
    if old is None or decode_tombstone(raw, old) != index:
        batch.put(raw, encode_tombstone(raw, index), old)
        batch.changes.append(named(IndexChange, (index, raw[1:])))


def put_record(batch: Batch, raw: bytes, record: Record) -> None:
    """Write a node, service or check, without its indexes and derived rows."""
    encoded = encode_record(raw, record)
    batch.put(raw, encoded, batch.get(raw))
    replace_decoded(raw, encoded, record)


def by_service_key(check: Check) -> bytes:
    """Return the raw key of the row that lists a check under its service, or under its node."""
    return BY_SERVICE + fold(check.node, check.service_id, check.check_id)
