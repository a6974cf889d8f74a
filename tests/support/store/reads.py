"""Helpers that read a store synchronously. The simulator also uses them on the released version's store."""

from collections.abc import Iterable
from contextlib import closing

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.store.encoding.records import (
    HELD,
    KV,
    TOMBSTONES,
    TREE_TOMBSTONES,
    KVPair,
    decode_key,
    decode_tombstone,
    key_range,
)
from kvnode.server.core.store.paging import PageRequest
from kvnode.server.core.store.store import Store


def _rows(store: Store, table: bytes, prefix: bytes) -> list[tuple[bytes, bytes]]:
    with closing(store.engine.scan(*key_range(table, prefix))) as rows:
        return list(rows)


def list_pairs(store: Store, prefix: bytes = b"") -> list[KVPair]:
    """The keys under a prefix with their values, in byte order."""
    return [decode_key(raw, record) for raw, record in _rows(store, KV, prefix)]


def list_keys(store: Store, prefix: bytes = b"") -> list[bytes]:
    """The keys under a prefix, in byte order."""
    return [raw[1:] for raw, _ in _rows(store, KV, prefix)]


def prefix_index(store: Store, prefix: bytes) -> int:
    """The index of a read of everything under a prefix."""
    with closing(store.view()) as view:
        return finish(view.walk(prefix, lambda _raw, _record: None))


def list_held(store: Store, session_id: str) -> list[bytes]:
    """The keys that a session holds, in byte order."""
    holder = session_id.encode()
    return [raw[1 + len(holder) :] for raw, _ in _rows(store, HELD, holder)]


def list_tombstones(store: Store) -> list[tuple[bytes, int, bool]]:
    """All tombstones as (key or prefix, index, is a tree), sorted by key."""
    return sorted(
        (raw[1:], decode_tombstone(raw, record), table == TREE_TOMBSTONES)
        for table in (TOMBSTONES, TREE_TOMBSTONES)
        for raw, record in _rows(store, table, b"")
    )


def read_page(
    store: Store,
    prefix: bytes,
    separator: bytes = b"",
    page: PageRequest | None = None,
    room: int = 10**6,
) -> tuple[list[bytes], bytes | None]:
    """Return up to ``room`` names of a page, and the cursor for the next page."""
    view = store.view()
    walk = view.page(prefix, separator, page or PageRequest())
    found: list[bytes] = []

    def take(raw: bytes, _record: bytes) -> bool:
        if len(found) == room:
            return False
        found.append(raw[1:])
        return True

    for _ in walk.steps(take):
        pass
    view.close()
    return found, walk.next_after


def cut_names(keys: Iterable[bytes], prefix: bytes, separator: bytes) -> list[bytes]:
    """The reference implementation of a key listing: truncate each key, remove duplicates and sort."""
    names: dict[bytes, None] = {}
    for key in sorted(key for key in keys if key.startswith(prefix)):
        at = key.find(separator, len(prefix)) if separator else -1
        names[key if at < 0 else key[: at + len(separator)]] = None
    return list(names)
