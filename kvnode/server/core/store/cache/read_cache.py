"""The entries of the read cache, and their memory limit.

One change can wake thousands of watchers that all request the same bytes. Every response belongs to one
version of the rows that it was built from, so it can never be stale. The limit does not depend on the
number of clients (RC-67). The least recently used entry is evicted first.
"""

from collections import OrderedDict
from collections.abc import Hashable
from typing import Any, Final, NamedTuple, final

from kvnode.common.repeat_cache import RepeatCache
from kvnode.server.core.store.cache.watches import RowWatch, RowWatches
from kvnode.server.core.store.encoding.records import KV
from kvnode.server.core.store.engine import RowSource

BYTES_MAX: Final = 48 * 1024 * 1024
"""The size limit of the whole cache, except for single keys."""
PART_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit of the items of one entry, and of its responses. A larger list is read again for each
request.
"""
KEYS_BYTES_MAX: Final = 4608 * 1024
"""The size limit of the single keys."""
_KV: Final = KV[0]
_ENTRY_BYTES: Final = 1500
_RESPONSE_BYTES: Final = 256
_CHANGE_BYTES: Final = 200
"""The memory of an entry, a response and a recorded change, in addition to their contents."""
_CHANGES_MIN: Final = 16
_CHANGES_MAX: Final = 4096
"""The range of the number of changes that a list survives between two reads."""


class DataVersion(NamedTuple):
    """Identifies a version of the data as one viewer sees it. Cached responses are valid while it is
    equal.
    """

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    """The last applied index, or the index of the last change to ``rows``."""
    viewer: str = ""
    """See ``ReadableStore.viewer``."""
    rows: str | CacheEntry = ""
    """The list or the group of tables that ``index`` refers to, or empty for all tables."""


@final
class EncodedKey:
    """The JSON of a key, and the index of its read. Both are the same for every token that may read it."""

    __slots__ = ("body", "index")

    def __init__(self, index: int, body: bytes) -> None:
        self.index: Final = index
        self.body: Final = body


def _key_size(key: bytes, encoded: EncodedKey) -> int:
    return 200 + len(key) + len(encoded.body)


class ListItems:
    """The items of a list at one index, in the order of their keys. They do not change once they are
    cached.
    """

    def __init__(self, at: int) -> None:
        self.at = at
        """The data index of the view that they were read from."""
        self.keys: list[bytes] = []
        self.items: list[Any] = []
        self.sizes: list[int] = []
        self.bytes = 0
        self.rows = 0
        """The number of rows that the first read examined."""
        self.index = 0
        """The index that the list's own rows give it, or 0 if it reports the index of a table."""


class CacheEntry:
    """The responses for the newest version of a set of rows, and the items if those rows are a list."""

    def __init__(self, key: Hashable, watch: RowWatch | None) -> None:
        self.key = key
        self.watch = watch
        self.items: ListItems | None = None
        self.is_cached = True
        self.index = -1
        """The version of ``responses``."""
        self.responses: dict[Hashable, tuple[Any, int]] = {}
        """The responses with their sizes, oldest first."""
        self.response_bytes = 0
        self.fixed_bytes = _ENTRY_BYTES + 2 * len(repr(key))
        self.bytes = 0
        """The size that is included in ``ReadCache.bytes``."""


