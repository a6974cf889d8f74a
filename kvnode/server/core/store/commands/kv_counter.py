"""Adds to a key that holds a number. Consul has no such command."""

import re
from typing import Annotated, Final, NamedTuple

from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import applies
from kvnode.server.core.store.commands.kv_put import KEEP_TTL, matches, put_pair
from kvnode.server.core.store.commands.permissions import (
    write_key,
)
from kvnode.server.core.store.encoding.records import Cause, KVPair
from kvnode.server.core.store.encoding.validation import INT64_MAX, INT64_MIN, Int63, between
from kvnode.server.core.store.results import RefusalReason, Refused, Result

_NUMBER: Final = re.compile(rb"\s*([-+]?[0-9]{1,40})\s*").fullmatch


class KvAdd(NamedTuple):
    """Add to a key whose value is a decimal integer. A missing key counts as 0.

    Result: the new number, False if ``cas`` did not match, or ``Refused``. The lock and flags are
    preserved.
    """

    key: bytes
    delta: Annotated[int, between(INT64_MIN, INT64_MAX)]
    """A signed 64-bit integer. The sum must fit the same range."""
    cas: int | None = None
    ttl_ns: Int63 = 0
    """The new TTL. With 0, a running TTL continues."""


@applies(KvAdd, 31, write_key, adds_data=True, sets_keys=True, idempotent=True)
def add_to_key(batch: Batch, index: int, command: KvAdd) -> Result:
    """Add to a counter. Adding 0 leaves the stored value unchanged."""
    key, delta, cas, ttl_ns = command
    old, pair = batch.pair(key)
    if not matches(cas, pair):
        return Result(False, index)
    before = 0
    if pair is not None:
        found = _NUMBER(pair.value)
        before = int(found[1]) if found is not None else INT64_MAX + 1
        if not INT64_MIN <= before <= INT64_MAX:
            return Result(Refused(RefusalReason.NOT_A_NUMBER), index)
    after = before + delta
    if not INT64_MIN <= after <= INT64_MAX:
        return Result(Refused(RefusalReason.OVERFLOW), index)
    value = b"%d" % after
    if pair is None:
        new_pair = KVPair(key, value, 0, index, index, 0, "")
    else:
        if after == before:
            value = pair.value
        new_pair = pair._replace(value=value, modify_index=index)
    return Result(after, index, put_pair(batch, new_pair, pair, old, Cause.ADD, ttl_ns or KEEP_TTL))
