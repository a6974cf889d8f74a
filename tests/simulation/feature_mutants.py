"""Planted bugs in sessions, locks, the catalog, transactions and watches."""

from __future__ import annotations

from typing import Any
from unittest import mock

from kvnode.http import blocking
from kvnode.http.listing.response_cache import ResponseCache
from kvnode.replica import watches
from kvnode.replica.clocks import session_timers
from kvnode.replica.clocks.check_timers import CheckTimers
from kvnode.replica.clocks.lock_delays import LockDelays
from kvnode.replica.clocks.renewals import Renewals
from kvnode.replica.clocks.session_timers import SessionTimers
from kvnode.replica.membership.rollback import RollbackDetector
from kvnode.replica.membership.upgrade import Upgrade
from kvnode.scheduling.steps import Steps, finish
from kvnode.store.batch import Batch
from kvnode.store.commands import catalog_apply, kv, kv_put, sessions, txn_apply
from kvnode.store.commands.acl import Permitted
from kvnode.store.commands.kv import KvDelete
from kvnode.store.commands.sessions import KvLock, KvUnlock
from kvnode.store.commands.table import HANDLERS
from kvnode.store.commands.txn import Txn
from kvnode.store.encoding.catalog import Check
from kvnode.store.encoding.records import KV, decode_key, key_range
from kvnode.store.readable import DataVersion
from kvnode.store.results import Result
from kvnode.store.view import View
from tests.simulation.mutant import Mutant, replacing

# -- sessions and locks ---------------------------------------------------------------------------


_real_begin = SessionTimers.begin


def _goes_on(timers: SessionTimers) -> None:
    """Let a new leader keep the session deadlines from its previous term (RC-61)."""
    if len(timers._deadlines):
        timers._walked = ""
    else:
        _real_begin(timers)


def _renews_alone(self: Renewals, ids: list[str], done: Any) -> None:
    """Renew a session without confirming leadership (RC-61)."""
    self._clock.follow()
    done(self._renew(ids), None)


def _never_runs(_delays: LockDelays, _key: bytes) -> bool:
    """Ignore all lock-delays on the leader (RC-62)."""
    return False


_real_is_running = LockDelays.is_running


def _forgets_older(delays: LockDelays, key: bytes) -> bool:
    """Ignore lock-delays that began at or before the oldest index that this process tracks (RC-62)."""
    found = delays._store.lock_delay(key)
    return found is not None and found[0] > delays._indexes[0] and _real_is_running(delays, key)


_real_lock_key = kv_put.lock_key


def _ignores_as_of(batch: Any, index: int, command: KvLock) -> Result:
    """Grant a lock that was validated before a lock-delay began (RC-62)."""
    return _real_lock_key(batch, index, command._replace(as_of=1 << 60))


def _takes_over(batch: Any, index: int, command: KvLock) -> Result:
    """Grant a lock even if another session holds it."""
    raw = KV + command.key
    record = batch.get(raw)
    pair = None if record is None else decode_key(raw, record)
    if pair is not None and pair.session not in ("", command.session):
        kv_put.unlock_key(batch, index, KvUnlock(command.key, pair.value, pair.session))
    return _real_lock_key(batch, index, command)


# -- the catalog ----------------------------------------------------------------------------------


_real_set = CheckTimers._set


def _unheard(timers: CheckTimers, check: Check, *, written: bool) -> None:
    """Do not reset a check's TTL when the check is updated (RC-61)."""
    _real_set(timers, check, written=False)


def _outlives(_batch: Any, _index: int, _node: str, _check_id: str) -> Steps[None]:
    """Keep sessions alive when their check turns critical."""
    yield


# -- transactions ---------------------------------------------------------------------------------


def _half_applied(batch: Any, index: int, command: Txn) -> Result:
    """Keep the operations that succeeded before a transaction's first failure (RC-66)."""
    part = batch.fork()
    outcome = finish(txn_apply.evaluate(part, index, command))
    batch.merge(part)
    return Result(outcome, index)


# -- watches --------------------------------------------------------------------------------------


_real_delete_key = kv.delete_key


def _deletes_quietly(batch: Any, index: int, command: KvDelete) -> Result:
    """Do not notify watchers when a key is deleted (RC-65)."""
    change_count = len(batch.changes)
    result = _real_delete_key(batch, index, command)
    del batch.changes[change_count:]
    return result


def _walk_without_tombstones(self: View, prefix: bytes, visit: Any) -> Any:
    """Ignore tombstones, so that a list's index can decrease (RC-64)."""
    highest = 0
    start, stop = key_range(KV, prefix)
    for raw, record in self._snapshot.scan(start, stop):
        visit(raw, record)
        highest = max(highest, decode_key(raw, record).modify_index)
        yield
    return highest or self.meta.kv_index


def _parks_later(self: blocking.BlockingQueryManager, parked: blocking.BlockingQuery) -> None:
    """Register a blocking query some time after its read (RC-65)."""

    def park() -> None:
        if not parked.settled:
            _real_park(self, parked)

    self._loop.call_later(0.02, park)


_real_park = blocking.BlockingQueryManager._park


def _permits_for_ever(batch: Batch, index: int, command: Permitted) -> Result | Steps[Result]:
    """Apply an authorized write even if the ACLs have changed since."""
    return HANDLERS[type(command.command)](batch, index, command.command)


def _finds_any_state(self: ResponseCache, data_version: DataVersion, question: Any) -> Any:
    """Serve a cached response that was built from an older state (RC-35)."""
    found = self._responses.get((data_version.viewer, question))
    return None if found is None else found[0]


