"""A value is erased ``history_keep_s`` after it was replaced or deleted."""

from types import SimpleNamespace

import pytest

from kvnode.errors import ValuePurged
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.features import Feature
from kvnode.server.core.store.cluster_time import SECOND
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import Position
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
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
    """``now`` is the time of day, which a test may set wrongly, and ``running_s`` is the cluster's count."""

    def __init__(self, engine, level=LEVEL, **settings):
        self.running_s, self.marks = 0, {}
        super().__init__(engine, level, **settings)
        self.restart()

    def restart(self):
        self.policy = ExpiryPolicy(KEEP)

    def time(self):
        now = self.running_s * SECOND
        self.marks.setdefault(self.store.data_index, now)
        return super().time()._replace(now=now, marks=tuple(self.marks.items()))

    def upgrade(self):
        """Forget the marks, which the previous release has not written."""
        self.marks.clear()
        self.restart()

    def expire(self):
        """Run passes until there is nothing to do, and return the number of entries that they wrote."""
        entries, has_progressed = 0, self.store.level() >= Feature.VALUE_EXPIRY.level
        while has_progressed:
            command, has_progressed = self.policy.next_pass(self.store.past(), self.time())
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
    leader.upgrade()
    assert leader.wait(KEEP - HOUR, restarts=restarts) == 0
    assert leader.wait(2 * HOUR, restarts=restarts) == 1
    assert not leader.holds(b"secret")


@pytest.mark.parametrize("error_s", [-30 * DAY, 3000 * DAY])
def test_stamp_of_a_wrong_clock_does_not_change_the_deadline(leader, error_s):
    leader.write(KvSet(b"a", b"secret"))
    leader.wait(2 * KEEP)
    leader.behind_s = -error_s
    leader.write(KvDelete(b"a"))
    assert leader.wait(KEEP - HOUR, restarts=True) == 0
    assert leader.wait(2 * HOUR, restarts=True) == 1
    assert not leader.holds(b"secret")


@pytest.mark.parametrize("behind_s", [0, 30 * DAY])
def test_values_of_level_8_keep_their_deadlines(behind_s):
    """A change whose stamp was not confirmed goes with the next one that is old."""
    leader = ExpiringLeader(MemoryEngine(), Feature.VALUE_EXPIRY.level)
    leader.fill(b"a/", 150, b"secret")
    leader.write(KvSet(b"b", b"later"))
    leader.behind_s = behind_s
    leader.write(KvDeleteTree(b"a/"))
    leader.behind_s = 0
    leader.write(KvDelete(b"b"))
    leader.now += 5 * DAY
    leader.upgrade()
    assert leader.wait(2 * DAY - HOUR, restarts=True) == 0
    leader.wait(2 * HOUR, restarts=True)
    assert not leader.holds(b"secret")


def test_values_before_level_8_keep_the_deadline_of_its_finalization():
    leader = ExpiringLeader(MemoryEngine(), BEFORE_EXPIRY)
    leader.write(KvSet(b"a", b"secret"))
    leader.write(KvDelete(b"a"))
    leader.now += 30 * DAY
    leader.apply(RaiseLevel(Feature.VALUE_EXPIRY.level))
    leader.now += 5 * DAY
    leader.upgrade()
    assert leader.wait(2 * DAY - HOUR) == 0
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
    assert leader.policy.next_pass(Past(engine, leader.store.meta), leader.time()) == (None, False)
    assert len(rows) < 10
