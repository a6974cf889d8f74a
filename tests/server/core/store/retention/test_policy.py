"""Which changes the leader retains beyond the window."""

import random
from collections import Counter

import pytest

from kvnode.errors import Compacted
from kvnode.server.config import Config
from kvnode.server.core.feature_levels import LEVEL_FLOOR
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands import history
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import Position, TrimHistory
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.purge import PurgeHistory
from kvnode.server.core.store.encoding.records import REVISIONS
from kvnode.server.core.store.encoding.retention import read_samples
from kvnode.server.core.store.retention import admission, samples
from kvnode.server.core.store.write_log import WriteLog
from tests.server.core.store.retention.leader import DAY, HOUR, LIMIT, RESERVE, Leader
from tests.support.planted import fails_with
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine


@pytest.fixture
def leader(engine):
    return Leader(engine)


def test_busy_keys_do_not_displace_the_revisions_of_a_quiet_one(leader):
    indexes = [leader.write(KvSet(b"prod/a", b"%d" % number)) for number in range(30)]
    leader.write(KvDelete(b"prod/a"))
    leader.churn()
    assert leader.values(b"prod/a")[:11] == [
        None,
        *[b"%d" % number for number in range(29, 19, -1)],
    ]
    assert leader.store.as_of(b"prod/a", indexes[25]).value == b"25"
    assert all(each.stamp for each in leader.store.history(b"prod/a", limit=10, bytes_max=99).found)
    with pytest.raises(Compacted, match='lacks "prod/a"'):
        leader.store.as_of(b"prod/a", indexes[3])
    with pytest.raises(Compacted, match='lacks "busy/0"'):
        leader.store.as_of(b"busy/0", indexes[-1] + 100)
    assert leader.retained < 30, (
        "nothing of the busy keys is retained, so the window keeps its length"
    )
    assert leader.store.changes(Position(leader.store.history_floor(), None)).found


@pytest.mark.gate
def test_key_that_changes_every_two_hours_keeps_every_revision(leader):
    for number in range(16):
        leader.write(KvSet(b"report", b"%d" % number), 2 * HOUR)
        leader.churn(LIMIT + 50, keys=2)
    assert leader.values(b"report") == [b"%d" % number for number in range(15, -1, -1)]


