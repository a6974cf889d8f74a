"""Planted bugs in sessions, locks, the catalog, transactions and watches."""

from typing import Any
from unittest import mock

from kvnode.common.scheduling.steps import Steps, finish
from kvnode.server.api.http import blocking
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.cache.watches import RowWatches
from kvnode.server.core.store.commands import catalog_apply, kv_put, sessions, txn_apply
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.kv import KvDelete
from kvnode.server.core.store.commands.sessions import KvLock, KvUnlock
from kvnode.server.core.store.commands.table import HANDLERS
from kvnode.server.core.store.commands.txn import Txn
from kvnode.server.core.store.encoding.catalog import Check
from kvnode.server.core.store.encoding.records import KV, decode_key, key_range
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica import watches
from kvnode.server.replication.replica.clocks import session_timers
from kvnode.server.replication.replica.clocks.check_timers import CheckTimers
from kvnode.server.replication.replica.clocks.lock_delays import LockDelays
from kvnode.server.replication.replica.clocks.renewals import Renewals
from kvnode.server.replication.replica.clocks.session_timers import SessionTimers
from kvnode.server.replication.replica.facade import LINEARIZABLE
from kvnode.server.replication.replica.membership.joining.rollback import RollbackDetector
from kvnode.server.replication.replica.membership.operation.level_floor import LevelFloor
from kvnode.server.replication.replica.membership.operation.upgrade import Upgrade
from tests.suites.simulation.mutant import plant, replaces, replacing

# -- sessions and locks ---------------------------------------------------------------------------


_real_begin = SessionTimers.begin


def _goes_on(timers: SessionTimers) -> None:
    """Let a new leader keep the session deadlines from its previous term (RC-61)."""
    if len(timers._deadlines):
        timers._walked = ""
    else:
        _real_begin(timers)


@replaces(
    Renewals,
    "_renew_confirmed",
    "renew without confirming leadership",
    "RC-61",
    faults=("cut_isolate", "cut_one_way", "pause", "clog"),
    workloads=("sessions",),
)
def _renews_alone(self: Renewals, _requester: Any, _term: Any, ids: list[str], done: Any) -> None:
    """Renew a session without confirming leadership (RC-61)."""
    self._clock.follow()
    done(self._renew(ids), None)


@replaces(LockDelays, "is_running", "no lock-delay", "RC-62", workloads=("sessions",))
def _never_runs(_delays: LockDelays, _key: bytes) -> bool:
    """Ignore all lock-delays on the leader (RC-62)."""
    return False


@replaces(
    LockDelays,
    "is_running",
    "a lock-delay forgotten at a restart",
    "RC-62",
    faults=("crash_all", "transfer"),
    workloads=("sessions",),
)
def _forgets_older(real: Any, delays: LockDelays, key: bytes) -> bool:
    """Ignore lock-delays that began at or before the oldest index that this process tracks (RC-62)."""
    found = delays._store.lock_delay(key)
    return found is not None and found[0] > delays._indexes[0] and real(delays, key)


@replaces(
    HANDLERS, KvLock, "a lock is granted during a new lock-delay", "RC-62", workloads=("sessions",)
)
def _ignores_as_of(real: Any, batch: Any, index: int, command: KvLock) -> Result:
    """Grant a lock that was validated before a lock-delay began (RC-62)."""
    return real(batch, index, command._replace(as_of=1 << 60))


@replaces(HANDLERS, KvLock, "a held lock can be acquired", "RC-63", workloads=("sessions",))
def _takes_over(real: Any, batch: Any, index: int, command: KvLock) -> Result:
    """Grant a lock even if another session holds it."""
    raw = KV + command.key
    record = batch.get(raw)
    pair = None if record is None else decode_key(raw, record)
    if pair is not None and pair.session not in ("", command.session):
        kv_put.unlock_key(batch, index, KvUnlock(command.key, pair.value, pair.session))
    return real(batch, index, command)


# -- the catalog ----------------------------------------------------------------------------------


@replaces(CheckTimers, "_set", "a report that does not count", "RC-61", workloads=("registry",))
def _unheard(real: Any, timers: CheckTimers, check: Check, *, written: bool) -> None:
    """Do not reset a check's TTL when the check is updated (RC-61)."""
    real(timers, check, written=False)


@replaces(
    catalog_apply,
    "_end_sessions",
    "a session that outlives its check",
    "sessions",
    workloads=("registry",),
)
def _outlives(_batch: Any, _index: int, _node: str, _check_id: str, _event: str) -> Steps[None]:
    """Keep sessions alive when their check turns critical."""
    yield


# -- transactions ---------------------------------------------------------------------------------


@replaces(HANDLERS, Txn, "a transaction half applied", "RC-66", workloads=("transactions",))
def _half_applied(batch: Any, index: int, command: Txn) -> Result:
    """Keep the operations that succeeded before a transaction's first failure (RC-66)."""
    part = batch.fork()
    outcome = finish(txn_apply.evaluate(part, index, command))
    batch.merge(part)
    return Result(outcome, index)


# -- watches --------------------------------------------------------------------------------------


@replaces(
    HANDLERS,
    KvDelete,
    "a deletion wakes no watcher",
    "RC-65",
    workloads=("keys", "blocking queries"),
)
def _deletes_quietly(real: Any, batch: Any, index: int, command: KvDelete) -> Result:
    """Do not notify watchers when a key is deleted (RC-65)."""
    change_count = len(batch.changes)
    result = real(batch, index, command)
    del batch.changes[change_count:]
    return result