class ReadCache:
    """The cached responses and lists of one store.

    Attributes:
        bytes: The estimated memory of all entries.
        keys: The current state of single keys. A reader must authorize the key first.
    """

    def __init__(self) -> None:
        self.bytes = 0
        self.keys: Final = RepeatCache(KEYS_BYTES_MAX, _key_size)
        self._entries: OrderedDict[Hashable, CacheEntry] = OrderedDict()
        self._watches = RowWatches()

    # --- responses -------------------------------------------------------------------------

    def find(self, data_version: DataVersion, key: Hashable) -> Any:
        """Return the cached response for ``key`` at this version and viewer, or None."""
        index, viewer, rows = data_version
        entry = self._use(rows) if isinstance(rows, str) else rows
        if entry is None or entry.index != index:
            return None
        found = entry.responses.get((viewer, key))
        return None if found is None else found[0]

    def keep(self, data_version: DataVersion, key: Hashable, response: Any, size: int) -> None:
        """Cache a response, unless a newer version has been seen."""
        index, viewer, rows = data_version
        entry = (self._use(rows) or self._add(rows, None)) if isinstance(rows, str) else rows
        if not entry.is_cached or index < entry.index:
            return
        responses = entry.responses
        if index > entry.index:
            responses.clear()
            entry.index, entry.response_bytes = index, 0
        # A name or a filter may be longer than the body.
        size += _RESPONSE_BYTES + len(repr(key))
        if size <= PART_BYTES_MAX and (viewer, key) not in responses:
            responses[viewer, key] = response, size
            entry.response_bytes += size
        if entry.response_bytes > PART_BYTES_MAX:
            for oldest in list(responses):
                if 4 * entry.response_bytes > 3 * PART_BYTES_MAX and oldest != (viewer, key):
                    entry.response_bytes -= responses.pop(oldest)[1]
        self._measure(entry)

    # --- lists -----------------------------------------------------------------------------

    def list_entry(self, key: Hashable, prefix: bytes, index: int) -> CacheEntry:
        """Return the entry of a list. A new one watches the rows under ``prefix`` from the current
        ``index``.
        """
        return self._use(key) or self._add(key, RowWatch(key, prefix, index, _CHANGES_MIN))

    def allow_changes(self, entry: CacheEntry, rows: int) -> None:
        """Let a list survive as many changes as are cheaper to reread than its ``rows`` rows."""
        assert entry.watch is not None, "only lists have rows"
        entry.watch.changes_max = max(
            entry.watch.changes_max, min(_CHANGES_MIN + rows // 2, _CHANGES_MAX)
        )
        if entry.is_cached:
            self._measure(entry)

    def keep_items(self, entry: CacheEntry, items: ListItems) -> None:
        """Cache the items of a list, unless it has newer ones or has been evicted."""
        watch = entry.watch
        if watch is None or not entry.is_cached or (entry.items and entry.items.at > items.at):
            return
        if items.bytes > PART_BYTES_MAX:
            self._evict(entry)
            return
        entry.items = items
        watch.changed = {raw: index for raw, index in watch.changed.items() if index > items.at}
        if not watch.changed:
            watch.changes = 0
        self.allow_changes(entry, max(items.rows, len(items.keys)))

    # --- changes ---------------------------------------------------------------------------

    def note(self, written: dict[bytes, bytes | None], index: int, state: RowSource) -> None:
        """Record a committed batch (see ``RowWatches.note``)."""
        if self.keys.size:
            for raw in written:
                if raw[0] == _KV:
                    self.keys.discard(raw[1:])
        for watch in self._watches.note(written, index, state):
            self._evict(self._entries[watch.owner])

    def clear(self) -> None:
        """Evict all entries."""
        self.keys.clear()
        for entry in list(self._entries.values()):
            self._evict(entry)

    # --- memory ----------------------------------------------------------------------------

    def _use(self, key: Hashable) -> CacheEntry | None:
        entry = self._entries.get(key)
        if entry is not None:
            self._entries.move_to_end(key)
        return entry

    def _add(self, key: Hashable, watch: RowWatch | None) -> CacheEntry:
        entry = self._entries[key] = CacheEntry(key, watch)
        if watch is not None:
            self._watches.add(watch)
        self._measure(entry)
        return entry

    def _measure(self, entry: CacheEntry) -> None:
        """Update the size of an entry, and evict entries until the cache is within its limit."""
        size = entry.fixed_bytes + entry.response_bytes
        if entry.watch is not None:
            size += entry.watch.changes_max * _CHANGE_BYTES
        if entry.items is not None:
            size += entry.items.bytes
        self.bytes += size - entry.bytes
        entry.bytes = size
        while self.bytes > BYTES_MAX:
            self._evict(next(iter(self._entries.values())))

    def _evict(self, entry: CacheEntry) -> None:
        del self._entries[entry.key]
        if entry.watch is not None:
            self._watches.remove(entry.watch)
            entry.watch.changed = {}
        self.bytes -= entry.bytes
        entry.is_cached, entry.items, entry.responses = False, None, {}