def test_large_delete_stays_whole_and_outlasts_creations(leader, monkeypatch):
    monkeypatch.setattr(history, "TRIM_ROWS_MAX", 30)
    monkeypatch.setattr(admission, "TRIM_ROWS_MAX", 30)
    leader.fill(b"shop/", LIMIT // 2)
    deleted = leader.write(KvDeleteTree(b"shop/"))
    leader.fill(b"log/", 2 * LIMIT)
    leader.churn()
    assert leader.has(deleted)
    assert len(list(WriteLog(leader.store.past()).keys_of(deleted, b""))) == LIMIT // 2
    assert leader.store.as_of(b"shop/0007", deleted - 1).value == b"v"


@pytest.mark.parametrize("value", [b"v", bytes(2000)], ids=["too many keys", "too large to record"])
def test_delete_that_does_not_fit_spares_other_keys(engine, value):
    leader = Leader(engine, history_bytes_max=200_000)
    leader.fill(b"huge/", LIMIT, value)
    leader.fill(b"shop/", 5)
    small = leader.write(KvDeleteTree(b"shop/"))
    huge = leader.write(KvDeleteTree(b"huge/"))
    leader.churn()
    assert (leader.has(small), leader.has(huge)) == (True, False)
    assert leader.store.as_of(b"shop/0001", small - 1).value == b"v"
    assert leader.store.as_of(b"shop/never", small - 1) is None
    with pytest.raises(Compacted):
        leader.store.as_of(b"huge/0001", huge - 1)


def test_second_large_delete_is_retained_soon_after_the_first(leader):
    for prefix in (b"first/", b"second/"):
        leader.fill(prefix, LIMIT // 2)
        deleted = leader.write(KvDeleteTree(prefix))
        leader.churn(LIMIT)
        assert leader.has(deleted)


@pytest.mark.gate
def test_delete_outlasts_random_writes_to_many_keys(leader):
    """A key is written only a few times within the window, so some of them look quiet."""
    rng = random.Random(1)
    leader.fill(b"shop/", LIMIT // 2)
    deleted = leader.write(KvDeleteTree(b"shop/"))
    for number in range(10 * LIMIT):
        leader.write(KvSet(b"busy/%d" % rng.randrange(LIMIT // 10), b"%d" % number), 0.15)
    assert leader.has(deleted)


@pytest.mark.gate
def test_value_that_lived_for_a_day_outlasts_newer_brief_ones(leader):
    leader.write(KvSet(b"old", b"precious"))
    replaced = leader.write(KvSet(b"old", b"wrong"), 2 * DAY)
    deletions = []
    for number in range(4):
        leader.fill(b"tmp%d/" % number, LIMIT // 4)
        deletions.append(leader.write(KvDeleteTree(b"tmp%d/" % number), 600))
        leader.churn(LIMIT)
    assert leader.store.as_of(b"old", replaced - 1).value == b"precious"
    assert [leader.has(index) for index in deletions] == [False, False, True, True]


@pytest.mark.gate
def test_retained_changes_are_dropped_after_a_week(leader):
    leader.fill(b"shop/", 3)
    deleted = leader.write(KvDeleteTree(b"shop/"))
    leader.churn(pause_s=6 * DAY / (3 * LIMIT))
    assert leader.has(deleted)
    leader.churn(pause_s=2 * DAY / (3 * LIMIT))
    assert not leader.has(deleted)
    assert leader.values(b"shop/0001") == []


@pytest.mark.gate
@fails_with(ClusterTime.age, "is_confirmed_stamp(stamp)", "stamp")
def test_stamps_of_a_clock_that_was_behind_evict_nothing(leader):
    leader.fill(b"shop/", 3)
    deleted = leader.write(KvDeleteTree(b"shop/"))
    leader.behind_s = 30 * DAY
    leader.churn(pause_s=11)
    assert leader.has(deleted)
    leader.behind_s = 0
    leader.churn(pause_s=11)
    leader.churn(pause_s=8 * DAY / (3 * LIMIT))
    assert not leader.has(deleted)


@pytest.mark.interpreted  # a compiled module has its constants built in
def test_time_finds_the_state_long_after_its_changes_have_left_the_window(leader, monkeypatch):
    monkeypatch.setattr(samples, "SAMPLES_MAX", 32)
    leader.fill(b"shop/", LIMIT // 2)
    between_us = int((leader.now + HOUR) * 1e6)
    leader.write(KvDeleteTree(b"shop/"), 2 * HOUR)
    leader.churn(pause_s=11)
    past = leader.store.past()
    assert len(read_samples(leader.store.engine.get)) <= 32
    assert past.record(b"shop/0199", WriteLog(past).at_time(between_us))


def test_formerly_busy_key_keeps_a_value_that_has_outlived_the_window(leader):
    leader.churn(keys=11)
    lasting = leader.write(KvSet(b"busy/10", b"lasting"))
    leader.churn()
    leader.write(KvSet(b"busy/10", b"mistake"))
    leader.churn()
    assert leader.store.as_of(b"busy/10", lasting).value == b"lasting"


def test_tree_delete_of_busy_keys_is_retained(leader):
    leader.churn()
    before = leader.write(KvSet(b"busy/3", b"last"))
    deleted = leader.write(KvDeleteTree(b"busy/"))
    for number in range(3 * LIMIT):
        leader.write(KvSet(b"other", b"%d" % number))
    assert leader.has(deleted)
    assert leader.store.as_of(b"busy/3", before).value == b"last"


def test_purge_erases_retained_values(leader):
    before = leader.write(KvSet(b"secret", b"hunter2"))
    leader.write(KvDelete(b"secret"))
    leader.churn()
    assert leader.apply(PurgeHistory(b"secret")).value == 1
    assert check(leader.store) == []
    assert not any(b"hunter2" in row for _, row in leader.store.engine.scan(b"", None))
    with pytest.raises(Compacted, match="purged"):
        leader.store.as_of(b"secret", before)


@pytest.mark.parametrize("reason", ["full volume", "history_entries_max", "history_keep_s"])
def test_retained_changes_give_way(leader, reason):
    leader.fill(b"shop/", 50)
    deleted = leader.write(KvDeleteTree(b"shop/"))
    leader.churn()
    if reason == "full volume":
        leader.node.rejects_new_data = True
        leader.trimmer.note_space(RESERVE // 2, 0)
    else:
        leader.node.settings = Config(**{"history_entries_max": LIMIT, reason: 0})
    leader.tick()
    assert not any(raw[:1] == b"y" for raw, _ in leader.store.engine.scan(b"", None))
    assert (leader.store.meta.history_rows > 0) == (reason == "history_keep_s")
    leader.node.rejects_new_data, leader.node.settings = False, Config(history_entries_max=LIMIT)
    leader.trimmer.note_space(RESERVE, 0)
    leader.churn(10)
    with pytest.raises(Compacted):
        leader.store.as_of(b"shop/0001", deleted - 1)


def test_small_shortage_evicts_only_as_many_retained_changes_as_needed(leader):
    leader.fill(b"shop/", 50, bytes(1000))
    leader.fill(b"shop/", 50)
    leader.churn()
    window = leader.store.meta.history_rows
    before = sum(leader.store.past().retention.sizes)
    leader.node.rejects_new_data = True
    for _ in range(3):
        leader.trimmer.note_space(RESERVE - 20_000, 0)
        leader.tick()
    assert 20_000 <= before - sum(leader.store.past().retention.sizes) < 21_500
    assert leader.store.meta.history_rows == window
    assert check(leader.store) == []


def test_retention_starts_at_finalization_with_the_changes_in_the_window(engine):
    leader = Leader(engine, level=3)
    leader.node.is_below_floor = True
    trim_bytes = leader.node.settings.history_bytes_max
    leader.apply(TrimHistory(0, True, trim_bytes))
    leader.fill(b"shop/", 2)
    early = leader.write(KvDelete(b"shop/0000"))
    leader.apply(TrimHistory(early, True, trim_bytes))
    late = leader.write(KvDelete(b"shop/0001"))
    assert not any(raw[:1] in b"yz" for raw, _ in engine.scan(b"", None))
    leader.apply(RaiseLevel(LEVEL_FLOOR))
    leader.node.is_below_floor = False
    leader.churn()
    assert (leader.has(early), leader.has(late)) == (False, True)


@pytest.mark.parametrize(("keys", "is_retained"), [(2, False), (8, True)])
def test_trims_read_each_large_value_once_to_rate_it(keys, is_retained, monkeypatch):
    """With two keys, the window has ten later changes of each. With eight, it has not."""
    engine, value = MemoryEngine(), bytes(20_000)
    leader = Leader(engine, history_bytes_max=50 * len(value))
    read, get = Counter(), engine.get

    def counting(raw):
        read[raw] += raw.startswith(REVISIONS)
        return get(raw)

    monkeypatch.setattr(engine, "get", counting)
    for number in range(200):
        leader.write(KvSet(b"large/%d" % (number % keys), b"%d" % number + value))
    assert 0 < max(read.values()) <= 2  # the last change of a trim also gives it its time
    assert bool(leader.retained) == is_retained
