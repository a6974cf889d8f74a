"""One subtree's churn costs no other subtree its history."""

from contextlib import closing
from itertools import count
from operator import methodcaller
from random import Random

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.errors import HistoryIncomplete
from kvnode.server.config import Config
from kvnode.server.core.store.commands import retention
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet, ReapTombstones
from kvnode.server.core.store.commands.kv_batch import KeyWrite, KvBatch
from kvnode.server.core.store.commands.sessions import KvLock, SessionCreate, SessionDestroy
from kvnode.server.core.store.encoding.records import DELETE, KV, decode_key, key_range
from kvnode.server.core.store.retention.admission import CHURN
from kvnode.server.core.store.retention.policy import RetentionPolicy
from kvnode.server.core.store.retention.subtrees import EntryChanges, first_to_give_way
from kvnode.server.core.store.write_log import WriteLog
from kvnode.server.replication.disk.rocks import RocksEngine
from tests.server.core.store.retention.leader import DAY, HOUR, Leader
from tests.support.store.checks import check
from tests.support.tiers import sized

QUEUES = {
    "own folder": "jobs/{id}",
    "in the team's folder": "shop/jobs/{id}",
    "among the team's keys": "shop/job-{id}",
    "without slashes": "job-{id}",
    "bare IDs": "{id}",
    "a folder for each job": "shop/job-{id}/state",
    "folders with bare IDs": "shop/{id}/state",
    "top-level folders with bare IDs": "{id}/state",
    "numbered": "shop/jobs/{number}",
    "sharded": "spool/{id[0]}/{id[1]}/{id[2]}/{id}",
}
QUIET = [b"shop/config/", b"mail/", b"db/", b"shop/price.", b"timeout."]


@pytest.fixture
def engine(tmp_path):
    """The memory engine is too slow for the full sizes."""
    with closing(RocksEngine(tmp_path / "engine", Config(), create=True)) as opened:
        yield opened


def jobs(pattern, numbers):
    rng = Random(numbers.start)
    for number in numbers:
        key = pattern.format(id=f"{rng.getrandbits(128):032x}", number=number).encode()
        yield KvSet(key, b"to do")
        yield KvDelete(key)


def listed(past, prefix, index):
    """Return the values under a prefix at an index. Fail unless they are exact."""
    instant = past.at_index(index)
    assert [gap.prefix for gap in past.gaps_after(instant) if gap.overlaps(prefix)] == []
    raws = filter(None, past.candidates(*key_range(KV, prefix), reverse=False))
    records = {raw: past.record(raw[1:], instant) for raw in raws}
    return {raw[1:]: decode_key(raw, record).value for raw, record in records.items() if record}


def complete_after(leader, prefix):
    return WriteLog(leader.store.past()).complete_after(prefix, methodcaller("overlaps", prefix))


