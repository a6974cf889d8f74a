"""Reads a list through the cache: all rows the first time, and afterwards only those that have changed."""

from bisect import bisect_left
from collections.abc import Callable, Hashable
from typing import Any, Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.cache.read_cache import (
    PART_BYTES_MAX,
    CacheEntry,
    DataVersion,
    ListItems,
)
from kvnode.server.core.store.cache.watches import PREFIX_BYTES_MAX
from kvnode.server.core.store.encoding.records import named
from kvnode.server.core.store.lists.sources import ItemSource, Sized
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

_ITEM_BYTES: Final = 120
"""The memory of an item in addition to its contents and its key."""
_SLICE_BYTES: Final = 128 * 1024
"""The average size of the cached items that are passed on in one step."""
_ROWS_PER_ALLOWANCE: Final = 256
"""A first read extends the number of changes that it survives after each this many rows."""

Take = Callable[[Any], None]
TakeAll = Callable[[list[Any]], None]


def list_version(store: ReadableStore, viewer: Hashable, source: ItemSource) -> DataVersion:
    """Return the version of a list and of its index. Equal values of ``viewer`` must see the same rows."""
    entry = _entry(store, viewer, source)
    if entry is None or entry.watch is None:
        return store.data_version
    watch, items = entry.watch, entry.items
    if items is None or not items.index or watch.changed:
        # The list reports the index of a table, or may do so after its changes.
        watch.changed_at = max(watch.changed_at, source.table_index(store))
    return named(DataVersion, (watch.changed_at, "", entry))


def read_list(
    view: View, viewer: Hashable, source: ItemSource, take: Take, take_all: TakeAll | None = None
) -> Steps[int]:
    """Pass the items of a list to ``take`` in order, and return ``ListItems.index``.

    The store must not have changed since ``view`` was opened, but it may change between the steps.
    If ``take_all`` is given, it receives cached items in slices.
    """
    entry = _entry(view, viewer, source)
    if entry is None or entry.watch is None or entry.items is None:
        return _loading(view, source, entry, take)
    changed = sorted(entry.watch.changed)
    return _refreshing(view, source, entry, entry.items, changed, take, take_all)


def _entry(at: ReadableStore | View, viewer: Hashable, source: ItemSource) -> CacheEntry | None:
    prefix = source.watched()
    if len(prefix) > PREFIX_BYTES_MAX:
        return None
    return at.cache.list_entry((viewer, source), prefix, at.meta.data_index)


def _append(found: ListItems, key: bytes, sized: Sized) -> None:
    size = sized[1] + len(key) + _ITEM_BYTES
    found.keys.append(key)
    found.items.append(sized[0])
    found.sizes.append(size)
    found.bytes += size


def _collect(found: ListItems, take: Take, key: bytes, sized: Sized) -> None:
    if found.bytes <= PART_BYTES_MAX:
        _append(found, key, sized)
    take(sized[0])


def _loading(view: View, source: ItemSource, entry: CacheEntry | None, take: Take) -> Steps[int]:
    """Read all rows. Items above the cache's limit are only passed on."""
    found = ListItems(view.meta.data_index)
    steps = source.load(view, lambda key, sized: _collect(found, take, key, sized))
    step = steps.__next__
    try:
        while True:
            step()
            found.rows += 1
            if entry is not None and not found.rows % _ROWS_PER_ALLOWANCE:
                view.cache.allow_changes(entry, found.rows)
            yield
    except StopIteration as end:
        found.index = source.own_index(view, end.value)
    finally:
        steps.close()
    if entry is not None:
        view.cache.keep_items(entry, found)
    return found.index


def _refreshing(
    view: View, source: ItemSource, entry: CacheEntry, found: ListItems, changed: list[bytes],
    take: Take, take_all: TakeAll | None,
) -> Steps[int]:  # fmt: skip
    if changed:
        found = yield from _merging(view, source, found, changed)
        view.cache.keep_items(entry, found)
    items = found.items
    if take_all is None:
        for item in items:
            take(item)
            yield
    elif items:
        count = max(1, _SLICE_BYTES * len(items) // found.bytes)
        for at in range(0, len(items), count):
            take_all(items[at : at + count])
            yield
    return found.index


def _merging(
    view: View, source: ItemSource, old: ListItems, changed: list[bytes]
) -> Steps[ListItems]:
    """Return a copy of ``old`` in which the items of the sorted raw keys ``changed`` are up to date."""
    new = ListItems(view.meta.data_index)
    new.bytes, new.rows = old.bytes, old.rows
    highest, copied = old.index, 0
    last: bytes | None = None
    for raw in changed:
        key, sized, index = yield from source.reread(view, raw)
        highest = max(highest, index)
        if key != last:  # several rows can belong to one item
            last, at = key, bisect_left(old.keys, key, copied)
            _copy(old, copied, at, new)
            copied = at
            if at < len(old.keys) and old.keys[at] == key:
                new.bytes -= old.sizes[at]
                copied += 1
            if sized is not None:
                _append(new, key, sized)
    _copy(old, copied, len(old.keys), new)
    new.index = source.own_index(view, highest)
    return new


def _copy(old: ListItems, start: int, stop: int, new: ListItems) -> None:
    new.keys += old.keys[start:stop]
    new.items += old.items[start:stop]
    new.sizes += old.sizes[start:stop]
