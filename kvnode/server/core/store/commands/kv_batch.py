"""Sets and deletes many keys atomically, each with compare-and-set. Consul has no such command.

Unlike a transaction, it can set TTLs, and its result does not grow with the number of keys.
"""

from typing import Annotated, Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import applies
from kvnode.server.core.store.commands.kv_delete import drop_key
from kvnode.server.core.store.commands.kv_put import matches, put_pair
from kvnode.server.core.store.commands.permissions import Access, Permission
from kvnode.server.core.store.encoding.records import Cause, KVPair
from kvnode.server.core.store.encoding.validation import INT64_MAX, between
from kvnode.server.core.store.results import Result, TxnError, TxnErrorReason, TxnOutcome

_ERRORS_MAX: Final = 1000
"""So many errors fit the stored result of an idempotent write. Changing it would make replicas diverge."""


@since(Feature.BATCHES)
class KeyWrite(NamedTuple):
    """The change of one key."""

    key: bytes
    cas: int
    """The required ModifyIndex, or 0 if the key must not exist."""
    value: bytes | None
    """None deletes the key."""
    flags: int = 0
    ttl_ns: Annotated[int, between(0, INT64_MAX)] = 0


@since(Feature.BATCHES)
class KvBatch(NamedTuple):
    """Change keys atomically, unless one has another index or a session holds it.

    Result: a ``TxnOutcome`` without pairs. If it has errors, nothing was changed.
    """

    writes: tuple[KeyWrite, ...]


@applies(
    KvBatch,
    36,
    lambda command, _: [Permission("key", Access.WRITE, write.key) for write in command.writes],
    adds_data=lambda command: any(write.value is not None for write in command.writes),
    sets_keys=True,
    idempotent=True,
    result_bytes=lambda _: _ERRORS_MAX * 8,
)
def write_keys(batch: Batch, index: int, command: KvBatch) -> Steps[Result]:
    """Apply all writes, or none."""
    fork, errors = batch.fork(), list[TxnError]()
    for position, (key, cas, value, flags, ttl_ns) in enumerate(command.writes):
        old, former = fork.pair(key)
        if former is not None and former.session:
            errors.append(TxnError(position, int(TxnErrorReason.LOCK_HELD), 0))
        elif not matches(cas, former):
            errors.append(TxnError(position, int(TxnErrorReason.STALE_SET), 0))
        elif value is not None:
            created = index if former is None else former.create_index
            pair = KVPair(key, value, flags, created, index, 0, "")
            put_pair(fork, pair, former, old, int(Cause.PUT), ttl_ns)
        elif old is not None:
            drop_key(fork, index, key, old, Cause.DELETE)
        if len(errors) == _ERRORS_MAX:
            break
        yield
    if not errors:
        batch.merge(fork)
    return Result(TxnOutcome((), tuple(errors)), index)
