"""A value is erased ``history_keep_s`` after it was replaced or deleted."""

from types import SimpleNamespace

import pytest

from kvnode.errors import ValuePurged
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import Position
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.encoding.ttls import stamp_time
from kvnode.server.core.store.past import Past
from kvnode.server.core.store.retention.expiry import ExpiryPolicy
from kvnode.server.core.store.snapshot import load
from tests.server.core.store.retention.leader import DAY, HOUR, Leader
from tests.support.store.applying import all_changes
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine

BEFORE_EXPIRY = Feature.VALUE_EXPIRY.level - 1
KEEP = 7 * DAY


class ExpiringLeader(Leader):
    """``now`` is the time of day, which a test may set wrongly, and ``running_s`` is the monotonic clock."""

    def __init__(self, engine, level=LEVEL, **settings):
        super().__init__(engine, level, **settings)
        self.running_s = 0.0
        self.extrapolation_error_s = 0
        self.unconfirmed = set()
        self.restart()

    def restart(self):
        self.policy = ExpiryPolicy(KEEP, self)

    def has_passed(self, deadline, _lifetime_s):
        return self.now >= deadline

    def trusts(self, stamp_us):
        return 0 < stamp_us <= self.countdown_start_us() and stamp_us not in self.unconfirmed

    def countdown_start_us(self):
        return stamp_time(self.now + self.extrapolation_error_s, is_confirmed=True)

    def local(self):
        return self.now

    def expire(self):
        """Run passes until there is nothing to do, and return the number of entries that they wrote."""
        self.policy.sightings.note(self.running_s, self.store.data_index)
        entries, has_progressed = 0, self.store.level() == LEVEL
        while has_progressed:
            command, has_progressed = self.policy.next_pass(self.store.past())
            if command:
                assert self.apply(command).value == len(command.changes)
                entries += 1
        return entries

    def wait(self, seconds, *, restarts=False):
        entries = self.expire()
        for _ in range(seconds // HOUR):
            self.now += HOUR
            self.running_s += HOUR
            if restarts and not self.running_s % DAY:
                self.restart()
            entries += self.expire()
        assert check(self.store) == []
        return entries

    def holds(self, value):
        return any(value in row for _, row in self.store.engine.scan(b"", None))


@pytest.fixture
def leader():
    return ExpiringLeader(MemoryEngine())


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("change", [KvSet(b"a", b"new"), KvDelete(b"a"), KvDeleteTree(b"a")])
def test_value_expires_a_week_after_it_was_replaced(leader, change, restarts):
    written = leader.write(KvSet(b"a", b"secret"))
    assert leader.wait(30 * DAY, restarts=restarts) == 0
    leader.write(change)
    assert leader.wait(KEEP - HOUR, restarts=restarts) == 0
    assert leader.store.as_of(b"a", written).value == b"secret"
    assert leader.wait(2 * HOUR, restarts=restarts) == 1
    assert not leader.holds(b"secret")
    with pytest.raises(ValuePurged):
        leader.store.as_of(b"a", written)
    assert leader.wait(2 * KEEP, restarts=restarts) == 0


def test_idle_watcher_resumes_and_changes_keep_their_times(leader):
    seen = leader.write(KvSet(b"watched", b"1"))
    leader.write(KvSet(b"other", b"1"))
    leader.write(KvDelete(b"other"))
    before = all_changes(leader.store)
    assert leader.wait(KEEP + HOUR) == 1
    assert [each.stamp for each in all_changes(leader.store)] == [each.stamp for each in before]
    leader.write(KvSet(b"watched", b"2"))
    (change,) = leader.store.changes(Position(seen, None), b"watched").found
    assert (change.old.value, change.new.value) == (b"1", b"2")


def test_retained_values_and_large_deletes_expire(engine):
    leader = ExpiringLeader(engine)
    leader.fill(b"shop/", 200, b"secret")
    leader.write(KvDeleteTree(b"shop/"))
    leader.churn()
    assert leader.retained >= 200
    leader.now += KEEP + 1
    kept = leader.write(KvSet(b"busy/0", b"new"), 0)
    assert leader.expire() > 1
    assert not leader.holds(b"secret")
    assert leader.store.as_of(b"busy/0", kept - 1).value
    assert check(leader.store) == []
    load(MemoryEngine(), leader.store.dump())


@pytest.mark.parametrize("restarts", [False, True])
def test_older_values_count_from_finalization(restarts):
    leader = ExpiringLeader(MemoryEngine(), BEFORE_EXPIRY)
    leader.write(KvSet(b"a", b"secret"))
    leader.write(KvDelete(b"a"))
    leader.wait(30 * DAY)
    leader.apply(RaiseLevel(LEVEL))
    assert leader.wait(KEEP - HOUR, restarts=restarts) == 0
    assert leader.wait(2 * HOUR, restarts=restarts) == 1
    assert not leader.holds(b"secret")


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("error_s", [-30 * DAY, 3000 * DAY])
@pytest.mark.parametrize("is_upgrade", [False, True])
def test_stamp_of_a_wrong_clock_does_not_change_the_deadline(error_s, is_upgrade, restarts):
    leader = ExpiringLeader(MemoryEngine(), BEFORE_EXPIRY if is_upgrade else LEVEL)
    leader.write(KvSet(b"a", b"secret"))
    leader.wait(2 * KEEP)
    leader.now += error_s
    leader.write(KvDelete(b"a"))
    leader.apply(RaiseLevel(LEVEL))
    if error_s < 0:
        leader.unconfirmed.add(leader.countdown_start_us())
    leader.now -= error_s
    assert leader.wait(KEEP - HOUR, restarts=restarts) == 1, "a single mark"
    assert leader.holds(b"secret")
    leader.wait(2 * HOUR, restarts=restarts)
    assert not leader.holds(b"secret")


def test_running_node_does_not_believe_a_stamp_that_is_too_early(leader):
    leader.write(KvSet(b"a", b"secret"))
    leader.wait(2 * KEEP)
    leader.now -= 30 * DAY
    leader.write(KvDelete(b"a"))
    leader.now += 30 * DAY
    assert leader.wait(KEEP - HOUR) == 0
    assert leader.wait(2 * HOUR) == 1


def test_further_unusable_stamps_do_not_postpone_a_mark(leader):
    leader.write(KvSet(b"a", b"secret"), 0)
    for day in range(8):
        leader.write(KvSet(b"a", b"%d" % day))
        leader.unconfirmed.add(leader.countdown_start_us())
        leader.wait(DAY, restarts=True)
    assert not leader.holds(b"secret")


def test_stamp_in_the_future_does_not_hold_back_later_changes(leader):
    leader.now += 3000 * DAY
    leader.fill(b"a/", 150, b"secret")
    leader.write(KvDeleteTree(b"a/"))
    leader.now -= 3000 * DAY
    leader.write(KvSet(b"b", b"1"))
    leader.wait(KEEP - HOUR, restarts=True)
    assert leader.holds(b"secret")
    leader.wait(2 * HOUR, restarts=True)
    assert not leader.holds(b"secret")


def test_jump_of_the_monotonic_clock_erases_nothing(leader):
    leader.write(KvSet(b"a", b"secret"))
    leader.write(KvDelete(b"a"))
    leader.expire()
    leader.running_s += 2 * KEEP
    assert leader.wait(DAY) == 0


def test_monotonic_clock_does_not_confirm_itself_through_the_other_members_clocks(leader):
    """It lags while their readings are extrapolated, and then jumps."""
    leader.write(KvSet(b"a", b"secret"))
    leader.write(KvDelete(b"a"))
    leader.extrapolation_error_s = -KEEP
    leader.policy.sightings.note(leader.running_s, leader.store.data_index)
    leader.extrapolation_error_s = 0
    leader.running_s += KEEP
    assert leader.wait(KEEP - HOUR) == 0
    assert leader.wait(2 * HOUR) == 1


def test_idle_pass_reads_no_old_changes(leader):
    leader.fill(b"a/", 150)
    leader.write(KvDeleteTree(b"a/"))
    leader.wait(KEEP + HOUR)
    leader.fill(b"b/", 50)
    leader.restart()
    leader.expire()
    scan, rows = leader.store.engine.scan, []

    def counting(*arguments, **options):
        for row in scan(*arguments, **options):
            rows.append(row)
            yield row

    engine = SimpleNamespace(get=leader.store.engine.get, scan=counting)
    assert leader.policy.next_pass(Past(engine, leader.store.meta)) == (None, False)
    assert 0 < len(rows) < 10
