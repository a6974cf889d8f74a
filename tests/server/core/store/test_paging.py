"""Pages of any size and direction, with or without a separator, add up to the full listing."""

import random

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.paging import SKIP_AFTER_ROWS, PageRequest
from kvnode.server.core.store.store import Store
from tests.support.store.reads import cut_names, list_keys, read_page


def fill(store: Store, *names: bytes) -> None:
    entries = [KvSet(name, name) for name in names]
    store.apply_batch(list(enumerate(entries, store.applied_index + 1)))


def all_pages(store: Store, prefix: bytes, separator: bytes, page: PageRequest) -> list[bytes]:
    found: list[bytes] = []
    while True:
        names, after = read_page(store, prefix, separator, page)
        assert len(names) <= (page.limit or 10**6)
        found += names
        if after is None:
            return found
        assert names, "only the last page may be empty"
        page = page._replace(after=after)


@pytest.fixture
def tree(store: Store) -> Store:
    many = [b"a/m/%03d" % number for number in range(3 * SKIP_AFTER_ROWS)]
    fill(store, b"a", b"a/", b"a/1", b"a/2/x", b"a/2/y", *many, b"a/z", b"b", b"\xff", b"\xff\xff")
    return store


def test_page_stops_at_the_limit_and_returns_a_cursor(tree: Store) -> None:
    assert read_page(tree, b"a/", b"/", PageRequest(2)) == ([b"a/", b"a/1"], b"a/1")
    assert read_page(tree, b"a/", b"/", PageRequest(2, b"a/1")) == ([b"a/2/", b"a/m/"], b"a/m/")
    assert read_page(tree, b"a/", b"/", PageRequest(2, b"a/m/")) == ([b"a/z"], None)
    assert read_page(tree, b"a/", b"/", PageRequest(1, b"a/m/")) == ([b"a/z"], None), (
        "the last page has no cursor"
    )


def test_reverse_pages_are_in_descending_order(tree: Store) -> None:
    assert read_page(tree, b"a/", b"/", PageRequest(2, reverse=True)) == (
        [b"a/z", b"a/m/"],
        b"a/m/",
    )
    assert read_page(tree, b"a/", b"/", PageRequest(9, b"a/m/", True)) == (
        [b"a/2/", b"a/1", b"a/"],
        None,
    )
    assert read_page(tree, b"", b"", PageRequest(2, reverse=True)) == (
        [b"\xff\xff", b"\xff"],
        b"\xff",
    )


def test_a_range_does_not_depend_on_the_direction(tree: Store) -> None:
    forward = PageRequest(start=b"a/1", end=b"a/2/y")
    assert read_page(tree, b"", b"", forward)[0] == [b"a/1", b"a/2/x"]
    assert read_page(tree, b"", b"", forward._replace(reverse=True))[0] == [b"a/2/x", b"a/1"]
    assert read_page(tree, b"a/", b"", PageRequest(start=b"b"))[0] == []
    assert read_page(tree, b"b", b"", PageRequest(end=b"a"))[0] == []


def test_page_ends_before_the_first_name_that_does_not_fit(tree: Store) -> None:
    assert read_page(tree, b"a/", b"/", None, 2) == ([b"a/", b"a/1"], b"a/1")
    assert read_page(tree, b"a/", b"/", None, 0) == ([], None)


def test_empty_store_returns_an_empty_page(store: Store) -> None:
    assert read_page(store, b"", b"", PageRequest(5)) == ([], None)
    assert read_page(store, b"x", b"/", PageRequest(5, b"y", True)) == ([], None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_pages_of_any_size_add_up_to_the_list(store: Store, seed: int) -> None:
    rng = random.Random(seed)
    alphabet = [b"a", b"b", b"/", b"\xff", b"\0"]
    names = {
        b"".join(rng.choices(alphabet, k=rng.randrange(1, 8))) for _ in range(rng.randrange(200))
    }
    fill(store, *sorted(names))
    for _ in range(10):
        prefix = b"".join(rng.choices(alphabet, k=rng.randrange(3)))
        separator = rng.choice([b"", b"/", b"b/"])
        expected = cut_names(list_keys(store), prefix, separator)
        page = PageRequest(rng.choice([1, 2, 3, 7, 100]))
        assert all_pages(store, prefix, separator, page) == expected
        backwards = all_pages(store, prefix, separator, page._replace(reverse=True))
        assert backwards == expected[::-1]
