"""Whatever is retained or evicted, a read of the past is exact or reports what is missing."""

import random
from collections import Counter
from contextlib import closing
from operator import methodcaller
from types import SimpleNamespace

import pytest

from kvnode.errors import Compacted, HistoryIncomplete, TimeUnknown
from kvnode.server.core.store.commands import history, retention
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.purge import PurgeHistory
from kvnode.server.core.store.encoding import gaps as folder_gaps
from kvnode.server.core.store.encoding import retention as encoding
from kvnode.server.core.store.encoding.records import KV, key_range
from kvnode.server.core.store.encoding.retention import common_prefix, decode_summary, gaps_row
from kvnode.server.core.store.index_jump import jump_to
from kvnode.server.core.store.past import Past
from kvnode.server.core.store.snapshot import Dump, load
from kvnode.server.core.store.store import Store
from kvnode.server.core.store.write_log import WriteLog
from tests.support.store import applying
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import PREFIXES, entries, stamps
from tests.support.tiers import sized


def without_ttl_start(record):
    """A renewal restarts the TTL without a change, so the history does not have it."""
    return record and (record[16:50], record[-1:], len(record))


def keys_of(store):
    return {raw[1:]: without_ttl_start(row) for raw, row in store.engine.scan(*key_range(KV, b""))}


def verify(store, states, seen):
    past = store.past()
    log = WriteLog(past)
    everything = sorted({key for state in states for key in state})
    listed = [raw[1:] for raw in past.candidates(*key_range(KV, b""), reverse=False) if raw]
    assert listed == sorted(set(listed))
    assert listed[::-1] == [
        raw[1:] for raw in past.candidates(*key_range(KV, b""), reverse=True) if raw
    ]
    for start, stop in (
        (b"ka/", b"ka0"),
        (b"ka/1", b"ka/b/1\0"),
        (b"k1", b"k10\xff"),
        (b"k10", b"kc"),
    ):
        part = [raw for raw in past.candidates(start, stop, reverse=False) if raw]
        assert part == [KV + key for key in listed if start <= KV + key < stop]
    for index, expected in enumerate(states):
        try:
            instants = [past.at_index(index)]
        except Compacted:
            assert index < past.floor
            continue
        try:
            instants.append(log.at_time(index))  # the stamp of an entry is its index
        except TimeUnknown:
            assert past.retention.reach > 0
        for instant in instants:
            gaps = past.gaps_after(instant)
            for key in everything:
                found = past.state(key, instant)
                assert found is not None or instant.first < past.floor
                seen["missing" if found is None else "exact", index < past.floor] += 1
                if found is not None and not found.is_purged:
                    assert (without_ttl_start(found.record) or None) == expected.get(key), (
                        key,
                        instant,
                    )
                assert key in listed or key not in expected or any(gap.covers(key) for gap in gaps)
        if index and log.has(index):
            changed = {key for key, _ in expected.items() ^ states[index - 1].items()}
            assert changed <= set(log.keys_of(index, b""))
            seen["write", index <= past.floor] += bool(changed)
    for prefix in PREFIXES:
        first = log.complete_after(prefix, methodcaller("overlaps", prefix)) + 1
        seen["complete", first <= past.floor] += 1
        for index in range(first, len(states)):
            changed = states[index].items() ^ states[index - 1].items()
            assert log.has(index) or not any(key.startswith(prefix) for key, _ in changed), index
    for key in everything:
        for revision in past.revisions(key, 1000, 1 << 20).found:
            record = states[revision.index].get(key)
            assert (record is None) == (revision.pair is None), (key, revision)


@pytest.mark.ci_cases(1)
@sized("seeds", 6, 300)
@pytest.mark.parametrize("level", [4, 5, 6])
def test_past_is_exact_or_missing(monkeypatch, seeds, level):
    monkeypatch.setattr(folder_gaps, "TOTAL_MAX", 16)
    monkeypatch.setattr(folder_gaps, "KEYS_PER_FOLDER_MAX", 8)
    monkeypatch.setattr(history, "TRIM_ROWS_MAX", 5)
    monkeypatch.setattr(retention, "EVICTED_ROWS_MAX", 3)
    monkeypatch.setattr(encoding, "GAPS_MAX", 6)
    seen = Counter()
    for seed in range(seeds):
        log, store, states = entries(seed, 240, level=4), Store(MemoryEngine()), [{}]
        if seed % 3:  # otherwise large entries often go unrecorded
            log = [
                (at, each._replace(bytes_max=1 << 20) if isinstance(each, TrimHistory) else each)
                for at, each in log
            ]
        upgraded_at = 100 if seed % 2 else 4
        log[upgraded_at] = upgraded_at + 1, RaiseLevel(level)
        log[200] = 201, PurgeHistory(b"a/", tree=True)
        for entry in log:
            store.apply_batch([entry], stamps([entry]))
            states.append(keys_of(store))
            if entry[0] % 80 == 0:
                assert check(store) == []
                verify(store, states, seen)
        copy = MemoryEngine()
        with closing(Dump(store.engine.snapshot())) as chunks:
            load(copy, chunks)
        assert applying.rows(Store(copy)) == applying.rows(store)
        precomputed = Store(MemoryEngine())
        applying.apply_precomputed(precomputed, log, random.Random(seed), stamps(log))
        assert applying.rows(precomputed) == applying.rows(store)
    assert min(seen[kind, True] for kind in ("exact", "missing", "write")) > 20
    assert bool(seen["complete", True]) == (level >= 5)


