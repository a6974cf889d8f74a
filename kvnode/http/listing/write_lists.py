"""List queries for the recent writes under a prefix, and for the changes of one write."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from kvnode.acl.filtered_store import authorizer_of, unfiltered
from kvnode.acl.rules import Access
from kvnode.errors import TimeUnknown
from kvnode.http.kv_serializers import cause_json, stamp_json, timed_entry_json
from kvnode.http.listing.json_stream import Body, Layout
from kvnode.http.listing.past_lists import Moment, is_relevant_gap, key_filter
from kvnode.http.messages import json_string
from kvnode.scheduling.steps import Steps
from kvnode.store.cache.read_cache import DataVersion
from kvnode.store.encoding.history import Revision, Stamp
from kvnode.store.encoding.records import KV, decode_key, ttl_of
from kvnode.store.encoding.retention import common_prefix
from kvnode.store.past import Instant, Past
from kvnode.store.readable import ReadableStore
from kvnode.store.retention.share import Share
from kvnode.store.view import View
from kvnode.store.write_log import WriteLog

_NAMES_MAX: Final = 3
"""The number of keys that the summary of a write names."""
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


class _Summary:
    """The visible changes of one write, which arrive in descending order of their keys."""

    def __init__(self, past: Past, index: int) -> None:
        self._past = past
        self.index = index
        self._effects = Counter[bytes]()
        self._names: list[bytes] = []
        self._shared = b""
        self._causes: set[int] = set()
        self._stamp: Stamp | None = None

    def add(self, key: bytes) -> None:
        past, index = self._past, self.index
        change = past.change(key, index)
        assert change is not None, "its row was just read"
        is_deleted = past.is_deletion(key, index, change.cause)
        if is_deleted and not change.record:
            return  # the write created and deleted it
        self._effects[
            b"Deleted" if is_deleted else b"Changed" if change.record else b"Created"
        ] += 1
        self._stamp = self._stamp or past.stamp(key, index, change)
        self._shared = common_prefix(self._shared, key) if self._names else key
        self._names = [key, *self._names[: _NAMES_MAX - 1]]
        self._causes.add(change.cause)

    def encode(self) -> bytes:
        """Return the JSON object, or nothing if the write has no visible effect."""
        if not self._names:
            return b""
        effects = self._effects
        counts = [
            b'"%b":%d' % (name, effects[name]) for name in (b"Created", b"Changed", b"Deleted")
        ]
        return b'{"Index":%d%b,"By":[%b],"Keys":%d,%b,"Prefix":%b,"Names":[%b]}' % (
            self.index,
            stamp_json(self._stamp),
            b",".join(map(cause_json, sorted(self._causes))),
            effects.total(),
            b",".join(counts),
            json_string(self._shared),
            b",".join(map(json_string, self._names)),
        )


class WritesQuery(NamedTuple):
    """A query for the writes that changed keys under a prefix, newest first."""

    prefix: bytes
    since: Moment | None
    before: int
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
        complete_after = log.complete_after(partial(is_relevant_gap, view, self.prefix))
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
        log, is_visible, left = WriteLog(past), key_filter(view), self.limit
        current, summary = self.before, None
        for count, (index, key) in enumerate(log.changes_before(self.before) if left else ()):
            if index != current:
                if summary is not None and (item := summary.encode()):
                    body.add(item)
                    left -= 1
                summary = None
                if index <= since:
                    break
                if not left or count >= _ROWS_MAX:
                    body.next_after = b"%d" % current
                    break
                current = index
            if key.startswith(self.prefix) and is_visible(key) and (summary or log.has(index)):
                summary = summary or _Summary(past, index)
                summary.add(key)
                yield
            elif not count % 16:
                yield
        if summary is not None and (item := summary.encode()):
            body.add(item)
        return past.meta.kv_index


class ChangesQuery(NamedTuple):
    """A query for the changes that one write made under a prefix, in the order of their keys."""

    prefix: bytes
    write: int
    after: bytes | None
    limit: int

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
        for key in log.keys_of(self.write, self.prefix, self.after):
            if is_visible(key) and (item := _change_json(past, key, self.write)):
                if not left or not body.fits(item):
                    body.next_after = last
                    break
                body.add(item)
                last, left = key, left - 1
            yield
        return past.meta.kv_index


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
