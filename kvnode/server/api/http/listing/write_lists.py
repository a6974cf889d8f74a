"""List queries for the recent writes under a prefix, and for the changes of one write."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import TimeUnknown
from kvnode.server.api.http.kv_serializers import cause_json, stamp_json, timed_entry_json
from kvnode.server.api.http.listing.json_stream import Body, Layout
from kvnode.server.api.http.listing.past_lists import Moment, is_relevant_gap, key_filter
from kvnode.server.api.http.listing.write_folding import WriteFolder
from kvnode.server.api.http.listing.write_summary import WriteFilter, WriteSummary
from kvnode.server.api.http.messages import json_string
from kvnode.server.core.acl.filtered_store import authorizer_of, unaudited_authorizer, unfiltered
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.encoding.history import Revision, Stamp
from kvnode.server.core.store.encoding.records import KV, Cause, decode_key, ttl_of
from kvnode.server.core.store.encoding.retention import common_prefix
from kvnode.server.core.store.past import Instant, Past
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.retention.share import Share
from kvnode.server.core.store.view import View
from kvnode.server.core.store.write_log import WriteLog

_ROWS_MAX: Final = 250_000
"""A page of writes ends after this many rows of the history, even if none of them matched."""


def _body(head: bytes, name: bytes, bytes_max: int) -> Body:
    """Return the body of an object that has the fields ``head``, and then the array ``name``."""
    opening = b'{%b,"%b":[' % (head, name)
    body = Body(
        bytes_max, Layout(opening, b",", b"]}\n", opening + b"]}\n"), "ask for a smaller limit"
    )
    body.stride = 1
    return body


def _is_filtered(view: View, prefix: bytes) -> bytes:
    rules = authorizer_of(view)
    is_whole = rules is None or rules.unaudited().allows_below(prefix, Access.READ)
    return b"false" if is_whole else b"true"


def _point(found: tuple[int, Stamp | None] | None) -> bytes:
    if found is None:
        return b"null"
    index, stamp = found
    return b'{"Index":%d%b}' % (index, stamp_json(stamp and Stamp(stamp.time_us, "")))


class Cursor(NamedTuple):
    """The position of a page of writes."""

    before: int
    """The page has the rows below this index."""
    scan_before: int
    """Folding starts below this index. Every page folds the same writes, so no series appears twice."""


class WritesQuery(NamedTuple):
    """A query for the writes that changed keys under a prefix, newest first."""

    prefix: bytes
    since: Moment | None
    until: Moment | None
    selection: WriteFilter
    folds: bool
    cursor: Cursor
    limit: int
    undoable: Share

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the version of the whole store."""
        return store.data_version

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return a body that describes the history's reach, and the steps that add the writes."""
        past = unfiltered(view).past()
        log, since = WriteLog(past), 0
        if self.since is not None:
            with suppress(TimeUnknown):
                since = (
                    log.at_time(self.since.time_us).first
                    if self.since.index is None
                    else self.since.index
                )
        rows, size = self.undoable if past.meta.recording else (0, 0)
        complete_after = log.complete_after(
            self.prefix, partial(is_relevant_gap, view, self.prefix)
        )
        head = (
            b'"Index":%d,"Oldest":%b,"AllSince":%b,"IsComplete":%b,"IsFiltered":%b,'
            b'"Undoable":{"Keys":%d,"Bytes":%d}'
        ) % (
            past.meta.data_index,
            _point(log.oldest()),
            _point(log.oldest(complete_after)),
            b"true" if since >= complete_after else b"false",
            _is_filtered(view, self.prefix),
            rows,
            size,
        )
        body = _body(head, b"Writes", bytes_max)
        return body, self._steps(view, past, since, body)

    def _steps(self, view: View, past: Past, since: int, body: Body) -> Steps[int]:
        before = min(self.cursor.scan_before, past.meta.data_index + 1)
        if self.until is not None:
            until = self.until.resolve(past).last if self.until.index is None else self.until.index
            before = min(before, until + 1)
        if self.limit:
            fill = self._fill_folded if self.folds else self._fill
            body.next_after = yield from fill(view, since, before, body)
        return past.meta.kv_index

    def _fill(self, view: View, since: int, before: int, body: Body) -> Steps[bytes | None]:
        """Add a row for each write, and return the cursor of the next page."""
        before = min(before, self.cursor.before)
        return self._scan(view, since, before, lambda write: body.add(write.encode()), self.limit)

    def _fill_folded(self, view: View, since: int, before: int, body: Body) -> Steps[bytes | None]:
        """Add the folded rows, and return the cursor of the next page."""
        folder = WriteFolder(self.cursor.before, self.limit + 1)
        next_after = yield from self._scan(view, since, before, folder.add, _ROWS_MAX)
        rows = yield from folder.finish()
        for row in rows[: self.limit]:
            body.add(row.write.encode(row.folded_field))
            yield
        if len(rows) > self.limit:
            return b"%d-%d" % (rows[self.limit - 1].newest_index, before)
        return next_after

    def _scan(
        self, view: View, since: int, before: int, add: Callable[[WriteSummary], None], limit: int
    ) -> Steps[bytes | None]:
        """Pass up to ``limit`` selected writes to ``add``. Return a cursor if older ones may exist."""
        past = unfiltered(view).past()
        log = WriteLog(past)
        is_visible = key_filter(view)
        current = before
        write = None
        skipped = 0
        # The last item ends the oldest write.
        for count, (index, key) in enumerate(chain(log.changes_before(before), [(-1, b"")])):
            if index != current:
                if write is not None and write.names and self.selection.matches(write):
                    add(write)
                    limit -= 1
                write = None
                if index <= since:
                    break
                if not limit or count >= _ROWS_MAX:
                    return b"%d" % current
                current = index
            is_selected = index != skipped and key.startswith(self.prefix) and is_visible(key)
            if is_selected and (write or log.has(index)):
                if write is None and self.selection.rules_out(past, key, index):
                    skipped = index
                else:
                    write = write or WriteSummary(index)
                    write.add(past, key)
                yield
            elif not count % 16:
                yield
        return None


