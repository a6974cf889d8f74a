"""Inline changes and their chains give the same results as changes that are indexed by key."""

import random
from contextlib import closing
from typing import Any

import pytest

from kvnode.errors import CorruptLog
from kvnode.server.core.store.commands import history
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import Position, TrimHistory
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.history import Stamp, change_key
from kvnode.server.core.store.encoding.records import CHANGES, REVISIONS, key_range
from kvnode.server.core.store.revisions import RevisionReader
from kvnode.server.core.store.snapshot import load
from kvnode.server.core.store.store import Store
from tests.support.store.applying import all_changes, apply, rows
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine, MemoryEngineFactory
from tests.support.store.random_entries import entries, stamps

pytestmark = pytest.mark.slow


def count(store: Store, table: bytes) -> int:
    return len(list(store.engine.scan(*key_range(table, b""))))


def everything(store: Store) -> list[Any]:
    """Return the result of every kind of history read, without the stamps."""
    floor = store.history_floor()
    changes = all_changes(store, Position(floor, None))
    found: list[Any] = [store.meta, [change._replace(stamp=None) for change in changes]]
    for key in sorted({change.key for change in changes}):
        revisions = store.history(key, limit=1000, bytes_max=1 << 20).found
        found.append([revision._replace(stamp=None) for revision in revisions])
        found.append([store.as_of(key, at) for at in range(floor, store.data_index + 1, 3)])
    return found


@pytest.mark.parametrize("seed", range(8))
def test_upgrade_in_the_middle_of_a_log_changes_no_read(seed: int) -> None:
    log = [
        (
            index,
            TrimHistory(index - 150)
            if isinstance(command, TrimHistory) and index > 150
            else command,
        )
        for index, command in entries(seed, 300, level=1)
    ]
    log[0] = (1, TrimHistory(0, True, 1 << 20))
    log[199] = (200, RaiseLevel(2))
    indexed, upgraded = Store(MemoryEngine()), Store(MemoryEngine())
    results = indexed.apply_batch(log)
    at, rng = 0, random.Random(seed)
    while at < len(log):
        part = log[at : at + rng.choice((1, 5, 40))]
        assert upgraded.apply_batch(part, stamps(log[200:])) == results[at : at + len(part)]
        at += len(part)
    assert count(upgraded, REVISIONS) < count(indexed, REVISIONS)
    assert everything(upgraded) == everything(indexed)
    assert check(upgraded) == []

    copy = MemoryEngine()
    load(copy, upgraded.dump())
    assert rows(Store(copy)) == rows(upgraded)


def test_most_puts_write_one_history_row_and_chains_are_short(store: Store) -> None:
    apply(store, RaiseLevel(2), *[KvSet(b"hot", b"%d" % number) for number in range(2, 1002)])
    assert count(store, CHANGES) == 1000
    assert 30 < count(store, REVISIONS) < 120
    for index in (2, 500, 1001):
        reader = RevisionReader(store.engine)
        assert reader.state_after(b"hot", index).record.endswith(b"%d" % index)
        assert reader.links < 100
    apply(store, TrimHistory(900))
    assert (count(store, CHANGES), check(store)) == (101, [])


def test_page_of_changes_follows_a_limited_number_of_links(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "LINKS_MAX", 10)
    puts = [KvSet(b"%d" % (number % 50), b"%d" % number) for number in range(300)]
    apply(store, RaiseLevel(2), *puts)
    assert len(store.changes(Position(0, None), rows_max=50).found) < 20
    assert [change.new and change.new.value for change in all_changes(store)] == [
        put.value for put in puts
    ]


def test_every_change_has_the_time_and_author_of_its_entry(store: Store) -> None:
    both = Txn((TxnOp(Verb.SET, b"a", b"2"), TxnOp(Verb.SET, b"b"), TxnOp(Verb.DELETE, b"a")), 0)
    store.apply_batch([(1, KvSet(b"a", b"0")), (2, RaiseLevel(2))])
    apply(
        store,
        Permitted(0, KvSet(b"a", b"1"), b"alice"),
        Permitted(0, both, b"bob", "Bob Müller".encode()),
        KvSet(b"a", bytes(5000)),
        Permitted(0, KvDeleteTree(b""), b"carol", b"C" * 127 + b"\xc3"),
        KvDelete(b"missing"),
    )
    expected = [
        None,
        None,
        Stamp(3, "alice"),
        Stamp(4, "bob", "Bob Müller"),
        Stamp(5, ""),
        Stamp(6, "carol", "C" * 127),
        None,
    ]
    assert [store.stamp_at(index) for index in range(1, 8)] == expected
    changes = all_changes(store)
    assert [change.stamp for change in changes] == [expected[c.index - 1] for c in changes]
    revisions = store.history(b"a", limit=9, bytes_max=1 << 20).found
    assert [revision.stamp for revision in revisions] == [*expected[5:1:-1], None]


def test_trim_is_finished_after_a_crash_that_loses_its_range_deletions() -> None:
    factory = MemoryEngineFactory()
    store = Store(factory.open_current())
    apply(store, RaiseLevel(2), *[KvSet(b"a", b"%d" % n) for n in range(9)], KvDelete(b"a"))
    store.engine.flush()
    apply(store, TrimHistory(11))
    factory.crash(keep=1)
    engine = factory.open_current()
    assert next(engine.scan(*key_range(CHANGES, b"")), None) is not None
    assert rows(Store(engine)) == rows(store)


def test_corrupt_inline_change_is_detected(store: Store) -> None:
    apply(store, RaiseLevel(2), KvSet(b"a", b"1"))
    raw = change_key(2, b"a")
    row = store.engine.get(raw)
    assert row is not None
    store.engine.write([(raw, row[:-1] + b"\x01")])
    with pytest.raises(CorruptLog, match="checksum"):
        all_changes(store)


def test_snapshot_with_a_corrupt_old_value_is_rejected(store: Store) -> None:
    apply(store, RaiseLevel(2), KvSet(b"a", b"first"), KvSet(b"a", b"second"))
    raw = change_key(3, b"a")
    store.engine.write([(raw, store.engine.get(raw).replace(b"first", b"First"))])
    with closing(store.dump()) as dump, pytest.raises(CorruptLog, match="the old record of b'a'"):
        load(MemoryEngine(), dump)


def test_history_skips_changes_without_an_effect_in_one_scan(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    no_effect = Txn((TxnOp(Verb.SET, b"a", b"2"), TxnOp(Verb.DELETE, b"a")), 0)
    apply(store, RaiseLevel(2), KvSet(b"a", b"1"), KvDelete(b"a"), *[no_effect] * 50)
    scan, scans = type(store.engine).scan, []

    def counting(*args: Any, **options: Any) -> Any:
        scans.append(args)
        return scan(*args, **options)

    monkeypatch.setattr(type(store.engine), "scan", counting)
    revisions = store.history(b"a", limit=9, bytes_max=1 << 20)
    assert [revision.index for revision in revisions.found] == [3, 2]
    assert len(scans) <= 2
