"""The change history: recording, reading and trimming."""

import pytest

from kvnode.errors import Compacted, CorruptLog
from kvnode.server.core.store.commands import history
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import HistoryChange, Position, TrimHistory
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.sessions import (
    KvLock,
    KvUnlock,
    SessionCreate,
    SessionDestroy,
)
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.history import revision_key
from kvnode.server.core.store.encoding.records import DELETE, RELEASE, Cause
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.revisions import oldest_changes, trim_bound
from kvnode.server.core.store.store import Store
from tests.support.store.applying import START, all_changes
from tests.support.store.checks import check
from tests.support.store.reads import prefix_index

WHO = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"


def bound_of(store: Store, rows: int, size: int, at_most: int) -> int:
    return trim_bound(oldest_changes(store.engine, store.meta, rows, size, at_most))


def fill(store: Store, *commands: Command | None) -> None:
    first = store.applied_index + 1
    store.apply_batch(list(enumerate(commands, first)))
    assert check(store) == []


def session(behavior: int) -> SessionCreate:
    return SessionCreate(WHO, "", "n1", 10**9, behavior, "", 0, (), ())


def summarize(
    changes: list[HistoryChange],
) -> list[tuple[int, bytes, int, bytes | None, bytes | None]]:
    return [
        (c.index, c.key, c.cause, c.old and c.old.value, c.new and c.new.value) for c in changes
    ]


def test_every_kind_of_change_is_recorded_with_its_cause(store: Store) -> None:
    fill(
        store,
        KvSet(b"a", b"1"),
        KvSet(b"a", b"2"),
        KvDelete(b"a"),
        session(RELEASE),
        KvLock(b"a", b"3", WHO),
        KvUnlock(b"a", b"4", WHO),
        KvLock(b"a", b"5", WHO),
        SessionDestroy(WHO),
        KvDeleteTree(b"a"),
        session(DELETE),
        KvLock(b"b", b"6", WHO, as_of=10),
        SessionDestroy(WHO),
    )
    assert summarize(all_changes(store)) == [
        (1, b"a", Cause.PUT, None, b"1"),
        (2, b"a", Cause.PUT, b"1", b"2"),
        (3, b"a", Cause.DELETE, b"2", None),
        (5, b"a", Cause.ACQUIRE, None, b"3"),
        (6, b"a", Cause.RELEASE, b"3", b"4"),
        (7, b"a", Cause.ACQUIRE, b"4", b"5"),
        (8, b"a", Cause.SESSION_END, b"5", b"5"),
        (9, b"a", Cause.DELETE_TREE, b"5", None),
        (11, b"b", Cause.ACQUIRE, None, b"6"),
        (12, b"b", Cause.SESSION_END, b"6", None),
    ]
    assert all_changes(store)[3].new == store.as_of(b"a", 5)
    assert [change.new.session for change in all_changes(store)[3:7] if change.new] == [
        WHO,
        "",
        WHO,
        "",
    ]


def test_identical_write_is_not_recorded(store: Store) -> None:
    fill(store, KvSet(b"a", b"1"), KvSet(b"a", b"1"), KvSet(b"a", b"2", 0, 9), KvDelete(b"b"), None)
    assert [change.index for change in all_changes(store)] == [1]


def test_several_writes_to_a_key_in_one_entry_are_one_change(store: Store) -> None:
    """The intermediate states were never visible."""
    ops = (
        TxnOp(Verb.SET, b"a", b"2"),
        TxnOp(Verb.SET, b"a", b"3"),
        TxnOp(Verb.SET, b"passing", b"x"),
        TxnOp(Verb.DELETE, b"passing"),
        TxnOp(Verb.DELETE, b"b"),
        TxnOp(Verb.SET, b"b", b"again"),
    )
    fill(store, KvSet(b"a", b"1"), KvSet(b"b", b"1"), Txn(ops, 1000), KvSet(b"a", b"4"))
    assert summarize(all_changes(store, Position(2, None))) == [
        (3, b"a", Cause.PUT, b"1", b"3"),
        (3, b"b", Cause.PUT, b"1", b"again"),
        (4, b"a", Cause.PUT, b"3", b"4"),
    ]
    assert [r.index for r in store.history(b"passing", limit=9, bytes_max=99).found] == []