def test_too_many_prefix_gaps_merge_within_their_folders():
    gaps = [(b"queue/%05d" % number, 100 + number) for number in range(1000)]
    row = gaps_row([(b"old", 5), (b"shop/a", 7), (b"shop/b", 8), *gaps], reach=5)
    merged = dict(decode_summary(encoding.GAPS_KEY, row))
    assert len(merged) <= encoding.GAPS_MAX
    assert (b"old" in merged, merged[b"shop/a"], merged[b"shop/b"]) == (False, 7, 8)
    for key, index in gaps:
        assert max(at for prefix, at in merged.items() if key.startswith(prefix)) >= index


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        (b"", b"a", b""),
        (b"ab", b"abc", b"ab"),
        (b"a\0b", b"a\0c", b"a\0"),
        (b"\x01a", b"\x81a", b""),
    ],
)
def test_common_prefix(one, other, expected):
    assert common_prefix(one, other) == common_prefix(other, one) == expected


def test_time_among_changes_without_stamps_is_unknown():
    """Feature level 1 has no stamps, so its keys may have existed at any earlier time."""
    store = Store(MemoryEngine())
    store.apply_batch([(1, KvSet(b"old", b"1")), (2, RaiseLevel(4))])
    with pytest.raises(TimeUnknown):
        WriteLog(store.past()).at_time(2)
    later = [(3, KvSet(b"new", b"1"))]
    store.apply_batch(later, stamps(later))
    with pytest.raises(TimeUnknown):
        WriteLog(store.past()).at_time(2)
    assert WriteLog(store.past()).at_time(3) == (3, 3)


def test_one_step_of_a_list_reads_few_large_values():
    store, read = Store(MemoryEngine()), []
    store.apply_batch([(at, KvSet(b"%02d" % at, bytes(300_000))) for at in range(1, 41)])

    def scan(start, stop, *, reverse=False):
        for raw, row in store.engine.scan(start, stop, reverse=reverse):
            read.append(len(row))
            yield raw, row

    found = []
    past = Past(SimpleNamespace(get=store.engine.get, scan=scan), store.meta)
    for raw in past.candidates(*key_range(KV, b""), reverse=False):
        assert sum(read) < 1_000_000
        read.clear()
        found += [raw] if raw else []
    assert len(found) == 40


@pytest.mark.parametrize("other", [b"a/", b"z/"])
def test_lengths_of_keys_in_other_folders_cost_a_list_few_scans(other):
    keys = [b"shop/a", b"shop/bb", *[other + b"x" * length for length in range(200)]]
    log = list(
        enumerate([RaiseLevel(5), *[KvSet(key, b"") for key in keys], *map(KvDelete, keys)], 1)
    )
    store = Store(MemoryEngine())
    store.apply_batch(log, stamps(log))
    scans = []

    def scan(start, stop, *, reverse=False):
        scans.append(start)
        return store.engine.scan(start, stop, reverse=reverse)

    past = Past(SimpleNamespace(get=store.engine.get, scan=scan), store.meta)
    for expected, scans_max in (([b"kshop/a", b"kshop/bb"], 35), ([b"kshop/bb"], 5)):
        scans.clear()
        assert (
            list(filter(None, past.candidates(expected[0], b"kshop0", reverse=False))) == expected
        )
        assert len(scans) <= scans_max


def test_key_is_unknown_and_not_absent_at_an_index_that_a_recovery_skipped():
    """A lost entry may have written it."""
    store = Store(MemoryEngine())
    applying.apply(store, RaiseLevel(5), KvSet(b"other", b""))
    assert store.as_of(b"lost", 1) is None
    jump_to(store.engine, 100)
    recovered = Store(store.engine)
    with pytest.raises(HistoryIncomplete):
        recovered.as_of(b"lost", 50)
    assert recovered.as_of(b"lost", 100) is None
