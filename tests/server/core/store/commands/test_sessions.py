"""Sessions, locks and lock-delays, including races with the leader's checks."""

from collections.abc import Callable

import pytest

from kvnode.server.core.store.changes import KeyChange, SessionChange
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.sessions import (
    KvLock,
    KvUnlock,
    ReapLockDelays,
    SessionCreate,
    SessionDestroy,
)
from kvnode.server.core.store.encoding.records import DELETE, RELEASE, KVPair, Session
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from tests.support.store.checks import check
from tests.support.store.reads import list_held, list_pairs, list_tombstones

A = "aaaaaaaa-0c4d-4a44-8e0e-5d6f3f1f0a77"
B = "bbbbbbbb-0c4d-4a44-8e0e-5d6f3f1f0a77"
SECOND = 10**9


def session(session_id: str, delay_ns: int = 15 * SECOND, behavior: int = RELEASE) -> SessionCreate:
    return SessionCreate(session_id, "", "n1", delay_ns, behavior, "", 0, ("serfHealth",), ())


def apply(store: Store, command: Command) -> Result:
    [result] = store.apply_batch([(store.applied_index + 1, command)])
    assert check(store) == []
    return result


@pytest.fixture
def locked(store: Store) -> Store:
    """Sessions A and B from indexes 1 and 2. At index 3, A locks ``a`` = ``1`` with flags 7."""
    apply(store, session(A))
    apply(store, session(B))
    assert apply(store, KvLock(b"a", b"1", A, 7)) == Result(True, 3, 3)
    return store


# --- acquire and release


def test_acquire_creates_a_missing_key_with_lock_index_one(locked: Store) -> None:
    assert locked.get(b"a") == KVPair(b"a", b"1", 7, 3, 3, 1, A)
    assert list_held(locked, A) == [b"a"]


def test_acquire_of_a_free_key_counts_the_lock_and_keeps_the_create_index(locked: Store) -> None:
    apply(locked, KvUnlock(b"a", b"1", A))
    assert apply(locked, KvLock(b"a", b"2", B)) == Result(True, 5, 5)
    assert locked.get(b"a") == KVPair(b"a", b"2", 0, 3, 5, 2, B)


def test_acquire_by_the_holder_with_the_same_value_changes_nothing(locked: Store) -> None:
    digest, received = locked.digest, []
    locked.listeners[KeyChange] = lambda *change: received.append(change)
    assert apply(locked, KvLock(b"a", b"1", A, 7)) == Result(True, 4, 3)
    assert (locked.get(b"a"), locked.digest) == (KVPair(b"a", b"1", 7, 3, 3, 1, A), digest)
    assert received == []


def test_acquire_by_the_holder_with_another_value_keeps_the_lock_index(locked: Store) -> None:
    assert apply(locked, KvLock(b"a", b"2", A)) == Result(True, 4, 4)
    assert locked.get(b"a") == KVPair(b"a", b"2", 0, 3, 4, 1, A)


def test_acquire_by_another_session_fails_and_preserves_the_value(locked: Store) -> None:
    assert apply(locked, KvLock(b"a", b"2", B)) == Result(False, 4)
    assert locked.get(b"a") == KVPair(b"a", b"1", 7, 3, 3, 1, A)


@pytest.mark.parametrize("who", [B[:-1] + "0", "short", "", "ç" * 18])
def test_acquire_with_an_unknown_session_returns_none(locked: Store, who: str) -> None:
    assert apply(locked, KvLock(b"a", b"2", who)) == Result(None, 4)
    assert apply(locked, KvLock(b"new", b"2", who)) == Result(None, 5)
    assert locked.get(b"new") is None


def test_release_by_the_holder_replaces_value_and_flags(locked: Store) -> None:
    assert apply(locked, KvUnlock(b"a", b"", A)) == Result(True, 4, 4)
    assert locked.get(b"a") == KVPair(b"a", b"", 0, 3, 4, 1, "")
    assert list_held(locked, A) == []


@pytest.mark.parametrize("who", [B, "any text", ""])
def test_release_by_another_session_fails(locked: Store, who: str) -> None:
    apply(locked, KvSet(b"free", b""))
    for key in (b"a", b"free", b"missing"):
        assert apply(locked, KvUnlock(key, b"2", who)).value is False
    assert locked.get(b"a") == KVPair(b"a", b"1", 7, 3, 3, 1, A)


