"""A restore stages and validates an archive's content, and switches to it at one index (decision 0009)."""

import itertools
import random
from collections.abc import Callable

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.errors import CorruptLog, InvariantBroken
from kvnode.server.core.store.changes import KeyChange, TtlChange
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import EventFire
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.kv import KvDelete, KvSet, ReapTombstones
from kvnode.server.core.store.commands.restore import (
    PIECES,
    RestoreDrop,
    RestoreFinish,
    RestorePiece,
)
from kvnode.server.core.store.commands.sessions import (
    KvLock,
    KvPut,
    ReapLockDelays,
    SessionCreate,
    SessionDestroy,
)
from kvnode.server.core.store.encoding.records import DELAYS, KV, META_KEY, RELEASE, TOMBSTONES
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.rebuild import Rebuild
from kvnode.server.core.store.snapshot import Row, encode_rows, load
from kvnode.server.core.store.store import Store
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.reads import list_held, list_keys, prefix_index
from tests.support.store.restores import (
    HOLDER,
    OTHER,
    RESTORE,
    apply,
    delay_row,
    key_row,
    pieces,
    session_row,
)

NewEngine = Callable[[], Engine]
ROWS = [
    session_row(index=4),
    delay_row(b"late"),
    key_row(b"a", b"1", index=3, created=2),
    key_row(b"b", b"2", index=10**9, created=10**8, session=HOLDER),
    key_row(b"c/d", b"3", index=1, ttl_ns=10**9),
]
ONE = "8a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"


def create(session_id: str) -> SessionCreate:
    return SessionCreate(session_id, "n", "n0", 10**9, RELEASE, "", 0, (), ())


BEFORE: list[Command] = [
    *[KvSet(b"old/%d" % number, b"v") for number in range(20)],
    KvSet(b"a", b"other"),
    create(ONE),
    KvLock(b"old/1", b"x", ONE),
    KvDelete(b"old/2"),
    KvPut(b"old/ttl", b"v", ttl_ns=10**9),
    EventFire(ONE, "deploy", b"p", "", "", ""),
    Idempotent(b"retry", bytes(16), 100, 4096, KvSet(b"old/once", b"v")),
]


@pytest.fixture
def used(store: Store, new_engine: NewEngine) -> Store:
    """Return a store with existing data and history, for each kind of engine."""
    apply(store, BEFORE, new_engine)
    return store


def test_a_restore_replaces_everything_at_its_own_index(used: Store, new_engine: NewEngine) -> None:
    changes: list[tuple[int, bytes, bool]] = []
    used.listeners[KeyChange] = lambda *change: changes.append(change)
    index = used.applied_index + 4
    assert apply(used, pieces(ROWS), new_engine) == [True, True, True, True]
    assert used.applied_index == index
    assert list_keys(used) == [b"a", b"b", b"c/d"]
    assert [s.session_id for s in used.sessions()] == [HOLDER]
    assert list_held(used, HOLDER) == [b"b"]
    assert used.lock_delay(b"late") == (index, 10**9)
    assert changes == [(index, b"", True)], "all watchers are notified"
    assert check(used) == []
    assert (used.restored_index, used.kv_index(), used.session_index()) == (index, index, index)


def test_lower_indexes_are_kept_and_higher_ones_become_the_restore_index(
    used: Store, new_engine: NewEngine
) -> None:
    apply(used, pieces(ROWS), new_engine)
    index = used.applied_index
    a, b = used.get(b"a"), used.get(b"b")
    assert a is not None
    assert b is not None
    assert (a.create_index, a.modify_index, a.lock_index, a.flags) == (2, 3, 3, 7)
    assert (b.create_index, b.modify_index, b.session) == (index, index, HOLDER)
    session = used.session(HOLDER)
    assert session is not None
    assert (session.create_index, session.modify_index) == (1, 4)


