"""List queries for key names and for full entries."""

from collections.abc import Callable
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import Reason
from kvnode.server.api.http.kv_serializers import entry_json, timed_entry_json
from kvnode.server.api.http.listing.json_stream import ARRAY, PRETTY_ARRAY, Body
from kvnode.server.api.http.messages import json_string
from kvnode.server.core.acl.filtered_store import reads_any_below
from kvnode.server.core.acl.viewers import key_viewer
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.encoding.records import decode_key, named, ttl_of
from kvnode.server.core.store.lists.reading import list_version, read_list
from kvnode.server.core.store.lists.sources import PrefixKeys
from kvnode.server.core.store.paging import PageRequest
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

Encoder = Callable[[bytes, bytes], bytes]
"""Encodes a row, given as its raw key and record, as an item of the list."""

_WHOLE = PageRequest()
UNREADABLE: Final = "unreadable"
"""The value of ``ListResult.summary`` if the token may read no key under the prefix."""


class KeyListQuery(NamedTuple):
    """A query for the keys under a prefix."""

    prefix: bytes
    entries: bool
    """Whether to list full entries instead of only names."""
    separator: bytes
    """If not empty, each name is truncated after the first separator that follows the prefix."""
    pretty: bool
    ttl: bool = False
    """Whether entries include their TTL."""
    page: PageRequest | None = None
    """The page to return, or None for the whole list."""
    counted: bool = False
    """Whether to return only the number of names on the page."""
    changed_since: int = 0
    """On a page, the entries up to this index are abbreviated to their keys and indexes."""

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the version of the list. A page reports the index of the table, so any write changes it."""
        if self.page is not None:
            return store.data_version
        return list_version(store, key_viewer(store, self.prefix), self._keys())

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an empty body and the steps that fill it."""
        layout = PRETTY_ARRAY if self.pretty else ARRAY
        body = Body(
            bytes_max,
            layout,
            "ask for a longer prefix, or for pages with ?limit",
            Reason.LIST_TOO_LARGE,
        )
        # A list may start after an ACL change, so this must use the rules of its own view.
        if not reads_any_below(view, self.prefix):
            body.summary = UNREADABLE
        if self.page is not None:
            return body, self._walk_page(view, body, self.page)
        viewer = key_viewer(view, self.prefix)
        take_all = None if self.pretty else body.add_all  # indenting is too slow for slices
        return body, _indexed(view, read_list(view, viewer, self._keys(), body.add, take_all))

    def _keys(self) -> PrefixKeys:
        separator = b"" if self.entries else self.separator
        return named(PrefixKeys, (self.prefix, self.encoder(), separator))

    def encoder(self) -> Encoder:
        """Return the function that encodes an item."""
        if not self.entries:
            return _name
        return _timed_entry if self.ttl else _entry

    def _abbreviated(self, raw: bytes, record: bytes) -> bytes:
        index = decode_key(raw, record, with_value=False).modify_index
        is_old = index <= self.changed_since
        # JSON cannot tell apart the names that are not valid UTF-8.
        if is_old and (raw.isascii() or "\ufffd" not in raw[1:].decode(errors="replace")):
            return b'{"Key":%b,"ModifyIndex":%d}' % (json_string(raw[1:]), index)
        return self.encoder()(raw, record)

    def _walk_page(self, view: View, body: Body, page: PageRequest) -> Steps[int]:
        separator = b"" if self.entries else self.separator
        index, count = view.meta.kv_index, view.meta.count
        is_known = count >= 0  # negative if ACLs hide some keys
        if self.counted and is_known and page == _WHOLE and not self.prefix and not separator:
            # the store maintains this count
            body.layout = body.layout._replace(empty=b"%d" % count)
            return index
        walk = view.page(self.prefix, separator, page)
        encode = self._abbreviated if self.changed_since and self.entries else self.encoder()
        filler = PageFiller(body, None if self.counted else encode)
        yield from walk.steps(filler.add)
        if self.counted:
            body.layout = body.layout._replace(empty=b"%d" % filler.count)
        body.next_after = walk.next_after
        return index


class PageFiller:
    """Counts the rows of a page, and adds them to its body unless ``encode`` is None."""

    def __init__(self, body: Body, encode: Encoder | None, *, is_page: bool = True) -> None:
        """Unless ``is_page``, an item that does not fit is an error."""
        self._is_page = is_page
        self._body = body
        self._encode = encode
        self.count = 0

    def add(self, raw: bytes, record: bytes) -> bool:
        """Add an item to the page. If it does not fit, return False; it then starts the next page."""
        self.count += 1
        encode = self._encode
        if encode is not None:
            item = encode(raw, record)
            # A page needs one key for its cursor, even if other items precede that key.
            if self._is_page and self.count > 1 and not self._body.fits(item):
                return False
            self._body.add(item)
        return True


class PrefixIndexQuery(NamedTuple):
    """A query for only the index of a prefix."""

    prefix: bytes

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the version of the keys under the prefix."""
        return list_version(store, key_viewer(store, self.prefix), PrefixKeys(self.prefix, None))

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an unused body and the steps that find the index."""
        body, viewer = Body(bytes_max, ARRAY, ""), key_viewer(view, self.prefix)
        return body, _indexed(
            view, read_list(view, viewer, PrefixKeys(self.prefix, None), body.add)
        )


def _indexed(view: View, steps: Steps[int]) -> Steps[int]:
    return view.list_index((yield from steps))


def _name(raw: bytes, _record: bytes) -> bytes:
    return json_string(raw[1:])


def _entry(raw: bytes, record: bytes) -> bytes:
    return entry_json(decode_key(raw, record))


def _timed_entry(raw: bytes, record: bytes) -> bytes:
    return timed_entry_json(decode_key(raw, record), ttl_of(record))
