"""Planted bugs in kvnode's extensions: key TTLs, idempotent writes and prefix moves."""

from typing import Any

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands import kv_copy, kv_expiry
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.kv_expiry import KvExpire
from kvnode.server.core.store.commands.table import HANDLERS
from kvnode.server.core.store.encoding.records import KV, Cause
from kvnode.server.core.store.encoding.ttls import KeyTtl
from kvnode.server.core.store.results import Result
from kvnode.server.replication.replica.clocks.key_timers import KeyTimers
from kvnode.server.replication.replica.clocks.timekeeper import Timekeeper
from tests.suites.simulation.mutant import plant, replaces
from tests.support.planted import rewriting


@replaces(
    KeyTimers,
    "changed",
    "a key's TTL starts at the last tick",
    "RC-61",
    workloads=("beyond consul",),
)
def _begins_at_the_last_tick(real: Any, self: KeyTimers, key: bytes, ttl: KeyTtl | None) -> None:
    if ttl is not None and self._clock.term is not None:
        self._set(key, ttl, self._clock.now + ttl.ttl_ns / 1e9)
    else:
        real(self, key, ttl)


@replaces(KeyTimers, "_set", "a renewed key still expires", "RC-61", workloads=("beyond consul",))
def _forgets_the_renewal(real: Any, self: KeyTimers, key: bytes, ttl: KeyTtl, at: float) -> None:
    """Keep a key's first deadline even after the key is renewed."""
    self._since[key] = ttl.since
    if key not in self._deadlines or self._deadlines.is_taken(key):
        real(self, key, ttl, at)


@replaces(
    HANDLERS, KvExpire, "a key expires despite a later write", "RC-61", workloads=("beyond consul",)
)
def _deletes_whatever(batch: Batch, index: int, command: KvExpire) -> Result:
    """Expire a key even if it has been rewritten since."""
    gone = 0
    for key, _ in command.keys:
        old = batch.get(KV + key)
        if old is not None:
            kv_expiry.drop_key(batch, index, key, old, Cause.EXPIRE)
            gone += 1
    return Result(gone, index)


@replaces(
    HANDLERS, Idempotent, "a retried write is applied twice", "RC-58", workloads=("beyond consul",)
)
def _does_it_again(batch: Batch, index: int, command: Idempotent) -> Result | Steps[Result]:
    return HANDLERS[type(command.command)](batch, index, command.command)


@replaces(HANDLERS, KvCopy, "a move that leaves its source", "RC-66", workloads=("beyond consul",))
def _leaves_the_source(batch: Batch, index: int, command: KvCopy) -> Steps[Result]:
    return kv_copy.copy_keys(batch, index, command._replace(move=False))


plant(
    "a new leader dates keys by its own clock",
    "RC-83",
    rewriting(
        Timekeeper._end_round,
        ".proven(earliest)",
        ".proven(int(self._wall_clock.local() * SECOND))",
    ),
    faults=("wrong_time", "transfer"),
    workloads=("beyond consul",),
)
plant(
    "a key of an earlier leader expires late",
    "RC-83",
    rewriting(KeyTimers._walk, "at = self._clock.now +", "at = self._clock.now + 6 +"),
    faults=("transfer",),
    workloads=("beyond consul",),
)