def test_a_transaction_that_fails_leaves_no_change(store: Store) -> None:
    ops = (TxnOp(Verb.SET, b"a", b"2"), TxnOp(Verb.GET, b"missing"))
    fill(store, KvSet(b"a", b"1"), Txn(ops, 1000))
    assert [change.index for change in all_changes(store)] == [1]
    assert store.meta.history_rows == 1


def test_reading_can_resume_inside_an_entry(store: Store) -> None:
    fill(store, *[KvSet(b"a/%d" % number, b"") for number in range(5)], KvDeleteTree(b"a/"))
    everything = all_changes(store)
    assert len(everything) == 10
    for at, change in enumerate(everything, 1):
        assert all_changes(store, Position(change.index, change.key)) == everything[at:]
    assert all_changes(store, Position(6, None)) == []


def test_rows_of_other_prefixes_count_toward_the_page_limit(store: Store) -> None:
    fill(store, *[KvSet(b"busy", b"%d" % number) for number in range(10)], KvSet(b"quiet", b""))
    part = store.changes(START, b"quiet", rows_max=4)
    assert (part.found, part.complete, part.position.index) == ((), False, 4)
    assert [change.key for change in all_changes(store, part.position, b"quiet")] == [b"quiet"]


def test_trimmed_changes_raise_compacted_and_later_ones_remain(store: Store) -> None:
    fill(store, *[KvSet(b"a", b"%d" % number) for number in range(10)])
    before = all_changes(store, Position(6, None))
    fill(store, TrimHistory(6))
    assert store.history_floor() == 6
    assert all_changes(store, Position(6, None)) == before
    assert before[0].old is not None
    for since in (Position(5, None), Position(6, b"a"), START):
        with pytest.raises(Compacted, match="the history begins at 6"):
            store.changes(since)
    with pytest.raises(Compacted, match="compacted"):
        store.as_of(b"a", 5)
    at_the_floor = store.as_of(b"a", 6)
    assert at_the_floor is not None
    assert at_the_floor.value == b"5"
    revisions = store.history(b"a", limit=99, bytes_max=99)
    assert [revision.index for revision in revisions.found] == [10, 9, 8, 7, 6]
    assert [revision.cause for revision in revisions.found] == [1, 1, 1, 1, 0]


def test_future_index_is_distinguished_from_a_compacted_one(store: Store) -> None:
    fill(store, KvSet(b"a", b"1"))
    with pytest.raises(Compacted, match="lies in the future") as caught:
        store.as_of(b"a", 2)
    assert (caught.value.index, caught.value.oldest, caught.value.newest) == (2, 0, 1)


def test_history_shows_deletions_and_recreations(store: Store) -> None:
    fill(store, KvSet(b"a", b"1"), KvDelete(b"a"), KvSet(b"a", b"2"), KvDeleteTree(b""))
    revisions = store.history(b"a", limit=9, bytes_max=99)
    assert revisions.complete
    assert [(r.index, r.cause, r.pair and r.pair.value) for r in revisions.found] == [
        (4, Cause.DELETE_TREE, None),
        (3, Cause.PUT, b"2"),
        (2, Cause.DELETE, None),
        (1, Cause.PUT, b"1"),
    ]


def test_history_is_limited_by_count_and_size(store: Store) -> None:
    fill(store, *[KvSet(b"a", bytes([number]) * 100) for number in range(9)])
    assert len(store.history(b"a", limit=3, bytes_max=10_000).found) == 3
    few = store.history(b"a", limit=99, bytes_max=250)
    assert (len(few.found), few.complete) == (3, False)
    assert store.history(b"a", limit=9, bytes_max=10_000).complete


def test_history_is_complete_if_only_transient_keys_are_omitted(store: Store) -> None:
    passing = Txn((TxnOp(Verb.SET, b"a", b"x"), TxnOp(Verb.DELETE, b"a")), 1000)
    fill(store, passing, KvSet(b"a", b"1"))
    revisions = store.history(b"a", limit=1, bytes_max=99)
    assert [r.index for r in revisions.found] == [2]
    assert revisions.complete


