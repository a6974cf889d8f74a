"""Key listings, separators, and the indexes that reads report."""

from collections import deque
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet, ReapTombstones
from kvnode.server.core.store.paging import PageRequest, PageWalk
from kvnode.server.core.store.store import Store
from tests.support.store.memory import MemoryEngine
from tests.support.store.reads import cut_names, list_keys, list_pairs, prefix_index, read_page


def fill(store: Store, *commands: Command) -> None:
    first = store.applied_index + 1
    store.apply_batch(list(enumerate(commands, first)))


def names(store: Store, *keys: bytes) -> None:
    fill(store, *(KvSet(key, b"v" + key) for key in keys))


KEYS = (
    b"",
    b"a",
    b"a/",
    b"a/b",
    b"a/b/c",
    b"a0",
    b"a\xff",
    b"a\xff\xff",
    b"b",
    b"\xff",
    b"\xff\xff",
)


@pytest.mark.parametrize(
    "prefix", [b"", b"a", b"a/", b"a/b", b"a\xff", b"\xff", b"zz", b"\xff\xff\xff"]
)
def test_list_gives_every_key_under_the_prefix_in_byte_order(store: Store, prefix: bytes) -> None:
    names(store, *reversed(KEYS))
    expected = [key for key in KEYS if key.startswith(prefix)]
    assert [pair.key for pair in list_pairs(store, prefix)] == expected
    assert [pair.value for pair in list_pairs(store, prefix)] == [b"v" + key for key in expected]
    assert read_page(store, prefix)[0] == expected
    assert read_page(store, prefix, page=PageRequest(reverse=True))[0] == expected[::-1]


def test_list_pages_forward_and_backward(store: Store) -> None:
    names(store, *KEYS)

    def page(prefix: bytes, **bounds: Any) -> list[bytes]:
        return read_page(store, prefix, page=PageRequest(**bounds))[0]

    assert page(b"a", limit=2) == [b"a", b"a/"]
    assert page(b"a", after=b"a/", limit=2) == [b"a/b", b"a/b/c"]
    assert page(b"a", after=b"a/a") == [b"a/b", b"a/b/c", b"a0", b"a\xff", b"a\xff\xff"]
    assert page(b"a", after=b"a0", limit=2, reverse=True) == [b"a/b/c", b"a/b"]
    assert page(b"a", after=b"b") == []
    assert page(b"a", after=b"\xff") == []
    assert page(b"b", after=b"a") == [b"b"]
    assert page(b"b", after=b"a", reverse=True) == []
    assert page(b"", limit=0) == []


def test_a_list_shows_no_tombstone_and_no_other_table(store: Store) -> None:
    names(store, b"a", b"b")
    fill(store, KvDelete(b"a"), KvSet(b"c/d", b""), KvDeleteTree(b"c"))
    assert list_keys(store) == [b"b"]


@pytest.mark.parametrize(
    ("keys", "prefix", "separator", "expected"),
    [
        ([b"app/db", b"app/web", b"top"], b"", b"/", [b"app/", b"top"]),
        ([b"app/db", b"app/web", b"top"], b"app", b"/", [b"app/"]),
        ([b"app/db", b"app/web"], b"app/", b"/", [b"app/db", b"app/web"]),
        ([b"a/", b"a/b"], b"a/", b"/", [b"a/", b"a/b"]),
        ([b"a//b", b"a/c"], b"a/", b"/", [b"a//", b"a/c"]),
        ([b"a", b"a/", b"a/b", b"a0"], b"", b"/", [b"a", b"a/", b"a0"]),
        ([b"a::b", b"a:c", b"a::d"], b"", b"::", [b"a::", b"a:c"]),
        ([b"aaa", b"aab"], b"", b"a", [b"a"]),
        ([b"/x", b"x"], b"", b"/", [b"/", b"x"]),
        ([b"a\xffb", b"a\xffc", b"b"], b"", b"\xff", [b"a\xff", b"b"]),
        ([b"\xff\xffa", b"\xff\xffb"], b"", b"\xff", [b"\xff"]),
        ([], b"", b"/", []),
    ],
)
def test_keys_are_truncated_at_the_first_separator_after_the_prefix(
    store: Store, keys: list[bytes], prefix: bytes, separator: bytes, expected: list[bytes]
) -> None:
    names(store, *keys)
    assert read_page(store, prefix, separator)[0] == expected


def test_large_subtree_is_skipped_without_being_read() -> None:
    """The cost of listing directories must not depend on their contents."""
    engine = MemoryEngine()
    store = Store(engine)
    names(store, *(b"%d/%05d" % (d, i) for d in range(3) for i in range(5000)))
    read = 0

    class Counting:
        def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> object:
            nonlocal read

            def rows() -> object:
                nonlocal read
                for row in engine.scan(start, stop, reverse=reverse):
                    read += 1
                    yield row

            return rows()

    found: list[bytes] = []

    def take(raw: bytes, _record: bytes) -> bool:
        found.append(raw[1:])
        return True

    walk = PageWalk(Counting(), b"", b"/", PageRequest())  # type: ignore[arg-type]
    deque(walk.steps(take), maxlen=0)
    assert found == [b"0/", b"1/", b"2/"]
    assert read < 100