def test_read_index_is_at_least_the_restore_index(used: Store, new_engine: NewEngine) -> None:
    """A watcher of ``a`` has seen index 21, and the restored key has index 3 (RC-64)."""
    apply(used, pieces(ROWS), new_engine)
    index = used.applied_index
    a = used.get(b"a")
    assert a is not None
    assert used.key_index(a) == index
    for prefix in (b"", b"a", b"c/", b"old/", b"nowhere"):
        assert prefix_index(used, prefix) == index
        view = used.view()
        assert finish(view.walk(prefix, lambda _raw, _record: None)) == index
        view.close()
    apply(used, [KvSet(b"c/e", b"new")], new_engine)
    assert prefix_index(used, b"c/") == index + 1
    assert prefix_index(used, b"a") == index
    view = used.view()
    for prefix in (b"", b"a", b"c/", b"nowhere"):
        assert finish(view.walk(prefix, lambda _raw, _record: None)) == prefix_index(used, prefix)
    view.close()


def test_staged_rows_are_invisible(used: Store, new_engine: NewEngine) -> None:
    keys, digest, count = list_keys(used), used.digest, used.count()
    kv_index, session_index = used.kv_index(), used.session_index()
    apply(used, pieces(ROWS)[:-1], new_engine)
    assert (list_keys(used), used.digest, used.count()) == (keys, digest, count)
    assert (used.kv_index(), used.session_index()) == (kv_index, session_index)
    assert used.staging() == (RESTORE, 3)
    assert check(used) == []


def test_events_and_idempotency_keys_survive_a_restore(used: Store, new_engine: NewEngine) -> None:
    events = used.events()
    apply(used, pieces(ROWS), new_engine)
    assert used.events() == events
    values = apply(
        used, [Idempotent(b"retry", bytes(16), 100, 4096, KvSet(b"old/once", b"v"))], new_engine
    )
    assert values == [True]
    assert used.get(b"old/once") is None, "the retried write is not executed again"
    assert check(used) == []


def test_history_starts_again(used: Store, new_engine: NewEngine) -> None:
    apply(used, pieces(ROWS), new_engine)
    assert used.history_floor() == used.applied_index
    assert used.meta.history_rows == 0
    apply(used, [KvSet(b"a", b"next")], new_engine)
    assert used.meta.history_rows == 1
    assert check(used) == []


def test_key_ttl_starts_again(used: Store, new_engine: NewEngine) -> None:
    reported: list[tuple[bytes, int, int]] = []
    used.listeners[TtlChange] = lambda *what: reported.append(what)
    apply(used, pieces(ROWS), new_engine)
    assert reported == [(b"", None)], "any TTL may have changed"
    assert check(used) == []
    pair = used.get(b"c/d")
    assert pair is not None
    assert pair.value == b"3"


def test_store_accepts_commands_after_a_restore(used: Store, new_engine: NewEngine) -> None:
    apply(used, pieces(ROWS), new_engine)
    values = apply(
        used,
        [
            KvLock(b"b", b"x", ONE),
            create(ONE),
            KvLock(b"b", b"x", ONE),
            KvLock(b"late", b"x", ONE, as_of=used.applied_index),
            SessionDestroy(HOLDER),
            KvDelete(b"a"),
            ReapTombstones(10**6),
        ],
        new_engine,
    )
    assert values == [None, True, False, True, True, True, 1]
    assert check(used) == []
    freed = used.get(b"b")
    assert freed is not None
    assert freed.session == ""


# --- staging -----------------------------------------------------------------------------------


def piece(number: int, restore_id: str = RESTORE) -> RestorePiece:
    return RestorePiece(restore_id, number, encode_rows([key_row(b"k%d" % number)]))


def test_repeated_piece_is_accepted_but_a_gap_is_rejected(
    store: Store, new_engine: NewEngine
) -> None:
    commands = [
        piece(0),
        piece(0),
        piece(2),
        piece(1),
        piece(0),
        piece(1),
        RestoreFinish(RESTORE, 3),
    ]
    assert apply(store, commands, new_engine) == [True, True, False, True, True, True, False]
    assert apply(store, [RestoreFinish(RESTORE, 2)], new_engine) == [True]
    assert list_keys(store) == [b"k0", b"k1"]


def test_repeated_final_entry_changes_nothing(store: Store, new_engine: NewEngine) -> None:
    apply(store, [piece(0), RestoreFinish(RESTORE, 1), KvSet(b"later", b"v")], new_engine)
    assert apply(store, [RestoreFinish(RESTORE, 1)], new_engine) == [True]
    assert store.get(b"later") is not None, "the second one changed nothing"
    assert store.staging() is None