@pytest.mark.ci_cases(2)
@sized("limit", 1000, 30_000)
@pytest.mark.parametrize("queue", QUEUES)
def test_flood_of_jobs_costs_other_subtrees_nothing(engine, queue, limit):
    leader = Leader(engine, history_entries_max=limit)
    edits = []
    for step, value in enumerate([b"1", b"2", None]):
        for prefix in QUIET:
            key = prefix + b"a"
            edits.append(
                (prefix, leader.write(KvSet(key, value) if value else KvDelete(key)), value)
            )
        leader.write_all(jobs(QUEUES[queue], range(step * limit, step * limit + limit * 2 // 3)))
    past = leader.store.past()
    assert past.floor > edits[-1][1]
    for prefix, index, value in edits:
        assert leader.has(index), prefix
        if QUEUES[queue].startswith(prefix[: prefix.rfind(b"/") + 1].decode() + "{id}"):
            # A job's name could have had this prefix.
            assert bool(past.record(prefix + b"a", past.at_index(index))) == bool(value)
        else:
            assert listed(past, prefix, index) == ({prefix + b"a": value} if value else {})
            assert complete_after(leader, prefix) == 0
    assert complete_after(leader, b"") > edits[0][1], "the log admits that it lacks jobs"


@pytest.mark.gate
@sized("limit", 4000, 100_000)
@pytest.mark.parametrize("name", [b"config/key-%05d", b"config/app-%05d/url"])
@pytest.mark.parametrize(
    ("queue", "pause_s"),
    [("jobs/{id}", 0.0001), ("jobs/{id}", 1), ("{id[0]}-team/jobs/{id}", 1)],
    ids=["flood", "slow queue", "many smaller queues"],
)
def test_edits_after_a_large_import_outlast_a_queue(engine, name, queue, pause_s, limit):
    leader = Leader(engine, history_entries_max=limit)
    leader.write_all(KvSet(name % number, b"v") for number in range(limit * 3 // 5))
    edits = []
    for step in range(min(10, limit // 800)):  # fewer edits than each queue keeps
        number = step * limit // 17
        edits.append(leader.write(KvDelete(name % number)))
        edits.append(leader.write(KvSet(name % (number + 1), b"edited")))
        leader.write_all(jobs(queue, range(step * 100, step * 100 + 100)), pause_s)
    leader.write_all(jobs(queue, range(1000, 1000 + limit * 3 // 2)), pause_s)
    assert leader.store.history_floor() > edits[-1]
    assert complete_after(leader, b"config/") > 0, "the import was a flood"
    assert sum(map(leader.has, edits)) == len(edits)
    assert leader.store.as_of(name % 0, edits[0] - 1).value == b"v"


@pytest.mark.ci_cases(1)
@sized("limit", 2000, 100_000)
@pytest.mark.parametrize("pause_s", [0.0001, 1], ids=["flood", "slow queue"])
def test_folder_keeps_its_history_among_the_folders_of_jobs(engine, pause_s, limit):
    leader = Leader(engine, history_entries_max=limit)
    leader.fill(b"shop/config/", 20)
    deletes = []
    for step in range(20):
        deletes.append(leader.write(KvDelete(b"shop/config/%04d" % step)))
        numbers = range(step * limit, step * limit + (limit if step == 19 else limit // 20))
        leader.write_all(jobs("shop/{id}/state", numbers), pause_s)
    assert leader.store.history_floor() > deletes[-1]
    assert sum(map(leader.has, deletes)) == 20
    assert len(listed(leader.store.past(), b"shop/config/", deletes[0] - 1)) == 20


def test_queue_without_a_gap_gives_way_before_a_quiet_key_that_has_one(engine):
    leader = Leader(engine)
    edits = [leader.write(KvSet(b"shop/price", b"%d" % number)) for number in range(20)]
    leader.write_all(jobs("jobs/{id}", range(1000)), 60)
    assert list(map(leader.has, edits)) == [False] * 10 + [True] * 10


@pytest.mark.gate
def test_many_floods_share_one_allowance(engine):
    leader = Leader(engine, history_entries_max=8000)
    leader.write_all(jobs("{id[0]}/{id}", range(9000)))
    assert 0 < leader.store.past().retention.rows[CHURN] < 1000


@pytest.mark.gate
@pytest.mark.parametrize("size", [300, 1000])
def test_complete_history_outlasts_smaller_queues_that_have_gaps(engine, size):
    leader = Leader(engine, history_entries_max=2000)
    leader.write_all(jobs("{id[0]}/{id}", range(3000)), 5)
    edits = leader.write_all((KvSet(b"s/%d" % number, b"") for number in range(size)), 60)
    leader.write_all(jobs("{id[0]}/{id}", range(3000, 5000)), 5)
    assert all(map(leader.has, edits))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("level", "is_covered"), [(5, True), (6, False)])
def test_gap_of_merged_folders_spares_their_siblings_from_level_6(engine, level, is_covered):
    leader = Leader(engine, level=level)
    leader.write_all(KvSet(b"shop/config/heartbeat", b"%d" % number) for number in range(20))
    leader.write_all(jobs("shop/{id}/state", range(2000)))
    assert complete_after(leader, b"shop/" + b"0" * 32 + b"/") > 0
    assert (complete_after(leader, b"shop/config/db/") > 0) == is_covered


@pytest.mark.gate
@sized("teams", 4, 50)
def test_every_edit_outlasts_a_week_of_churn(engine, teams):
    """The full size has the default limits and a million jobs."""
    is_full = teams == 50
    leader = Leader(engine, history_entries_max=100_000 if is_full else 2000)
    jobs_per_round = 286 if is_full else 10
    folders = [b"teams/team-%02d/" % number for number in range(teams)]
    rng = Random(1)
    numbers = count(0, jobs_per_round)
    values = {folder: {} for folder in folders}
    edits = []
    first_jobs = []
    for round_number in range(70):
        for folder in folders:
            key = folder + b"config/setting-%d" % rng.randrange(10)
            before = dict(values[folder])
            if key in before and rng.random() < 0.2:
                del values[folder][key]
                index = leader.write(KvDelete(key))
            else:
                values[folder][key] = b"%d" % round_number
                index = leader.write(KvSet(key, b"%d" % round_number))
            edits.append((folder + b"config/", key, index, before, dict(values[folder])))
            first = next(numbers)
            queue = rng.choice([folder, b""]) + b"jobs/"
            churn = [
                *jobs(queue.decode() + "{id}", range(first, first + jobs_per_round)),
                *[KvSet(folder + b"last-run", b"%d" % at) for at in range(jobs_per_round // 2)],
                *_election(folder, index),
                ReapTombstones(index),
            ]
            indexes = leader.write_all(churn, (7 * DAY - HOUR) / 70 / teams / len(churn))
            first_jobs.append((queue, indexes[0]))
        if round_number % 10 == 9:
            leader.trimmer._policy = RetentionPolicy()  # another node becomes the leader
    past = leader.store.past()
    assert past.floor > edits[len(edits) * 3 // 4][2]
    log = WriteLog(past)
    for prefix, key, index, before, after in edits:
        assert log.has(index), (key, index)
        assert list(log.keys_of(index, prefix)) == [key]
        assert listed(past, prefix, index - 1) == before
        assert listed(past, prefix, index) == after
    for folder in folders:
        assert complete_after(leader, folder + b"config/") == 0
        assert leader.values(folder + b"election/leader")[:2] == [None, b"holder"]
    lost = {queue: index for queue, index in first_jobs if not log.has(index)}
    assert b"jobs/" in lost
    for queue, index in lost.items():
        assert complete_after(leader, queue) >= index, "the log admits that it lacks a job"
    assert check(leader.store) == []


def _election(folder, index):
    session = f"{index:08d}-0c4d-4a44-8e0e-5d6f3f1f0a77"
    yield SessionCreate(session, "", "node", 0, DELETE, "", 0, (), ())
    for key in (b"election/leader", b"locks/deploy"):
        yield KvLock(folder + key, b"holder", session, 0, index)
    yield SessionDestroy(session)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("keys", [100, 500])
def test_large_delete_outlasts_many_smaller_queues(engine, keys):
    leader = Leader(engine, history_entries_max=1000)
    leader.fill(b"team-3/config/", keys)
    deleted = leader.write(KvDeleteTree(b"team-3/config/"))
    leader.write_all(jobs("team-{id[0]}/jobs/{id}", range(1500)), 1)
    assert len(listed(leader.store.past(), b"team-3/config/", deleted - 1)) == keys


def test_repeated_large_deletes_give_way_whole_and_spare_a_small_edit(engine, monkeypatch):
    monkeypatch.setattr(retention, "EVICTED_ROWS_MAX", 30)
    leader = Leader(engine)
    edit = leader.write(KvSet(b"shop/price", b"1"))
    deletes = []
    for _ in range(6):
        leader.fill(b"cache/", 100)
        deletes.append(leader.write(KvDeleteTree(b"cache/"), HOUR))
    leader.churn()
    log = WriteLog(leader.store.past())
    assert [len(list(log.keys_of(index, b""))) for index in deletes] == [0, 0, 0, 0, 100, 100]
    assert leader.has(edit)


def test_large_values_give_way_before_many_small_ones(engine):
    leader = Leader(engine, history_bytes_max=200_000)
    edits = leader.write_all(KvSet(b"shop/%d" % number, b"") for number in range(100))
    for number in range(60):
        leader.write(KvSet(b"blobs/%d" % (number % 20), bytes([number]) * 10_000), HOUR)
    assert leader.store.history_floor() > edits[-1]
    assert all(map(leader.has, edits))


def test_flood_is_not_retained_but_the_slow_writes_before_it_are(engine):
    leader = Leader(engine, history_entries_max=4000)
    slow = leader.write_all((KvSet(b"shop/%d" % number, b"") for number in range(1500)), 60)
    leader.write_all(jobs("jobs/{id}", range(4000)))
    retained = leader.retained
    leader.write_all(jobs("jobs/{id}", range(4000, 5000)))
    assert leader.retained <= retained + 1
    assert all(map(leader.has, slow))


def test_first_write_of_a_runaway_script_is_retained(engine):
    leader = Leader(engine)
    written = leader.write(KvSet(b"busy/0", b"precious"))
    leader.now += 2 * HOUR
    leader.churn(keys=1)
    assert leader.store.as_of(b"busy/0", written).value == b"precious"
    assert leader.retained == 1


def test_history_of_level_4_is_kept_and_then_shared_fairly(engine):
    leader = Leader(engine, level=4)
    leader.write_all(jobs("jobs/{id}", range(500)), 1)
    leader.write(KvSet(b"shop/a", b"1"))
    deleted = leader.write(KvDelete(b"shop/a"))
    leader.churn()
    assert [raw for raw, _ in engine.scan(b"z", b"{")] == [b"zc", b"zg", b"zt"]
    floor = leader.store.history_floor()
    leader.apply(RaiseLevel(5))
    leader.write_all(jobs("jobs/{id}", range(500, 1000)), 1)
    assert listed(leader.store.past(), b"shop/", deleted - 1) == {b"shop/a": b"1"}
    assert complete_after(leader, b"shop/") == floor, "level 4 did not record what it dropped"


def test_time_between_dropped_changes_names_both_indexes(engine):
    leader = Leader(engine)
    time_us = int((leader.now + 0.105) * 1e6)
    leader.churn(keys=1)
    past = leader.store.past()
    instant = WriteLog(past).at_time(time_us)
    assert instant.first < instant.last
    with pytest.raises(HistoryIncomplete, match=f"indexes {instant.first} and {instant.last}$"):
        past.record(b"busy/0", instant)


def test_subtree_loses_nothing_while_a_sibling_uses_more():
    writes = []
    for prefix, size in ((b"shop/config/", 40), (b"mail/", 60), (b"shop/jobs/", 900)):
        for number in range(size):
            key = prefix + b"%d" % number
            writes.append(EntryChanges(len(writes), key, 0))
            writes[-1].add(key, 1)
    order = finish(first_to_give_way(writes, 2000, by_size=False))
    assert sorted(write.index for write in order) == list(range(1000))
    assert [write.prefix.startswith(b"shop/jobs/") for write in order].index(False) == 860


def test_partly_dropped_write_leaves_only_its_own_folders_incomplete(engine):
    leader = Leader(engine, history_entries_max=1000)
    leader.write(KvSet(b"config/a", b"v"))
    keys = [b"import/%04d" % number for number in range(4800)] + [b"last/key"]
    index = leader.apply(KvBatch(tuple(KeyWrite(key, 0, b"v") for key in keys))).index
    apply, bounds = leader.apply, []

    def apply_and_read(trim):
        result = apply(trim)
        if not leader.has(index):
            bounds.append((complete_after(leader, b"config/"), complete_after(leader, b"last/")))
        return result

    leader.apply = apply_and_read
    leader.write_all(jobs("jobs/{id}", range(1000)))
    assert len(bounds) > 1
    assert set(bounds) == {(0, index)}