@pytest.mark.parametrize("cas", [None, 3])
def test_a_plain_put_resets_the_lock_index_and_keeps_the_session(
    locked: Store, cas: int | None
) -> None:
    """This is surprising, but it matches Consul."""
    assert apply(locked, KvSet(b"a", b"1", 7, cas)) == Result(True, 4, 4)
    assert locked.get(b"a") == KVPair(b"a", b"1", 7, 3, 4, 0, A)
    assert apply(locked, KvSet(b"a", b"1", 7)) == Result(True, 5, 4), "now it is identical"
    assert apply(locked, KvLock(b"a", b"1", B)).value is False, "it is still held"


@pytest.mark.parametrize("command", [KvDelete(b"a"), KvDelete(b"a", 3), KvDeleteTree(b"")])
def test_delete_releases_the_lock_without_a_lock_delay(locked: Store, command: Command) -> None:
    assert apply(locked, command).value is True
    assert (list_held(locked, A), locked.lock_delay(b"a")) == ([], None)
    assert apply(locked, KvLock(b"a", b"1", B)).value is True
    assert locked.get(b"a") == KVPair(b"a", b"1", 0, 5, 5, 1, B)


# --- destroying a session


def test_destroy_releases_every_key_in_one_entry(locked: Store) -> None:
    apply(locked, KvLock(b"b", b"2", A))
    apply(locked, KvLock(b"c", b"3", B))
    assert apply(locked, SessionDestroy(A)) == Result(True, 6)
    assert list_pairs(locked) == [
        KVPair(b"a", b"1", 7, 3, 6, 1, ""),
        KVPair(b"b", b"2", 0, 4, 6, 1, ""),
        KVPair(b"c", b"3", 0, 5, 5, 1, B),
    ]
    assert locked.session(A) is None
    assert [s.session_id for s in locked.sessions()] == [B]
    assert (locked.session_index(), locked.kv_index()) == (6, 6)
    assert locked.lock_delay(b"a") == locked.lock_delay(b"b") == (6, 15 * SECOND)
    assert locked.lock_delay(b"c") is None


def test_destroy_deletes_the_keys_with_behavior_delete(store: Store) -> None:
    apply(store, session(A, behavior=DELETE))
    apply(store, KvLock(b"a", b"1", A))
    apply(store, KvSet(b"b", b"1"))
    apply(store, SessionDestroy(A))
    assert [pair.key for pair in list_pairs(store)] == [b"b"]
    assert list_tombstones(store) == [(b"a", 4, False)]
    assert store.lock_delay(b"a") == (4, 15 * SECOND), "also when the key was deleted"


def test_destroying_an_unknown_session_succeeds_and_changes_nothing(locked: Store) -> None:
    digest = locked.digest
    assert apply(locked, SessionDestroy(B[:-1] + "0")) == Result(True, 4)
    assert (locked.digest, locked.session_index()) == (digest, 2)


def test_duplicate_session_id_leaves_the_session_unchanged(locked: Store) -> None:
    assert apply(locked, session(A, 0)) == Result(False, 4)
    made = locked.session(A)
    assert made == Session(A, "", "n1", 15 * SECOND, RELEASE, "", 0, ("serfHealth",), (), 1, 1)


@pytest.mark.parametrize("delay_ns", [0, -5])
def test_zero_or_negative_lock_delay_starts_no_delay(store: Store, delay_ns: int) -> None:
    apply(store, session(A, delay_ns))
    apply(store, session(B))
    apply(store, KvLock(b"a", b"1", A))
    apply(store, SessionDestroy(A))
    assert store.lock_delay(b"a") is None
    assert apply(store, KvLock(b"a", b"2", B)).value is True
    assert store.get(b"a") == KVPair(b"a", b"2", 0, 3, 5, 2, B)


def test_lock_delay_is_capped_at_one_minute(store: Store) -> None:
    apply(store, session(A, 3600 * SECOND))
    apply(store, KvLock(b"a", b"1", A))
    apply(store, SessionDestroy(A))
    assert store.lock_delay(b"a") == (3, 60 * SECOND)


def test_lock_proposed_before_the_session_was_destroyed_fails(locked: Store) -> None:
    """RC-62: the leader checked the lock at index 3, and the session was destroyed at index 4."""
    locked.apply_batch([(4, SessionDestroy(A)), (5, KvLock(b"a", b"2", B, as_of=3))])
    assert locked.get(b"a") == KVPair(b"a", b"1", 7, 3, 4, 1, "")
    assert apply(locked, KvLock(b"a", b"2", B, as_of=3)).value is False
    assert apply(locked, KvLock(b"a", b"2", B, as_of=4)).value is True
    assert locked.lock_delay(b"a") is None, "a successful lock removes the delay"