small = st.binary(max_size=4).map(lambda b: bytes(b"ab/\xff"[x % 4] for x in b))


@pytest.mark.gate
@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(
    keys=st.sets(small, max_size=40),
    prefix=small,
    separator=st.sampled_from([b"/", b"a", b"b/", b"\xff", b"//"]),
    page=st.integers(1, 4),
)
def test_truncated_names_and_their_pages_match_the_reference_implementation(
    keys: set[bytes], prefix: bytes, separator: bytes, page: int
) -> None:
    store = Store(MemoryEngine())
    names(store, *sorted(keys))
    expected = cut_names(keys, prefix, separator)
    assert read_page(store, prefix, separator)[0] == expected
    paged: list[bytes] = []
    after: bytes | None = None
    while more := read_page(store, prefix, separator, PageRequest(page, after))[0]:
        assert len(more) <= page
        paged += more
        after = more[-1]
    assert paged == expected


# --- indexes


def test_empty_store_has_index_zero(store: Store) -> None:
    assert (store.kv_index(), prefix_index(store, b""), prefix_index(store, b"a")) == (0, 0, 0)


def test_entries_that_change_no_key_do_not_move_the_table_index(store: Store) -> None:
    store.apply_batch([(1, None), (2, KvSet(b"a", b"1")), (3, None), (4, KvDelete(b"b"))])
    assert (store.kv_index(), store.applied_index) == (2, 4)


def test_a_prefix_index_is_the_highest_modify_index_below(store: Store) -> None:
    names(store, b"a/x", b"a/y", b"b")
    fill(store, KvSet(b"a/x", b"2"), KvSet(b"b", b"2"))
    assert prefix_index(store, b"a/") == 4
    assert prefix_index(store, b"a/y") == 2
    assert prefix_index(store, b"") == 5


def test_unused_prefix_reports_the_table_index(store: Store) -> None:
    names(store, b"a/x", b"b")
    assert prefix_index(store, b"c/") == 2


def test_tombstones_count_toward_the_prefix_index(store: Store) -> None:
    """A delete must not lower the index of a prefix."""
    names(store, b"a/x", b"a/y", b"b")
    fill(store, KvDelete(b"a/y"), KvSet(b"b", b"2"))
    assert prefix_index(store, b"a/") == 4
    fill(store, KvDelete(b"a/x"), KvSet(b"b", b"3"))
    assert prefix_index(store, b"a/") == 6, "only tombstones remain"
    assert prefix_index(store, b"a") == 6


def test_a_deleted_tree_moves_the_index_of_its_prefix_and_of_shorter_ones(store: Store) -> None:
    names(store, b"a/b/x", b"a/b/y", b"a/z", b"c")
    fill(store, KvDeleteTree(b"a/b/"), KvSet(b"c", b"2"))
    assert prefix_index(store, b"a/b/") == 5
    assert prefix_index(store, b"a/") == 5
    assert prefix_index(store, b"a/b/x") == 6, "without tombstones, the table index applies"


def test_index_under_a_deleted_tree_does_not_decrease(store: Store) -> None:
    """This is stricter than Consul (RC-64). See the example in ``prefix_scan``."""
    names(store, b"a/b/old", b"c")
    fill(store, KvDelete(b"a/b/old"), KvSet(b"a/b/new", b"1"))
    assert prefix_index(store, b"a/b/") == 4
    fill(store, KvDeleteTree(b"a/"), KvSet(b"c", b"2"))
    assert prefix_index(store, b"a/b/") == 5


def test_prefix_index_can_decrease_after_a_reap(store: Store) -> None:
    names(store, b"a/x", b"a/y")
    fill(store, KvDelete(b"a/y"), ReapTombstones(3))
    assert prefix_index(store, b"a/") == 1
    assert store.kv_index() == 3


def test_recursive_delete_of_everything_is_seen_by_every_prefix(store: Store) -> None:
    names(store, b"a/x", b"b")
    fill(store, KvDeleteTree(b""))
    assert prefix_index(store, b"a/") == 3


def test_reap_bound_keeps_one_reap_small(store: Store) -> None:
    names(store, *(b"%d" % i for i in range(10)))
    fill(store, *(KvDelete(b"%d" % i) for i in range(10)))  # indexes 11 … 20
    assert store.reap_bound(10, 5) == 0
    assert store.reap_bound(0, 5) == 0
    assert store.reap_bound(13, 5) == 13
    assert store.reap_bound(100, 5) == 15
    assert store.reap_bound(2**64 - 1, 10) == 20
    assert store.reap_bound(100, 1) == 11
