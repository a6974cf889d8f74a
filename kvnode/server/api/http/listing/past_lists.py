"""List queries for the keys under a prefix as they were at an index or a time."""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import Reason, ValuePurged
from kvnode.server.api.http.listing.json_stream import ARRAY, PRETTY_ARRAY, Body
from kvnode.server.api.http.listing.key_lists import UNREADABLE, KeyListQuery, PageFiller
from kvnode.server.api.http.messages import json_string
from kvnode.server.core.acl.filtered_store import authorizer_of, reads_any_below, unfiltered
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.encoding.gaps import Gap
from kvnode.server.core.store.encoding.records import successor
from kvnode.server.core.store.engine import Rows
from kvnode.server.core.store.paging import PageRequest, PageWalk
from kvnode.server.core.store.past import Instant, Past
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View
from kvnode.server.core.store.write_log import WriteLog

_TRIMMED: Final = b"\0trimmed"
_PURGED: Final = b"\0purged"
"""These stand for the record of a key whose value is missing. A real record is longer."""
_NAMES_SHOWN_MAX: Final = 5


class Moment(NamedTuple):
    """A point in the past as a client names it."""

    index: int | None = None  # type: ignore[assignment]  # a field, not tuple.index
    time_us: int = 0
    """A Unix time, which applies if ``index`` is None."""

    def resolve(self, past: Past) -> Instant:
        """Return the instant. Raises ``Compacted`` if the history does not reach it."""
        return (
            WriteLog(past).at_time(self.time_us)
            if self.index is None
            else past.at_index(self.index)
        )


def key_filter(view: View) -> Callable[[bytes], bool]:
    """Return a function that tells whether the token behind a view may read a key."""
    rules = authorizer_of(view)
    return (lambda _key: True) if rules is None else partial(rules.allows, "key", Access.READ)


def is_relevant_gap(view: View, prefix: bytes, gap: Gap) -> bool:
    """Whether a gap may cover a key under a prefix that the token behind a view may read."""
    return gap.overlaps(prefix) and reads_any_below(view, max(gap.prefix, prefix, key=len))


class PastListQuery(NamedTuple):
    """A query for the keys that were under a prefix. The steps return the index of that state."""

    listed: KeyListQuery
    moment: Moment
    is_partial: bool
    """Whether to list what is missing, instead of failing."""

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the version of the whole store, because a purge or a trim can change the result."""
        return store.data_version

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an empty body and the steps that fill it."""
        layout = PRETTY_ARRAY if self.listed.pretty else ARRAY
        body = Body(
            bytes_max,
            layout,
            "ask for a longer prefix, or for pages with ?limit",
            Reason.LIST_TOO_LARGE,
        )
        body.stride = 1
        if not reads_any_below(view, self.listed.prefix):
            body.summary = UNREADABLE
        return body, self._steps(view, body)

    def _steps(self, view: View, body: Body) -> Steps[int]:
        query, past = self.listed, unfiltered(view).past()
        instant = self.moment.resolve(past)
        page = query.page or PageRequest()
        gaps = _gaps_within(view, past.gaps_after(instant), query.prefix, page)
        if gaps and not self.is_partial:
            raise past.incomplete(instant, gaps[:_NAMES_SHOWN_MAX])
        for prefix in gaps:  # on every page, because a trim can open a gap between two pages
            body.add(b'{"Prefix":%b,"Missing":"trimmed"}' % json_string(prefix))
        keys = _PastKeys(past, instant, key_filter(view), self)
        walk = PageWalk(keys, query.prefix, b"" if query.entries else query.separator, page)
        encode = partial(_encode, query.encoder())
        filler = PageFiller(body, None if query.counted else encode, is_page=query.page is not None)
        yield from walk.steps(filler.add)
        if query.counted:
            body.layout = body.layout._replace(empty=b"%d" % filler.count)
        body.next_after = walk.next_after
        return instant.first


def _gaps_within(view: View, gaps: list[Gap], prefix: bytes, page: PageRequest) -> list[bytes]:
    """Return the gaps that may hide a readable key of a page, each without the part that is not readable."""
    starts, ends = [page.start], [page.end]
    (ends if page.reverse else starts).append(page.after)
    found = set()
    for gap in gaps:
        below = max(gap.prefix, prefix, key=len)
        stop = successor(below)
        is_outside = any(end is not None and end <= below for end in ends) or any(
            start and stop and start >= stop for start in starts
        )
        if not is_outside and is_relevant_gap(view, prefix, gap):
            found.add(below if key_filter(view)(below) else prefix)
    return sorted(found)


def _encode(encode: Callable[[bytes, bytes], bytes], raw: bytes, record: bytes) -> bytes:
    if record in (_TRIMMED, _PURGED):
        return b'{"Key":%b,"Missing":"%b"}' % (json_string(raw[1:]), record[1:])
    return encode(raw, record)


class _PastKeys:
    """The table of the keys as it was at an instant, in the shape that ``PageWalk`` scans."""

    def __init__(
        self,
        past: Past,
        instant: Instant,
        is_visible: Callable[[bytes], bool],
        query: PastListQuery,
    ) -> None:
        self._past = past
        self._instant = instant
        self._is_visible = is_visible
        self._query = query

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Rows:
        """Yield the rows, and an empty record for every step that finds none."""
        for raw in self._past.candidates(start, stop, reverse=reverse):
            is_listed = raw is not None and self._is_visible(raw[1:])
            yield (raw, self._record(raw[1:])) if raw is not None and is_listed else (b"", b"")

    def _record(self, key: bytes) -> bytes:
        past, instant, query = self._past, self._instant, self._query
        found = past.traced(key, instant)
        if found is None:
            if not query.is_partial:
                raise past.incomplete(instant, [key])
            return _TRIMMED
        if found.is_purged and query.listed.entries and not query.listed.counted:
            if not query.is_partial:
                raise ValuePurged(instant.first, past.floor, past.meta.data_index, key)
            return _PURGED
        return found.record