def test_a_plain_put_and_a_deletion_leave_the_lock_delay(locked: Store) -> None:
    apply(locked, SessionDestroy(A))
    apply(locked, KvSet(b"a", b"9"))
    apply(locked, KvDelete(b"a"))
    assert locked.lock_delay(b"a") == (4, 15 * SECOND)
    assert apply(locked, KvLock(b"a", b"2", B, as_of=3)).value is False


def test_second_destroy_restarts_the_lock_delay(locked: Store) -> None:
    apply(locked, SessionDestroy(A))
    apply(locked, KvLock(b"a", b"2", B, as_of=4))
    apply(locked, SessionDestroy(B))
    assert locked.lock_delay(b"a") == (6, 15 * SECOND)
    assert apply(locked, ReapLockDelays(5)) == Result(0, 7)
    assert apply(locked, ReapLockDelays(6)) == Result(1, 8)
    assert locked.lock_delay(b"a") is None


def test_reap_removes_the_oldest_lock_delays_and_advances_no_index(store: Store) -> None:
    for number, key in enumerate((b"a", b"b", b"c")):
        session_id = f"{number:08d}{A[8:]}"
        apply(store, session(session_id))
        apply(store, KvLock(key, b"", session_id))
        apply(store, SessionDestroy(session_id))
    before = store.meta
    assert [store.delays_bound(at, 10) for at in (2, 3, 8, 9)] == [0, 3, 6, 9]
    assert store.delays_bound(9, 2) == 6
    assert apply(store, ReapLockDelays(6)) == Result(2, 10)
    assert [store.lock_delay(key) is None for key in (b"a", b"b", b"c")] == [True, True, False]
    assert store.meta._replace(applied_index=9, digest=before.digest) == before


# --- reads, listeners, batches


def test_sessions_are_listed_in_pages_by_id(store: Store) -> None:
    ids = [f"{number:08d}{A[8:]}" for number in (3, 1, 2, 0)]
    for session_id in ids:
        apply(store, session(session_id))
    assert [s.session_id for s in store.sessions()] == sorted(ids)
    page = store.sessions(after=min(ids), limit=2)
    assert [s.session_id for s in page] == sorted(ids)[1:3]
    assert store.session("x" * 36) is None
    assert store.session("\udcff") is None
    assert store.meta.sessions == 4


def test_listeners_are_notified_of_sessions_after_the_batch(locked: Store) -> None:
    received: list[tuple[int, str, bool]] = []
    locked.listeners[SessionChange] = lambda index, who, session: received.append(
        (index, who, session is not None)
    )
    changes: list[tuple[int, bytes, bool]] = []
    locked.listeners[KeyChange] = lambda *change: changes.append(change)
    other = "c" * 36
    locked.apply_batch([(4, session(other)), (5, SessionDestroy(A)), (6, KvSet(b"z", b""))])
    assert received == [(4, other, True), (5, A, False)]
    assert changes == [(5, b"a", False), (6, b"z", False)]
    received.clear()
    locked.replace(locked.engine)
    assert received == [(6, "", False)]


def test_batch_boundaries_do_not_affect_the_state(new_engine: Callable[[], Engine]) -> None:
    """Nodes may batch the same entries differently (RC-28)."""
    commands: list[Command] = [
        session(A),
        session(B, 0, DELETE),
        KvLock(b"a", b"1", A),
        KvLock(b"b", b"1", B),
        KvLock(b"b", b"2", A),
        SessionDestroy(A),
        SessionDestroy(B),
        KvLock(b"a", b"1", B),
        ReapLockDelays(6),
        session(B),
        KvLock(b"a", b"1", B, as_of=5),
    ]
    entries = list(enumerate(commands, 1))
    one, many = Store(new_engine()), Store(new_engine())
    results = one.apply_batch(entries)
    assert results == [result for entry in entries for result in many.apply_batch([entry])]
    assert [one.digest_at(index) for index in range(1, 12)] == [
        many.digest_at(index) for index in range(1, 12)
    ]
    assert list(one.engine.scan(b"", None)) == list(many.engine.scan(b"", None))
    assert check(one) == []