def test_the_newest_restore_wins(store: Store, new_engine: NewEngine) -> None:
    commands = [piece(0), piece(1), piece(0, OTHER), piece(2), RestoreFinish(RESTORE, 2)]
    assert apply(store, commands, new_engine) == [True, True, True, False, False]
    assert store.staging() == (OTHER, 1)
    assert apply(store, [RestoreFinish(OTHER, 1)], new_engine) == [True]
    assert apply(store, [RestoreFinish(RESTORE, 2)], new_engine) == [False]


def test_dropped_restore_leaves_no_pieces(store: Store, new_engine: NewEngine) -> None:
    apply(store, [piece(0), piece(1), RestoreDrop(OTHER)], new_engine)
    assert store.staging() == (RESTORE, 2)
    assert apply(store, [RestoreDrop(RESTORE), RestoreDrop(RESTORE)], new_engine) == [True, True]
    assert store.staging() is None
    assert list(store.engine.scan(PIECES, PIECES + b"\xff")) == []
    assert apply(store, [piece(1), RestoreFinish(RESTORE, 2)], new_engine) == [False, False]


def test_due_final_entry_cannot_be_applied_in_a_batch(store: Store, new_engine: NewEngine) -> None:
    apply(store, [piece(0)], new_engine)
    with pytest.raises(InvariantBroken, match="in a batch"):
        store.apply_batch([(2, RestoreFinish(RESTORE, 1))])
    assert store.applied_index == 1


@pytest.mark.parametrize("finished", [False, True])
def test_staging_and_the_last_restore_are_part_of_a_snapshot(
    used: Store, new_engine: NewEngine, finished: bool
) -> None:
    apply(used, pieces(ROWS) if finished else pieces(ROWS)[:-1], new_engine)
    fresh = new_engine()
    with_dump = used.dump()
    load(fresh, with_dump)
    with_dump.close()
    copy = Store(fresh)
    assert (copy.staging(), copy.restored_index) == (used.staging(), used.restored_index)
    assert copy.digest == used.digest
    apply(copy, [RestoreFinish(RESTORE, 3)], new_engine)
    apply(used, [RestoreFinish(RESTORE, 3)], new_engine)
    assert copy.digest == used.digest
    assert check(copy) == []


def test_both_engines_and_any_pieces_give_the_same_state() -> None:
    """The result depends only on the log entries (RC-28)."""
    digests = set()
    for each in (1, 2, 5):
        store = Store(MemoryEngine())
        apply(store, BEFORE, MemoryEngine)
        while store.applied_index < 50 - len(pieces(ROWS, each)):
            apply(store, [RestoreDrop(OTHER)], MemoryEngine)
        apply(store, pieces(ROWS, each), MemoryEngine)
        assert store.applied_index == 50
        digests.add(store.digest)
    assert len(digests) == 1


@pytest.mark.parametrize("seed", range(12))
def test_result_does_not_depend_on_how_much_was_prepared(
    used: Store, new_engine: NewEngine, seed: int
) -> None:
    """Nodes prepare in different portions, and released versions prepare nothing (RC-28)."""
    rng = random.Random(seed)
    rows = [
        session_row(index=rng.choice((4, 10**9))),
        delay_row(b"late"),
        *[
            key_row(
                b"%03d" % number,
                rng.randbytes(9),
                index=rng.choice((0, 1, 9, 30, 45, 10**9)),
                created=rng.choice((0, 1, 9, 40)),
                session=rng.choice(("", "", "", HOLDER)),
                ttl_ns=rng.choice((0, 0, 0, 10**9)),
            )
            for number in range(60)
        ],
    ]
    if seed % 4 == 3:
        rows.insert(rng.randrange(1, len(rows)), rng.choice(rows))
    *staged, finish = pieces(rows, rng.choice((1, 4, 20)))
    assert isinstance(finish, RestoreFinish)
    prepared = Rebuild(new_engine(), used.applied_index)
    for piece in staged:
        apply(used, [piece], new_engine)
        if rng.random() < 0.4:
            source = used.engine.snapshot()
            prepared.prepare(source)
            source.close()
    outcomes = []
    for rebuild in (prepared, Rebuild(new_engine(), 0)):
        source = used.engine.snapshot()
        problem = rebuild.finish(source, used.applied_index + 1, finish)
        source.close()
        outcomes.append((problem, None if problem else list(rebuild.engine.scan(b"", None))))
    assert outcomes[0] == outcomes[1]
    assert bool(outcomes[0][0]) == (seed % 4 == 3)


