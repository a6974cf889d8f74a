"""Expiry of local checks, without a cluster. ``test_registrar`` covers it in a cluster."""

from collections.abc import Callable

import pytest

from kvnode.server.core.store.apply import NOTIFICATIONS_PER_STEP
from kvnode.server.core.store.changes import CheckChange
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.encoding.catalog import Check, CheckDefinition, Node, Service
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.clocks.check_timers import SCAN_BATCH_MAX, CheckTimers
from kvnode.server.replication.replica.clocks.unapplied_checks import UnappliedChecks
from tests.server.replication.replica.fake_leader_clock import FakeLeaderClock
from tests.support.planted import fails_with
from tests.support.store.memory import MemoryEngine

CHECK = Check(
    "n", "c", "c", "passing", type="ttl", definition=CheckDefinition(ttl_ns=10**9), is_local=True
)


def never_verify(_check: Check, _done: object) -> None:
    raise AssertionError("no node runs a TTL check")


def test_applied_update_prevents_expiry_before_the_store_reports_it() -> None:
    """The store applies a large batch first, and reports its changes over several later iterations."""
    now, notified_index = 100.0, 0
    proposed: list[Command] = []

    def propose(command: Command, _done: Done[Result]) -> None:
        proposed.append(command)

    store = Store(MemoryEngine())
    clock = FakeLeaderClock(lambda: now)
    unapplied = UnappliedChecks(clock, lambda: notified_index)
    timers = CheckTimers(store, clock, propose, unapplied, never_verify)
    store.listeners[CheckChange] = timers.changed
    store.apply_batch([(1, Register("n", Node("", "n", "10.0.0.1"), checks=(CHECK,)))])
    notified_index = 1
    clock.lead(timers)
    now += 0.9
    clock.tick()
    report = UpdateCheck("n", "c", "ttl", "passing", "")
    before = [
        (index, KvSet(b"%d" % index, b"")) for index in range(2, 2 + 2 * NOTIFICATIONS_PER_STEP)
    ]
    at = len(before) + 2
    unapplied.appended(report, at)
    steps = store.applying([*before, (at, report)])
    while store.applied_index < at:
        next(steps)
    now += 0.2
    clock.tick()
    assert proposed == []
    for _ in steps:
        pass
    notified_index = at
    now += 0.9
    clock.tick()
    assert proposed == []
    now += 0.2
    clock.tick()
    assert [type(command) for command in proposed] == [UpdateCheck]


@fails_with(CheckTimers.run, "self._unapplied.has_inherited", "False")
def test_new_leader_applies_inherited_updates_before_it_expires_a_check() -> None:
    now = 100.0
    proposed: list[Command] = []
    store = Store(MemoryEngine())
    clock = FakeLeaderClock(lambda: now)
    timers = CheckTimers(
        store,
        clock,
        lambda command, _done: proposed.append(command),
        UnappliedChecks(clock, lambda: store.applied_index),
        never_verify,
    )
    store.listeners[CheckChange] = timers.changed
    store.apply_batch([(1, Register("n", Node("", "n", "10.0.0.1"), checks=(CHECK,)))])
    clock.raft.log.last_index = 2
    clock.lead(timers)
    now += 1.0
    clock.tick()
    longer = CHECK._replace(definition=CheckDefinition(ttl_ns=3 * 10**9))
    store.apply_batch([(2, Register("n", checks=(longer,)))])
    for expiries in (0, 0, 1):
        now += 1.0
        clock.tick()
        assert len(proposed) == expiries


def test_new_leader_scans_one_page_of_checks_per_tick() -> None:
    """An update also protects a check that the scan has not reached yet."""
    now = 100.0
    expired: list[str] = []

    def propose(command: Command, done: Done[Result]) -> None:
        assert isinstance(command, UpdateCheck)
        expired.append(command.check_id)
        done(Result(True, 0), None)

    names = [f"c{number:04d}" for number in range(2 * SCAN_BATCH_MAX + 2)]
    checks = tuple([CHECK._replace(check_id=name) for name in names])
    store = Store(MemoryEngine())
    store.apply_batch([(1, Register("n", Node("", "n", "10.0.0.1"), checks=checks))])
    clock = FakeLeaderClock(lambda: now)
    unapplied = UnappliedChecks(clock, lambda: 1)
    timers = CheckTimers(store, clock, propose, unapplied, never_verify)
    clock.lead(timers)
    unapplied.appended(UpdateCheck("n", names[-1], "ttl", "passing", ""), 2)
    for known in (SCAN_BATCH_MAX, 2 * SCAN_BATCH_MAX, len(names)):
        assert len(timers._ttl) == known
        clock.tick()
    for _ in range(5):
        now += 1
        clock.tick()
    assert expired == names[:-1]


@pytest.mark.parametrize("recovers", [False, True])
def test_service_that_recovers_during_the_verification_is_not_deregistered(recovers: bool) -> None:
    now = 100.0
    proposed: list[Command] = []
    verifications: list[Callable[[bool], None]] = []
    store = Store(MemoryEngine())
    clock = FakeLeaderClock(lambda: now)
    timers = CheckTimers(
        store,
        clock,
        lambda command, _done: proposed.append(command),
        UnappliedChecks(clock, lambda: store.applied_index),
        lambda _check, done: verifications.append(done),
    )
    store.listeners[CheckChange] = timers.changed
    definition = CheckDefinition(deregister_ns=60 * 10**9)
    check = CHECK._replace(status="critical", service_id="web", type="tcp", definition=definition)
    store.apply_batch(
        [(1, Register("n", Node("", "n", "10.0.0.1"), Service("n", "web", "web"), (check,)))]
    )
    clock.lead(timers)
    for _ in range(62):
        now += 1.0
        clock.tick()
    if recovers:
        store.apply_batch([(2, UpdateCheck("n", "c", "tcp", "passing", ""))])
    (report_failure,) = verifications
    report_failure(True)
    assert [type(command) for command in proposed] == ([] if recovers else [Deregister])