def test_revisions_of_similar_keys_are_not_mixed_up(store: Store) -> None:
    """The keys contain bytes that look like an index."""
    strange = [b"a", b"a" + bytes(8), b"a" + bytes(7) + b"\x01", b"a" + b"\xff" * 8, b"", b"\0"]
    for value in (b"1", b"2"):
        fill(store, *[KvSet(key, value) for key in strange])
    for key in strange:
        found = store.history(key, limit=9, bytes_max=99).found
        assert [revision.pair and revision.pair.value for revision in found] == [b"2", b"1"]


def test_toggling_recording_discards_the_earlier_history(store: Store) -> None:
    fill(store, KvSet(b"a", b"1"), KvSet(b"a", b"2"), TrimHistory(0, recording=False))
    fill(store, KvSet(b"a", b"3"))
    assert store.history_floor() == store.applied_index == 4
    assert all_changes(store, Position(4, None)) == []
    with pytest.raises(Compacted):
        store.changes(Position(3, None))
    fill(store, TrimHistory(0, recording=True), KvSet(b"a", b"4"))
    assert store.history_floor() == 5
    assert summarize(all_changes(store, Position(5, None))) == [(6, b"a", Cause.PUT, b"3", b"4")]
    found = store.history(b"a", limit=9, bytes_max=99).found
    assert [revision.index for revision in found] == [6, 4], "rows below the floor are ignored"


def test_rows_are_trimmed_gradually_after_recording_is_disabled(store: Store) -> None:
    fill(store, *[KvSet(b"a", b"%d" % number) for number in range(9)])
    fill(store, TrimHistory(0, recording=False))
    assert store.meta.history_rows == 9
    assert bound_of(store, 9, 0, 4) == 4
    fill(store, TrimHistory(4, recording=False))
    assert (store.meta.history_rows, bound_of(store, 9, 0, 99)) == (5, 9)
    fill(store, TrimHistory(9, recording=False))
    assert (store.meta.history_rows, store.meta.history_bytes) == (0, 0)


def test_no_entry_grows_the_history_beyond_twice_its_limit(store: Store) -> None:
    """A tree delete of any size is one entry, and it must succeed on a nearly full volume."""
    fill(store, TrimHistory(0, bytes_max=10_000))
    fill(store, *[KvSet(b"tree/%d" % number, bytes(1000)) for number in range(30)])
    first = store.meta.history_bytes
    fill(store, KvDeleteTree(b"tree/"))
    assert store.meta.history_bytes == first, "the entry's changes were dropped"
    assert store.history_floor() == store.applied_index
    fill(store, KvSet(b"a", b"1"), KvSet(b"a", b"2"))
    assert [change.index for change in all_changes(store, Position(32, None))] == [33, 34]
    with pytest.raises(Compacted):
        store.changes(Position(31, None))


def test_full_history_keeps_restarting_until_it_is_trimmed(store: Store) -> None:
    fill(store, TrimHistory(0, bytes_max=1000))
    for number in range(20):
        fill(store, KvSet(b"a", bytes([number]) * 300))
        assert store.meta.history_bytes <= 2000
    assert store.history_floor() == store.applied_index
    bound = bound_of(store, 0, store.meta.history_bytes - 1000, 99)
    fill(store, TrimHistory(bound, bytes_max=1000), KvSet(b"a", b"x"))
    assert [
        change.index for change in all_changes(store, Position(store.history_floor(), None))
    ] == [23]


def test_transaction_that_overflows_the_history_leaves_no_rows(store: Store) -> None:
    fill(store, KvSet(b"a", bytes(3000)), KvSet(b"b", bytes(3000)), TrimHistory(0, bytes_max=2000))
    ops = tuple(TxnOp(Verb.SET, key, b"") for key in (b"a", b"b", b"c", b"d"))
    rows = store.meta.history_rows
    failed = TxnOp(Verb.GET, b"missing")
    fill(store, Txn((*ops, failed), 1000))
    assert store.history_floor() == 0, "a failed transaction changes nothing"
    fill(store, Txn(ops, 1000))
    assert (store.history_floor(), store.meta.history_rows) == (5, rows)


