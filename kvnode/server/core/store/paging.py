"""Pagination of key listings, read one row per step from a point-in-time view.

Names are returned in ascending or descending byte order. As with Consul's ``?keys``, a separator
truncates each name after its first occurrence beyond the prefix. Each truncated name is returned once,
and the keys under it are skipped. The cost of a page depends only on its size. For that reason a page
reports the index of the whole KV table: the index of the prefix would require reading every row.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from typing import Final, NamedTuple, Protocol

from kvnode.server.core.store.encoding.records import KV, key_range, successor
from kvnode.server.core.store.engine import Rows

SKIP_AFTER_ROWS: Final = 16
"""Rows under a truncated name that are read before seeking past the rest. A seek costs about ten rows."""

NameConsumer = Callable[[bytes, bytes], bool]
"""Receives the raw key of a possibly truncated name, and the record of the first key under it. Returns
False if the name does not fit, which ends the page before it.
"""


class KeyTable(Protocol):
    """The rows of ``KV``, such as those of an engine's snapshot."""

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Rows:
        """Yield the rows in ``[start, stop)``."""
        ...


class PageRequest(NamedTuple):
    """Selects a page of a listing. Every field is optional."""

    limit: int | None = None
    """The maximum number of names, at least 1."""
    after: bytes | None = None
    """Start after this name in the requested order. The name need not exist."""
    reverse: bool = False
    """List in descending order."""
    start: bytes | None = None
    """The inclusive lower bound, in either order."""
    end: bytes | None = None
    """The exclusive upper bound, in either order."""


class PageWalk:
    """An incremental scan of one page.

    Attributes:
        next_after: The ``PageRequest.after`` value for the next page. None during the scan, and if this page
            is the last one.
    """

    def __init__(
        self, snapshot: KeyTable, prefix: bytes, separator: bytes, page: PageRequest
    ) -> None:
        """Position the scan at the start of the page. An empty ``separator`` disables truncation."""
        self._snapshot = snapshot
        self._cut_from = len(prefix) + 1
        self._separator = separator
        self._page = page
        self._start, self._stop = _bounds(prefix, separator, page)
        self._last: bytes | None = None
        """The last name that was added to the page."""
        self._count = 0
        self.next_after: bytes | None = None

    def steps(self, take: NameConsumer) -> Iterator[None]:
        """Read the page one row per step, and call ``take`` once for each name."""
        while self._start < self._stop and (yield from self._scan_until_seek(take)):
            pass

    def _scan_until_seek(self, take: NameConsumer) -> Generator[None, None, bool]:
        """Scan until the page ends and return False, or until a seek is needed and return True."""
        subtree: bytes | None = None
        seen = 0
        reverse = self._page.reverse
        with closing(self._snapshot.scan(self._start, self._stop, reverse=reverse)) as rows:
            for raw, record in rows:
                if subtree is not None and raw.startswith(subtree):
                    seen += 1
                    if seen > SKIP_AFTER_ROWS:
                        self._seek_past(subtree)
                        return True
                elif record:  # a view of the past yields an empty record where it may pause
                    subtree, seen = subtree_of(raw, self._separator, self._cut_from), 0
                    if not self._take(take, subtree or raw, record):
                        return False
                yield
        return False

    def _take(self, take: NameConsumer, name: bytes, record: bytes) -> bool:
        if self._count == self._page.limit or not take(name, record):
            self.next_after = self._last
            return False
        self._count += 1
        self._last = name[1:]
        return True

    def _seek_past(self, subtree: bytes) -> None:
        if self._page.reverse:
            self._stop = subtree
            return
        start = successor(subtree)
        assert start is not None, "no table byte is 0xff"
        self._start = start


def subtree_of(raw: bytes, separator: bytes, cut_from: int) -> bytes | None:
    """Truncate a raw key after its first separator from ``cut_from`` on. Return None if it has none."""
    at = raw.find(separator, cut_from) if separator else -1
    return raw[: at + len(separator)] if at >= 0 else None


def _bounds(prefix: bytes, separator: bytes, page: PageRequest) -> tuple[bytes, bytes]:
    """Return the range ``[start, stop)`` of raw keys to scan for a page."""
    start, stop = key_range(KV, prefix)
    if page.start is not None:
        start = max(start, KV + page.start)
    if page.end is not None:
        stop = min(stop, KV + page.end)
    after = page.after
    if after is None:
        return start, stop
    if page.reverse:
        return start, min(stop, KV + after)
    first: bytes | None = KV + after + b"\0"
    if separator and after.startswith(prefix) and separator in after[len(prefix) :]:
        first = successor(KV + after)  # also skip the keys under the truncated name
    assert first is not None, "no table byte is 0xff"
    return max(start, first), stop
