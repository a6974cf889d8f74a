"""The effects of set and delete commands on keys, indexes and tombstones."""

import pytest

from kvnode.server.core.store.changes import KeyChange
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet, ReapTombstones
from kvnode.server.core.store.encoding.records import KV, KVPair, key_range
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from tests.support.store.checks import check
from tests.support.store.reads import list_keys, list_tombstones


def apply(store: Store, command: Command) -> Result:
    [result] = store.apply_batch([(store.applied_index + 1, command)])
    assert check(store) == []
    return result


# --- set


def test_first_write_creates_the_key(store: Store) -> None:
    assert apply(store, KvSet(b"a", b"1", 7)) == Result(True, 1, 1)
    assert store.get(b"a") == KVPair(b"a", b"1", 7, 1, 1, 0, "")


@pytest.mark.parametrize("change", [(b"2", 0), (b"1", 9), (b"", 0), (b"11", 0), (b"", 9)])
def test_new_value_or_flags_advance_only_the_modify_index(
    store: Store, change: tuple[bytes, int]
) -> None:
    apply(store, KvSet(b"a", b"1"))
    assert apply(store, KvSet(b"a", *change)) == Result(True, 2, 2)
    assert store.get(b"a") == KVPair(b"a", *change, 1, 2, 0, "")


def test_a_put_without_flags_clears_them(store: Store) -> None:
    apply(store, KvSet(b"a", b"1", 7))
    apply(store, KvSet(b"a", b"1"))
    assert store.get(b"a") == KVPair(b"a", b"1", 0, 1, 2, 0, "")


@pytest.mark.parametrize("cas", [None, 1])
def test_identical_write_succeeds_and_changes_nothing(store: Store, cas: int | None) -> None:
    """It wakes no watcher and moves no index."""
    apply(store, KvSet(b"a", b"1", 7))
    digest, received = store.digest, []
    store.listeners[KeyChange] = lambda *change: received.append(change)
    assert apply(store, KvSet(b"a", b"1", 7, cas)) == Result(True, 2, 1)
    assert store.get(b"a") == KVPair(b"a", b"1", 7, 1, 1, 0, "")
    assert (store.kv_index(), store.applied_index) == (1, 2)
    assert store.digest == digest
    assert received == []


def test_recreated_key_gets_a_new_create_index(store: Store) -> None:
    apply(store, KvSet(b"a", b"1", 7))
    apply(store, KvDelete(b"a"))
    apply(store, KvSet(b"a", b"1"))
    assert store.get(b"a") == KVPair(b"a", b"1", 0, 3, 3, 0, "")


# --- cas


def test_cas_0_sets_a_missing_key_only(store: Store) -> None:
    assert apply(store, KvSet(b"a", b"1", cas=0)).value is True
    assert apply(store, KvSet(b"a", b"2", cas=0)) == Result(False, 2)
    assert store.get(b"a") == KVPair(b"a", b"1", 0, 1, 1, 0, "")


def test_cas_n_needs_the_key_and_its_modify_index(store: Store) -> None:
    assert apply(store, KvSet(b"a", b"1", cas=1)) == Result(False, 1)
    assert store.get(b"a") is None
    apply(store, KvSet(b"a", b"1"))
    assert apply(store, KvSet(b"a", b"2", cas=1)).value is False
    assert apply(store, KvSet(b"a", b"2", cas=2)) == Result(True, 4, 4)
    assert apply(store, KvSet(b"a", b"3", cas=2)).value is False, "the create index does not count"


def test_failed_cas_changes_nothing(store: Store) -> None:
    apply(store, KvSet(b"a", b"1"))
    before = store.meta
    received: list[object] = []
    store.listeners[KeyChange] = lambda *change: received.append(change)
    apply(store, KvSet(b"a", b"2", cas=9))
    assert store.meta._replace(applied_index=1) == before
    assert received == []


# --- delete


def test_delete_leaves_one_tombstone_and_moves_the_table_index(store: Store) -> None:
    apply(store, KvSet(b"a", b"1"))
    assert apply(store, KvDelete(b"a")) == Result(True, 2)
    assert store.get(b"a") is None
    assert store.count() == 0
    assert list_tombstones(store) == [(b"a", 2, False)]
    assert store.kv_index() == 2


def test_deleting_a_missing_key_succeeds_and_changes_nothing(store: Store) -> None:
    apply(store, KvSet(b"a", b"1"))
    digest = store.digest
    for command in (KvDelete(b"b"), KvDelete(b"b", 5), KvDelete(b"b", 0), KvDeleteTree(b"b")):
        assert apply(store, command).value is True
    assert (store.kv_index(), list_tombstones(store), store.digest) == (1, [], digest)


