"""Builds JSON documents item by item, so that other work can run while a long one is written."""

from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from io import BytesIO
from operator import attrgetter
from time import monotonic_ns
from typing import Any, Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import BadRequest, Reason
from kvnode.server.api.http.messages import dump_json, indented, prettify
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View


class Layout(NamedTuple):
    """The bytes that surround and separate the items of a document."""

    opening: bytes = b"["
    comma: bytes = b","
    closing: bytes = b"]"
    empty: bytes = b"[]"
    """The whole document if there are no items."""
    pretty: bool = False
    named: bool = False
    """Whether the items are the fields of an object instead of the elements of an array."""


FILTERED: Final = "filtered"
"""The summary of a list that has fewer items than ``Items.total``."""
_ENCODE_BATCH_ITEMS: Final = 8
"""Items are encoded in groups of this size, because starting the encoder costs as much as a small item."""
ARRAY: Final = Layout()
PRETTY_ARRAY: Final = Layout(b"[\n    ", b",\n    ", b"\n]\n", b"[]\n", pretty=True)


class Body:
    """A response body that is being built.

    Attributes:
        layout: The bytes around the items.
        size: The total size of the items so far, without indentation.
        next_after: For a page of keys, the cursor of the next page; see ``kvnode.server.core.store.paging``.
        summary: A result over all items that affects the response's status or headers.
        stride: The number of steps between two checks of the time budget.
    """

    __slots__ = (
        "_advice",
        "_bytes_max",
        "_count",
        "_new",
        "_reason",
        "_text",
        "layout",
        "next_after",
        "size",
        "stride",
        "summary",
    )

    def __init__(
        self, bytes_max: int, layout: Layout, advice: str, reason: Reason | None = None
    ) -> None:
        """Start an empty body. If it exceeds ``bytes_max``, the error has the ``advice`` and ``reason``."""
        self.layout = layout
        self.size = 0
        self.next_after: bytes | None = None
        self.summary = ""
        self.stride = 8
        self._bytes_max = bytes_max
        self._advice = advice
        self._reason = reason
        self._count = 0
        self._new: list[bytes] = []
        self._text = BytesIO()
        """The output so far. Joining all items at the end would be one long step."""

    def fits(self, item: bytes) -> bool:
        """Return whether another item fits. The first item always does."""
        return not self.size or self.size + len(item) + 1 <= self._bytes_max

    def add(self, item: bytes) -> None:
        """Add one or more comma-separated items of compact JSON. With ``named``, each is
        ``"name":value``.

        Raises:
            BadRequest: The body exceeds its size limit.
        """
        self.size += len(item) + 1
        if self.size > self._bytes_max:
            raise BadRequest(
                f"The list is larger than {self._bytes_max} bytes; {self._advice}. "
                "The setting is list_bytes_max.",
                reason=self._reason,
            )
        layout = self.layout
        if layout.pretty:
            item = indented(item, layout.comma[1:], is_member=layout.named)
        self._new.append(item)

    def add_all(self, items: list[bytes]) -> None:
        """Add at least one item (see ``add``)."""
        self.add(b",".join(items))

    def gather(self) -> None:
        """Append the pending items to the output."""
        if self._new:
            layout = self.layout
            self._text.write(layout.comma if self._count else layout.opening)
            self._text.write(layout.comma.join(self._new))
            self._count += len(self._new)
            self._new.clear()

    def finish(self) -> tuple[bytes, int]:
        """Return the complete document and the number of ``add`` calls."""
        self.gather()
        self._text.write(self.layout.closing if self._count else self.layout.empty)
        return self._text.getvalue(), self._count


class Items(NamedTuple):
    """The part of a document that may be long."""

    each: Iterable[Any]
    """The items, as JSON-serializable values or encoded bytes. None is a step without an item."""
    named: bool = False
    """Whether the items are (name, value) pairs that become the fields of an object."""
    around: Callable[[Any], Any] | None = None
    """Wraps the array or object, which may be empty, in the full document. It must be the last value
    there.
    """
    summary: str = ""
    """See ``Body.summary``."""
    total: int = 0
    """The number of items before filtering, if known. A shorter list has the summary ``FILTERED``."""

    def kept(self, wanted: Callable[[Any], bool]) -> Items:
        """Return only the items that pass a filter."""
        return self._replace(each=_kept(self.each, wanted, named=self.named))


def _kept(items: Iterable[Any], wanted: Callable[[Any], bool], *, named: bool) -> Iterator[Any]:
    for item in items:  # compiled, a generator expression would filter all items at once
        yield item if item is None or wanted(item[1] if named else item) else None


@dataclass(frozen=True, slots=True)
class Document:
    """A list query whose response is built from ``Items``. Equal ``question`` values share a response."""

    question: Hashable
    read: Callable[[View], tuple[int, Items]] = field(compare=False, repr=False)
    """Starts reading from a view, and returns the index of the read and the items."""
    pretty: bool = False
    data_version: Callable[[ReadableStore], DataVersion] = field(
        default=attrgetter("data_version"), compare=False, repr=False
    )
    """Returns the version of the rows that the document depends on."""

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an empty body and the steps that fill it."""
        index, items = self.read(view)
        body = Body(bytes_max, _layout(items, pretty=self.pretty), "ask for less of it")
        body.summary = items.summary
        body.stride = 1  # one item may have hundreds of checks, or be expensive to filter
        return body, _steps(index, items, body)


def never_reused(store: ReadableStore) -> DataVersion:
    """Return a new version on each call, for a document that changes with the time."""
    return DataVersion(monotonic_ns(), store.viewer, "ages")


def _steps(index: int, items: Items, body: Body) -> Steps[int]:
    batch: list[Any] = []
    count = 0
    for item in items.each:
        if item is not None:
            count += 1
            batch.append(item)
            if len(batch) == _ENCODE_BATCH_ITEMS:
                body.add(_encode(batch, named=items.named))
                batch.clear()
        yield
    if batch:
        body.add(_encode(batch, named=items.named))
    if count < items.total:
        body.summary = FILTERED
    return index


def _encode(new: list[Any], *, named: bool) -> bytes:
    if isinstance(new[0], bytes):
        return b",".join(new)
    return dump_json(dict(new) if named else new)[1:-1]


def _layout(items: Items, *, pretty: bool) -> Layout:
    """Derive the layout by encoding the document with one placeholder item."""
    if items.around is None and not items.named:
        return PRETTY_ARRAY if pretty else ARRAY
    around = items.around or (lambda part: part)
    empty = dump_json(around({} if items.named else []))
    one = dump_json(around({"": 0} if items.named else [0]))
    if pretty:
        empty, one = prettify(empty), prettify(one)
    placeholder = (b'"": 0' if pretty else b'"":0') if items.named else b"0"
    opening, _, closing = one.rpartition(placeholder)
    comma = b",\n" + opening.rpartition(b"\n")[2] if pretty else b","
    return Layout(opening, comma, closing, empty, pretty, items.named)