class ChangesQuery(NamedTuple):
    """A query for the changes that one write made under a prefix, in the order of their keys."""

    prefix: bytes
    write: int
    after: bytes | None
    limit: int
    caller: str
    """The caller's accessor ID as the history records it. Empty without ACLs."""

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the version of the whole store."""
        return store.data_version

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an empty body and the steps that fill it."""
        head = b'"Index":%d,"IsFiltered":%b' % (self.write, _is_filtered(view, self.prefix))
        body = _body(head, b"Changes", bytes_max)
        return body, self._steps(view, body)

    def _steps(self, view: View, body: Body) -> Steps[int]:
        past, is_visible = unfiltered(view).past(), key_filter(view)
        log, last, left = WriteLog(past), self.after, self.limit
        if not log.has(self.write):
            past.at_index(self.write)
            raise past.incomplete(Instant(self.write, self.write), [])
        is_whole = yield from self._is_whole(view, past)
        closing = b'],"IsWhole":%b}\n' % (b"true" if is_whole else b"false")
        body.layout = body.layout._replace(closing=closing, empty=body.layout.opening + closing)
        for key in log.keys_of(self.write, self.prefix, self.after):
            if is_visible(key) and (item := _change_json(past, key, self.write)):
                if not left or not body.fits(item):
                    body.next_after = last
                    break
                body.add(item)
                last, left = key, left - 1
            yield
        return past.meta.kv_index

    def _is_whole(self, view: View, past: Past) -> Steps[bool]:
        """Whether the caller made this write, and the list shows all of its changes.

        For another client's write, a true result would reveal that it changed no hidden key. The
        same holds for the end of a session, whose keys the caller did not choose.
        """
        log = WriteLog(past)
        first_key = next(log.keys_of(self.write, b""), None)
        if first_key is None:
            return False
        change = past.change(first_key, self.write)
        assert change is not None, "its row was just read"
        stamp = past.stamp(first_key, self.write, change)
        if stamp is None or stamp.author != self.caller or change.cause == Cause.SESSION_END:
            return False
        _, last_key = next(log.changes_before(self.write + 1))
        shared = common_prefix(first_key, last_key)
        if not shared.startswith(self.prefix):
            return False
        rules = unaudited_authorizer(view)
        if rules is not None and not rules.allows_below(shared, Access.READ):
            for key in log.keys_of(self.write, shared):
                if not rules.allows("key", Access.READ, key):
                    return False
                yield
        return True


def _change_json(past: Past, key: bytes, index: int) -> bytes:
    """Encode a change, or return nothing if one write created and deleted the key."""
    old = past.change(key, index)
    assert old is not None, "its row was just read"
    is_deleted = past.is_deletion(key, index, old.cause)
    if is_deleted and not old.record:
        return b""
    new = (
        old._replace(record=b"", is_purged=False)
        if is_deleted
        else past.state(key, Instant(index, index))
    )
    current = past.engine.get(KV + key) or b""
    is_latest = new is not None and new.record == current and not past.has_indexed_after(key, index)
    now = (
        b"" if is_latest else b',"Current":%b' % _state_json(key, Revision(0, current, False, b""))
    )
    return b'{"Key":%b,"By":%b%b,"Old":%b,"New":%b%b}' % (
        json_string(key),
        cause_json(old.cause),
        stamp_json(past.stamp(key, index, old)),
        _state_json(key, old),
        _state_json(key, new),
        now,
    )


def _state_json(key: bytes, state: Revision | None) -> bytes:
    if state is None or state.is_purged:
        return b'{"Key":%b,"Missing":"%b"}' % (json_string(key), b"purged" if state else b"trimmed")
    if not state.record:
        return b"null"
    return timed_entry_json(decode_key(KV + key, state.record), ttl_of(state.record))
