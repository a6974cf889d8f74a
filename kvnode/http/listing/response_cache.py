"""Caches responses for the newest state of the store, so that equal requests are built only once.

One change can wake thousands of watchers that all request the same bytes. Every entry belongs to one
version of the rows that it was built from, so it can never be stale. The cache has a size limit,
regardless of the number of clients (RC-67).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from typing import Any

from kvnode.store.readable import DataVersion

BYTES_MAX = 4 * 1024 * 1024
"""The size limit of one cache. A larger response is built again for each request."""
_OVERHEAD_BYTES = 256
"""The bytes counted per entry in addition to its body and its cache key."""


class ResponseCache:
    """The cached responses that depend on the same set of rows, for the newest version of those rows."""

    def __init__(self) -> None:
        self._bytes = 0
        self._index = -1
        self._responses: OrderedDict[Hashable, tuple[Any, int]] = OrderedDict()
        """The responses with their sizes, oldest first."""

    def find(self, data_version: DataVersion, key: Hashable) -> Any:
        """Return the cached response for ``key`` at this version and viewer, or None."""
        if data_version.index != self._index:
            return None
        found = self._responses.get((data_version.viewer, key))
        return None if found is None else found[0]

    def keep(self, data_version: DataVersion, key: Hashable, response: Any, size: int) -> None:
        """Cache a response, unless a newer version has been seen. The oldest ones are evicted."""
        index, viewer, _ = data_version
        if index > self._index:
            self._responses.clear()
            self._bytes = 0
            self._index = index
        # A name or a filter may be longer than the body.
        size += _OVERHEAD_BYTES + len(repr(key))
        if index != self._index or size > BYTES_MAX or (viewer, key) in self._responses:
            return
        self._responses[viewer, key] = response, size
        self._bytes += size
        while self._bytes > BYTES_MAX:
            _, (_, freed) = self._responses.popitem(last=False)
            self._bytes -= freed