# --- inconsistent and corrupt pieces ----------------------------------------------------------

UNSOUND: dict[str, list[Row]] = {
    "a key twice": [key_row(b"a"), key_row(b"a")],
    "keys out of order": [key_row(b"b"), key_row(b"a")],
    "tables out of order": [key_row(b"b"), session_row()],
    "a holder that is not there": [key_row(b"b", session=HOLDER)],
    "a mark that does not match": [(KV + b"a", bytes(16) + key_row(b"a")[1][16:])],
}


@pytest.mark.parametrize("rows", UNSOUND.values(), ids=UNSOUND)
def test_inconsistent_rows_are_rejected(store: Store, rows: list[Row]) -> None:
    commands = pieces(rows)
    finish = commands.pop()
    assert isinstance(finish, RestoreFinish)
    apply(store, [KvSet(b"kept", b"v"), *commands], MemoryEngine)
    fresh = MemoryEngine()
    assert Rebuild(fresh, 0).finish(store.engine.snapshot(), store.applied_index + 1, finish)
    assert fresh.get(META_KEY) is None, "without a meta record it cannot be opened as a store"


def test_rows_of_a_newer_version_stop_the_node(store: Store) -> None:
    """RC-29: other nodes may understand the rows, so rejecting them would make this node diverge."""
    apply(
        store,
        [RestorePiece(RESTORE, 0, encode_rows([(TOMBSTONES + b"x", bytes(40))]))],
        MemoryEngine,
    )
    with pytest.raises(InvariantBroken, match="upgrade"):
        Rebuild(MemoryEngine(), 0).finish(store.engine.snapshot(), 2, RestoreFinish(RESTORE, 1))


@pytest.mark.parametrize("damage", ["missing", "flipped", "extra"])
def test_corrupt_piece_stops_the_node(store: Store, damage: str) -> None:
    commands = pieces([key_row(b"%02d" % number) for number in range(6)])
    finish = commands.pop()
    assert isinstance(finish, RestoreFinish)
    apply(store, commands, MemoryEngine)
    raw, data = next(itertools.islice(store.engine.scan(PIECES, PIECES + b"\xff"), 1, 2))
    if damage == "missing":
        store.engine.write([(raw, None)])
    elif damage == "flipped":
        store.engine.write([(raw, data[:-1] + bytes((data[-1] ^ 1,)))])
    else:
        store.engine.write([(PIECES + bytes(7) + b"\x09", data)])
    with pytest.raises(CorruptLog):
        Rebuild(MemoryEngine(), 0).finish(store.engine.snapshot(), 9, finish)


def test_lock_delay_starts_again(store: Store) -> None:
    """RC-62: a lock-delay may get longer, never shorter."""
    apply(store, [KvSet(b"x", b"v"), *pieces([delay_row(b"k", 60 * 10**9)])], MemoryEngine)
    assert store.lock_delay(b"k") == (store.applied_index, 60 * 10**9)
    assert store.delays_bound(10**6, 10) == store.applied_index
    assert [raw for raw, _ in store.engine.scan(DELAYS, DELAYS + b"\xff")] == [DELAYS + b"k"]


def test_new_lock_delay_replaces_the_restored_one_of_a_locked_key() -> None:
    """Only an archive can have both. A stale row in the age table would end the new delay early."""
    store = Store(MemoryEngine())
    rows = [session_row(), delay_row(b"key"), key_row(b"key", session=HOLDER)]
    apply(store, pieces(rows), MemoryEngine)
    restored_at = store.applied_index
    apply(store, [SessionDestroy(HOLDER), ReapLockDelays(restored_at)], MemoryEngine)
    assert store.lock_delay(b"key") == (restored_at + 1, 5 * 10**9)
    assert check(store) == []