def test_delete_cas_needs_the_modify_index_and_0_never_matches(store: Store) -> None:
    apply(store, KvSet(b"a", b"1"))
    assert apply(store, KvDelete(b"a", 0)).value is False
    assert apply(store, KvDelete(b"a", 2)).value is False
    assert store.count() == 1
    assert apply(store, KvDelete(b"a", 1)).value is True
    assert store.count() == 0


def test_a_second_tombstone_of_a_key_replaces_the_first(store: Store) -> None:
    for _ in range(3):
        apply(store, KvSet(b"a", b"1"))
        apply(store, KvDelete(b"a"))
    assert list_tombstones(store) == [(b"a", 6, False)]


def test_tombstone_remains_when_the_key_is_recreated(store: Store) -> None:
    """As in Consul, tombstones are removed only by age."""
    apply(store, KvSet(b"a", b"1"))
    apply(store, KvDelete(b"a"))
    apply(store, KvSet(b"a", b"1"))
    assert list_tombstones(store) == [(b"a", 2, False)]


def test_delete_tree_leaves_one_tombstone_for_the_prefix(store: Store) -> None:
    for key in (b"a", b"a/", b"a/x", b"a/y", b"a0", b"b"):
        apply(store, KvSet(key, b"1"))
    assert apply(store, KvDeleteTree(b"a/")) == Result(True, 7)
    assert list_keys(store) == [b"a", b"a0", b"b"]
    assert list_tombstones(store) == [(b"a/", 7, True)]
    assert (store.count(), store.kv_index()) == (3, 7)


def test_deleting_all_keys_writes_no_tombstone_but_advances_the_table_index(store: Store) -> None:
    for key in (b"", b"a", b"\xff\xff"):
        apply(store, KvSet(key, b"1"))
    assert apply(store, KvDeleteTree(b"")) == Result(True, 4)
    assert (store.count(), list_tombstones(store), store.kv_index()) == (0, [], 4)
    assert apply(store, KvDeleteTree(b"")) == Result(True, 5)
    assert store.kv_index() == 4, "there was nothing left to delete"


def test_key_and_tree_with_the_same_name_have_separate_tombstones(store: Store) -> None:
    apply(store, KvSet(b"a", b"1"))
    apply(store, KvDelete(b"a"))
    apply(store, KvSet(b"a", b"1"))
    apply(store, KvDeleteTree(b"a"))
    assert list_tombstones(store) == [(b"a", 2, False), (b"a", 4, True)]


def test_reap_removes_tombstones_up_to_an_index_and_advances_no_index(store: Store) -> None:
    for key in (b"a", b"b", b"c/x"):
        apply(store, KvSet(key, b"1"))
    apply(store, KvDelete(b"b"))
    apply(store, KvDelete(b"a"))
    apply(store, KvDeleteTree(b"c/"))
    before = store.meta
    assert apply(store, ReapTombstones(3)) == Result(0, 7)
    assert apply(store, ReapTombstones(5)) == Result(2, 8)
    assert list_tombstones(store) == [(b"c/", 6, True)]
    assert apply(store, ReapTombstones(2**64 - 1)) == Result(1, 9)
    assert list_tombstones(store) == []
    after = store.meta
    assert (after.kv_index, after.tombstones_index) == (before.kv_index, before.tombstones_index)
    assert after.digest == 0, "nothing is left"


def test_a_replaced_tombstone_is_reaped_by_its_new_index(store: Store) -> None:
    apply(store, KvSet(b"a", b"1"))
    apply(store, KvDelete(b"a"))
    apply(store, KvSet(b"a", b"1"))
    apply(store, KvDelete(b"a"))
    assert apply(store, ReapTombstones(3)).value == 0
    assert apply(store, ReapTombstones(4)).value == 1


def test_extreme_flags_keys_and_values_are_kept(store: Store) -> None:
    big = bytes(range(256)) * 2048
    apply(store, KvSet(b"\x00\xff" * 100, big, 2**64 - 1))
    apply(store, KvSet(b"", b""))
    assert store.get(b"\x00\xff" * 100) == KVPair(b"\x00\xff" * 100, big, 2**64 - 1, 1, 1, 0, "")
    assert store.get(b"") == KVPair(b"", b"", 0, 2, 2, 0, "")


@pytest.mark.parametrize("count", [3, 1000])
def test_keys_written_after_their_tree_was_deleted_in_the_same_batch_survive(
    store: Store, count: int
) -> None:
    """The engine skips the range of a large deleted tree in later scans."""
    old = [KvSet(b"t/%04d" % number, b"old") for number in range(2000)]
    new = [KvSet(b"t/%04d" % number, b"new") for number in range(count)]
    store.apply_batch(list(enumerate(old, 1)))
    store.apply_batch(list(enumerate([KvDeleteTree(b"t/"), *new], store.applied_index + 1)))
    found = [raw[1:] for raw, _ in store.engine.scan(*key_range(KV, b"t/"))]
    assert found == [command.key for command in new]
