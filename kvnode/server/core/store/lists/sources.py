"""The kinds of cached lists: the keys under a prefix, the instances of a service, and nodes or checks.

A source is part of a cache key, so all its fields must be hashable, and equal sources must give equal items.
"""

from collections.abc import Callable, Hashable
from typing import Any, Final, NamedTuple, Protocol

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.catalog_reads import Instance
from kvnode.server.core.store.encoding.catalog import fold
from kvnode.server.core.store.encoding.records import (
    BY_NAME,
    KV,
    TOMBSTONES,
    decode_key,
    decode_tombstone,
    key_range,
)
from kvnode.server.core.store.encoding.results import pack
from kvnode.server.core.store.paging import subtree_of
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

Sized = tuple[Any, int]
"""An item and the bytes of memory that it uses."""
Add = Callable[[bytes, Sized], None]
"""Receives an item with its key, which defines the order of the list."""
Reread = tuple[bytes, Sized | None, int]
"""The key of the item that contains a row, that item or None if there is none, and the index of the row."""

_NO_INDEX: Final = 0


class ItemSource(Protocol):
    """Reads the items of a list."""

    def watched(self) -> bytes:
        """Return the raw key prefix of the rows that the list depends on (see ``cache.watches``)."""
        ...

    def table_index(self, store: ReadableStore) -> int:
        """Return an index that advances whenever any list of this kind changes."""
        ...

    def load(self, view: View, add: Add) -> Steps[int]:
        """Read all items in order, and return the highest index of their rows."""
        ...

    def reread(self, view: View, raw: bytes) -> Steps[Reread]:
        """Read the item that contains a changed row, in at least one step."""
        ...

    def own_index(self, view: View, highest: int) -> int:
        """Return ``ListItems.index``, given the highest index of the rows."""
        ...

    def __hash__(self) -> int: ...


class PrefixKeys(NamedTuple):
    """The keys under a prefix."""

    prefix: bytes
    encode: Callable[[bytes, bytes], bytes] | None
    """Encodes a raw key and its record. With None, the list has only an index."""
    separator: bytes = b""
    """If not empty, each name is truncated after the first separator that follows the prefix, and listed
    once.
    """

    def watched(self) -> bytes:
        """See ``ItemSource``."""
        return KV + self.prefix

    def table_index(self, store: ReadableStore) -> int:
        """See ``ItemSource``."""
        return store.kv_index()

    def load(self, view: View, add: Add) -> Steps[int]:
        """See ``ItemSource``."""
        return view.walk_own(self.prefix, _KeyLoader(self, add).visit)

    def reread(self, view: View, raw: bytes) -> Steps[Reread]:
        """See ``ItemSource``."""
        yield
        record, index = view.get(raw), _NO_INDEX
        if record is not None:
            index = decode_key(raw, record).modify_index
        elif (tombstone := view.get(TOMBSTONES + raw[1:])) is not None:
            index = decode_tombstone(TOMBSTONES + raw[1:], tombstone)
        subtree = subtree_of(raw, self.separator, len(self.prefix) + 1)
        name = subtree or raw
        if record is None and subtree is not None:
            record = view.first_record(*key_range(KV, name[1:]))
        if record is None or self.encode is None:
            return name, None, index
        item = self.encode(name, record)
        return name, (item, len(item)), index

    def own_index(self, view: View, highest: int) -> int:
        """See ``ItemSource``."""
        return highest if self.prefix else _NO_INDEX


class _KeyLoader:
    """Turns the rows of a scan into the items of ``PrefixKeys``."""

    def __init__(self, keys: PrefixKeys, add: Add) -> None:
        self._encode = keys.encode
        self._separator = keys.separator
        self._cut_from = len(keys.prefix) + 1
        self._add = add
        self._last = b""

    def visit(self, raw: bytes, record: bytes) -> None:
        name = subtree_of(raw, self._separator, self._cut_from) or raw
        encode = self._encode
        if encode is not None and name != self._last:
            self._last, item = name, encode(name, record)
            self._add(name, (item, len(item)))


class Instances(NamedTuple):
    """The instances of a service."""

    name: str
    checks: bool
    """Whether the instances include their checks."""
    convert: Callable[[Instance, Any], Sized | None]
    """Returns the item of an instance, given ``options``, or None to omit it."""
    options: Hashable = None

    def watched(self) -> bytes:
        """See ``ItemSource``."""
        return BY_NAME + fold(self.name) + b"\0"

    def table_index(self, store: ReadableStore) -> int:
        """See ``ItemSource``."""
        return store.catalog_version.index

    def load(self, view: View, add: Add) -> Steps[int]:
        """See ``ItemSource``."""
        for instance in view.catalog().each_instance(self.name, checks=self.checks):
            if instance is not None and (item := self.convert(instance, self.options)) is not None:
                add(fold(instance.service.node, instance.service.service_id), item)
            yield
        return _NO_INDEX

    def reread(self, view: View, raw: bytes) -> Steps[Reread]:
        """See ``ItemSource``."""
        yield
        key = raw[len(self.watched()) :]
        instance = view.catalog().instance(self.name, key, checks=self.checks)
        return key, None if instance is None else self.convert(instance, self.options), _NO_INDEX

    def own_index(self, view: View, highest: int) -> int:
        """See ``ItemSource``."""
        return view.catalog().own_service_index(self.name)


class _Strings:
    """Searches encoded records for strings."""

    def __init__(self, strings: tuple[str, ...]) -> None:
        self._packed = [pack(string) for string in strings]

    def occur_in(self, record: bytes) -> bool:
        return any(packed in record for packed in self._packed)


class Records(NamedTuple):
    """The nodes or the checks under a raw key prefix."""

    prefix: bytes
    decode: Callable[[bytes, bytes], Any]
    convert: Callable[[Any, Any], Sized | None]
    """Returns the item of a decoded record, given ``options``, or None to omit it."""
    options: Hashable = None
    strings: tuple[str, ...] = ()
    """If not empty, every listed record has one of these in a field. Other records need not be decoded."""

    def watched(self) -> bytes:
        """See ``ItemSource``."""
        return self.prefix

    def table_index(self, store: ReadableStore) -> int:
        """See ``ItemSource``."""
        return store.catalog_version.index

    def load(self, view: View, add: Add) -> Steps[int]:
        """See ``ItemSource``."""
        start, stop = key_range(self.prefix[:1], self.prefix[1:])
        if self.strings:
            rows = view.each_candidate(start, stop, _Strings(self.strings).occur_in)
        else:
            rows = view.each_row(start, stop)
        for row in rows:
            if (
                row is not None
                and (item := self.convert(self.decode(*row), self.options)) is not None
            ):
                add(row[0], item)
            yield
        return _NO_INDEX

    def reread(self, view: View, raw: bytes) -> Steps[Reread]:
        """See ``ItemSource``."""
        yield
        record = view.get(raw)
        item = None if record is None else self.convert(self.decode(raw, record), self.options)
        return raw, item, _NO_INDEX

    def own_index(self, view: View, highest: int) -> int:
        """See ``ItemSource``."""
        return _NO_INDEX