def test_trimming_changes_neither_indexes_nor_digest(store: Store) -> None:
    fill(store, KvSet(b"a", b"1"), KvSet(b"a", b"2"))
    before = (store.digest, store.kv_index(), prefix_index(store, b"a"))
    fill(store, TrimHistory(99))
    assert (store.digest, store.kv_index(), prefix_index(store, b"a")) == before
    assert store.history_floor() == 3, "never above the entry itself"


def test_digest_does_not_depend_on_the_history(engine: Engine, store: Store) -> None:
    fill(store, KvSet(b"a", b"1"), KvSet(b"a", b"2"))
    digest = store.digest
    fill(store, TrimHistory(0, recording=False))
    assert store.digest == digest


def test_trim_bound_covers_whole_entries_and_respects_the_limit(store: Store) -> None:
    fill(
        store,
        KvSet(b"a/1", b""),
        KvSet(b"a/2", b""),
        KvSet(b"a/3", b""),
        KvDeleteTree(b"a/"),
        KvSet(b"b", b""),
    )
    assert store.meta.history_rows == 7
    assert bound_of(store, 0, 0, 10) == 0
    assert bound_of(store, 1, 0, 10) == 1
    assert bound_of(store, 4, 0, 10) == 4, "an entry is trimmed as a whole"
    assert bound_of(store, 7, 0, 10) == 5
    assert bound_of(store, 7, 0, 2) == 2
    assert bound_of(store, 0, 1, 10) == 1
    fill(store, TrimHistory(3))
    assert bound_of(store, 1, 0, 1) == 4, "a trim must make progress"
    assert store.meta.history_rows == 4


def test_each_value_is_stored_once(store: Store) -> None:
    """Ten revisions store nine previous values, because the latest one is in the key's record."""
    fill(store, *[KvSet(b"a", bytes([number]) * 10_000) for number in range(10)])
    assert 9 * 10_000 < store.meta.history_bytes < 9 * 10_000 + 2_000


def test_corrupt_change_is_rejected(engine: Engine, store: Store) -> None:
    fill(store, KvSet(b"a", b"1"), KvSet(b"a", b"2"))
    raw = revision_key(b"a", 2)
    row = engine.get(raw)
    assert row is not None
    for bad in (b"", row[:3], b"\x09" + row[1:], row[:1] + b"\x07" + row[2:], row[:-1]):
        engine.write([(raw, bad)])
        with pytest.raises(CorruptLog):
            all_changes(store)
        assert check(store)


@pytest.mark.parametrize(("level", "trims"), [(0, [10]), (1, [4, 4, 2])])
def test_large_entry_leaves_the_history_immediately_and_the_disk_gradually(
    store: Store, monkeypatch: pytest.MonkeyPatch, level: int, trims: list[int]
) -> None:
    """Otherwise trimming the history of a deleted tree would delay writes as long as the delete itself."""
    monkeypatch.setattr(history, "TRIM_ROWS_MAX", 4)
    fill(store, *[KvSet(b"t/%d" % number, b"old") for number in range(10)], TrimHistory(4))
    fill(store, TrimHistory(10), RaiseLevel(level), KvDeleteTree(b"t/"), KvSet(b"t/9", b"new"))
    deleted_at, forgotten = store.applied_index - 1, []
    while bound := bound_of(store, store.meta.history_rows - 1, 0, 2):
        (result,) = store.apply_batch([(store.applied_index + 1, TrimHistory(bound))])
        forgotten.append(result.value)
        assert (store.history_floor(), check(store)) == (deleted_at, [])
        with pytest.raises(Compacted):
            store.changes(Position(deleted_at, b"t/5"))
        assert summarize(all_changes(store, Position(deleted_at, None))) == [
            (deleted_at + 1, b"t/9", Cause.PUT, None, b"new")
        ]
        assert store.as_of(b"t/9", deleted_at) is None
    assert forgotten == trims