@replaces(
    View,
    "walk_own",
    "the index of a list goes back",
    "RC-64",
    workloads=("keys", "blocking queries"),
)
def _walk_without_tombstones(self: View, prefix: bytes, visit: Any) -> Any:
    """Ignore tombstones, so that a list's index can decrease (RC-64)."""
    highest = 0
    start, stop = key_range(KV, prefix)
    for raw, record in self._snapshot.scan(start, stop):
        visit(raw, record)
        highest = max(highest, decode_key(raw, record).modify_index)
        yield
    return highest


@replaces(
    blocking.BlockingQueryManager,
    "_park",
    "a query parked after a pause",
    "RC-65",
    workloads=("keys", "blocking queries"),
)
def _parks_later(
    real: Any, self: blocking.BlockingQueryManager, parked: blocking.BlockingQuery
) -> None:
    """Register a blocking query some time after its read (RC-65)."""

    def park() -> None:
        if not parked.settled:
            real(self, parked)

    self._loop.call_later(0.02, park)


@replaces(
    HANDLERS,
    Permitted,
    "an authorization outlives its token",
    "access rules",
    workloads=("keys", "access rules"),
)
def _permits_for_ever(batch: Batch, index: int, command: Permitted) -> Result | Steps[Result]:
    """Apply an authorized write even if the ACLs have changed since."""
    return HANDLERS[type(command.command)](batch, index, command.command)


@replaces(
    RowWatches,
    "_change",
    "a cached response outlives its state",
    "RC-35",
    workloads=("keys", "blocking queries"),
)
def _misses_changes(self: RowWatches, raw: bytes, index: int) -> None:
    """Keep serving a cached list after one of its rows has changed (RC-35)."""


@replaces(
    blocking.BlockingQueryManager,
    "_run_slice",
    "woken queries beyond the time budget are dropped",
    "RC-65",
    workloads=("keys", "blocking queries"),
)
def _forgets_the_rest(
    self: blocking.BlockingQueryManager, consistency: Any, view: Any, error: Any
) -> None:
    """Drop the woken queries that do not fit in the current iteration's time budget (RC-65)."""
    queries = self._confirmed.pop(consistency)
    while queries and self._has_time():
        self._look(queries.popleft(), view, error)


@replaces(
    blocking.BlockingQueryManager,
    "_read_for_woken",
    "a woken query is not confirmed",
    "RC-65",
    workloads=("keys", "blocking queries"),
)
def _responds_unconfirmed(self: blocking.BlockingQueryManager, consistency: Any) -> None:
    """Respond from the local store when a query wakes or times out (RC-65)."""
    self._on_read(consistency, self._woken.pop(consistency), LINEARIZABLE, None)


@replaces(
    blocking.BlockingQueryManager,
    "_read",
    "a query joins a read in progress",
    "RC-65",
    faults=("clog",),
    workloads=("keys", "blocking queries"),
)
def _joins_earlier_read(
    self: blocking.BlockingQueryManager, consistency: Any, queries: Any
) -> None:
    """Let queries share a read that began before they arrived (RC-65)."""
    in_progress = vars(self).setdefault("in_progress", {})
    if consistency in in_progress:
        in_progress[consistency].extend(queries)
        return

    def done(view: Any, error: Any) -> None:
        self._on_read(consistency, in_progress.pop(consistency), view, error)

    in_progress[consistency] = queries
    self._replica.read(consistency, done)


@replaces(
    watches.Watches,
    "changed",
    "a key wakes no watcher of its prefix",
    "RC-65",
    workloads=("keys", "blocking queries"),
)
def _changed_keys_only(self: watches.Watches, index: int, key: bytes, tree: bool) -> None:
    """Do not notify prefix watchers when a key under the prefix changes (RC-65)."""
    if key in self._keys and not tree:
        self._hit[key, False] = (index, self._next_sequence)


plant(
    "a rolled-back volume is not detected",
    "RC-54",
    replacing(RollbackDetector, "is_rolled_back", lambda *_: False),
    faults=("roll_back", "crash", "transfer"),
)
plant(
    "a session ends after its TTL alone",
    "RC-61",
    replacing(session_timers, "FACTOR", 1),
    workloads=("sessions",),
)
plant(
    "a new leader keeps old session timers",
    "RC-61",
    lambda: mock.patch.multiple(SessionTimers, begin=_goes_on, stop=lambda _self: None),
    faults=("transfer", "cut_isolate"),
    workloads=("sessions",),
)
plant(
    "a session's end keeps its locks",
    "RC-61",
    replacing(sessions, "_release_or_delete", lambda *_: None),
    workloads=("sessions",),
)
plant(
    "the level stays below the floor",
    "RC-88",
    replacing(LevelFloor, "tick", lambda *_: None),
    faults=("version",),
    workloads=("keys", "upgrades"),
)
plant(
    "a new entry before its level",
    "levels",
    replacing(Upgrade, "level_error", lambda *_: None),
    faults=("version",),
    workloads=("keys", "upgrades"),
)
plant(
    "an outdated member is not detected",
    "levels",
    replacing(Upgrade, "_too_old", lambda *_: ""),
    faults=("version",),
    workloads=("keys", "upgrades"),
)