def _forgets_the_rest(
    self: blocking.BlockingQueryManager, consistency: Any, view: Any, error: Any
) -> None:
    """Drop the woken queries that do not fit in the current iteration's time budget (RC-65)."""
    due = self._due.pop(consistency)
    while due and self._has_time():
        self._look(due.popleft(), view, error)


def _changed_keys_only(self: watches.Watches, index: int, key: bytes, tree: bool) -> None:
    """Do not notify prefix watchers when a key under the prefix changes (RC-65)."""
    if key in self._keys and not tree:
        self._hit[key, False] = (index, self._next_sequence)


FEATURE_MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "a report that does not count",
        "RC-61",
        "cluster",
        10,
        replacing(CheckTimers, "_set", _unheard),
        workloads=("registry",),
    ),
    Mutant(
        "a session that outlives its check",
        "sessions",
        "cluster",
        10,
        replacing(catalog_apply, "_end_sessions", _outlives),
        workloads=("registry",),
    ),
    Mutant(
        "a rolled-back volume is not detected",
        "RC-54",
        "cluster",
        60,
        replacing(RollbackDetector, "is_rolled_back", lambda *_: False),
        ("roll_back", "crash", "transfer"),
    ),
    Mutant(
        "a session ends after its TTL alone",
        "RC-61",
        "cluster",
        20,
        replacing(session_timers, "FACTOR", 1),
        workloads=("sessions",),
    ),
    Mutant(
        "a new leader keeps old session timers",
        "RC-61",
        "cluster",
        60,
        lambda: mock.patch.multiple(SessionTimers, begin=_goes_on, stop=lambda _self: None),
        ("transfer", "cut_isolate"),
        ("sessions",),
    ),
    Mutant(
        "renew without confirming leadership",
        "RC-61",
        "cluster",
        80,
        replacing(Renewals, "_renew_confirmed", _renews_alone),
        ("cut_isolate", "cut_one_way", "pause", "clog"),
        ("sessions",),
    ),
    Mutant(
        "no lock-delay",
        "RC-62",
        "cluster",
        20,
        replacing(LockDelays, "is_running", _never_runs),
        workloads=("sessions",),
    ),
    Mutant(
        "a lock-delay forgotten at a restart",
        "RC-62",
        "cluster",
        40,
        replacing(LockDelays, "is_running", _forgets_older),
        ("crash_all", "transfer"),
        ("sessions",),
    ),
    Mutant(
        "a lock is granted during a new lock-delay",
        "RC-62",
        "cluster",
        60,
        lambda: mock.patch.dict(HANDLERS, {KvLock: _ignores_as_of}),
        workloads=("sessions",),
    ),
    Mutant(
        "a held lock can be acquired",
        "RC-63",
        "cluster",
        10,
        lambda: mock.patch.dict(HANDLERS, {KvLock: _takes_over}),
        workloads=("sessions",),
    ),
    Mutant(
        "a session's end keeps its locks",
        "RC-61",
        "cluster",
        20,
        replacing(sessions, "_release_or_delete", lambda *_: None),
        workloads=("sessions",),
    ),
    Mutant(
        "a transaction half applied",
        "RC-66",
        "cluster",
        10,
        lambda: mock.patch.dict(HANDLERS, {Txn: _half_applied}),
        workloads=("transactions",),
    ),
    Mutant(
        "a deletion wakes no watcher",
        "RC-65",
        "cluster",
        20,
        lambda: mock.patch.dict(HANDLERS, {KvDelete: _deletes_quietly}),
        workloads=("keys", "blocking queries"),
    ),
    Mutant(
        "a key wakes no watcher of its prefix",
        "RC-65",
        "cluster",
        10,
        replacing(watches.Watches, "changed", _changed_keys_only),
        workloads=("keys", "blocking queries"),
    ),
    Mutant(
        "the index of a list goes back",
        "RC-64",
        "cluster",
        40,
        replacing(View, "walk", _walk_without_tombstones),
        workloads=("keys", "blocking queries"),
    ),
    Mutant(
        "a query parked after a pause",
        "RC-65",
        "cluster",
        60,
        replacing(blocking.BlockingQueryManager, "_park", _parks_later),
        workloads=("keys", "blocking queries"),
    ),
    Mutant(
        "a cached response outlives its state",
        "RC-35",
        "cluster",
        10,
        replacing(ResponseCache, "find", _finds_any_state),
        workloads=("keys", "blocking queries"),
    ),
    Mutant(
        "woken queries beyond the time budget are dropped",
        "RC-65",
        "cluster",
        20,
        replacing(blocking.BlockingQueryManager, "_woken", _forgets_the_rest),
        workloads=("keys", "blocking queries"),
    ),
    Mutant(
        "an authorization outlives its token",
        "access rules",
        "cluster",
        20,
        lambda: mock.patch.dict(HANDLERS, {Permitted: _permits_for_ever}),
        workloads=("keys", "access rules"),
    ),
    Mutant(
        "a new entry before its level",
        "levels",
        "cluster",
        10,
        replacing(Upgrade, "level_error", lambda *_: None),
        ("version",),
        ("keys", "upgrades"),
    ),
    Mutant(
        "an outdated member is not detected",
        "levels",
        "cluster",
        10,
        replacing(Upgrade, "_too_old", lambda *_: ""),
        ("version",),
        ("keys", "upgrades"),
    ),
)
