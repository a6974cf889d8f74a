"""JSON documents that grow item by item: whoever writes a long one can let others run between two of them."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from io import BytesIO
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple

from kvnode.errors import BadRequest
from kvnode.http.messages import dump_json, indented, prettify
from kvnode.scheduling.steps import Steps
from kvnode.store.readable import Moment, ReadableStore
from kvnode.store.view import View


class Layout(NamedTuple):
    """What stands around the items."""

    opening: bytes = b"["
    comma: bytes = b","
    closing: bytes = b"]"
    empty: bytes = b"[]"
    """The document without items."""
    pretty: bool = False
    named: bool = False
    """Items are the members of an object."""


_ENCODED_AT_ONCE: Final = 8
"""To begin to encode takes as long as a small item."""
ARRAY: Final = Layout()
PRETTY_ARRAY: Final = Layout(b"[\n    ", b",\n    ", b"\n]\n", b"[]\n", pretty=True)


class Body:
    """A document under way.

    Attributes:
        layout: What stands around its items.
        size: Bytes of the items so far, before they are indented.
        next_after: Of a page of keys, see ``paging``.
        summary: What the items amount to, where the head of the answer tells that.
        stride: The number of steps between two checks of the time budget.
    """

    __slots__ = (
        "_advice",
        "_bytes_max",
        "_count",
        "_new",
        "_text",
        "layout",
        "next_after",
        "size",
        "stride",
        "summary",
    )

    def __init__(self, bytes_max: int, layout: Layout, advice: str) -> None:
        """Begin one; ``advice`` is for whoever wants more than ``bytes_max``."""
        self.layout = layout
        self.size = 0
        self.next_after: bytes | None = None
        self.summary = ""
        self.stride = 8
        self._bytes_max = bytes_max
        self._advice = advice
        self._count = 0
        self._new: list[bytes] = []
        self._text = BytesIO()
        """Grows as the document does: joining all of it at the end would be one long step."""

    def has_room(self, item: bytes) -> bool:
        """Whether another item fits; the first one always does."""
        return not self.size or self.size + len(item) + 1 <= self._bytes_max

    def add(self, item: bytes) -> None:
        """Add an item, or some with commas between: compact JSON, or with ``named`` names, colons and such.

        Raises:
            BadRequest: The document becomes too long.
        """
        self.size += len(item) + 1
        if self.size > self._bytes_max:
            raise BadRequest(
                f"The list is larger than {self._bytes_max} bytes; {self._advice}. "
                "The setting is list_bytes_max."
            )
        layout = self.layout
        if layout.pretty:
            item = indented(item, layout.comma[1:], is_member=layout.named)
        self._new.append(item)

    def gather(self) -> None:
        """Put the newest items in their place."""
        if self._new:
            layout = self.layout
            self._text.write(layout.comma if self._count else layout.opening)
            self._text.write(layout.comma.join(self._new))
            self._count += len(self._new)
            self._new.clear()

    def finish(self) -> tuple[bytes, int]:
        """Return the document, and how many times something was added."""
        self.gather()
        self._text.write(self.layout.closing if self._count else self.layout.empty)
        return self._text.getvalue(), self._count


class Items(NamedTuple):
    """The long part of a document."""

    each: Iterable[Any]
    """What JSON can hold, or ready JSON as bytes; None: there is nothing to show, and others may run."""
    named: bool = False
    """They are pairs, and become the members of an object."""
    around: Callable[[Any], Any] | None = None
    """Puts the array or the object, which may be empty, where it belongs in the document: at its end."""

    def kept(self, wanted: Callable[[Any], bool]) -> Items:
        """Leave out what a filter does not want."""
        value = itemgetter(1) if self.named else lambda item: item
        return self._replace(
            each=(item if item is None or wanted(value(item)) else None for item in self.each)
        )


@dataclass(frozen=True, slots=True)
class Document:
    """One that is made from rows. Equal questions have equal answers."""

    question: Hashable
    read: Callable[[View], tuple[int, Items]] = field(compare=False)
    """Begins to read; returns the index of the read, too."""
    pretty: bool = False
    moment: Callable[[ReadableStore], Moment] = field(default=attrgetter("moment"), compare=False)
    """See ``lists.Question``."""

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """See ``lists.Question``."""
        index, items = self.read(view)
        body = Body(bytes_max, _layout(items, pretty=self.pretty), "ask for less of it")
        body.stride = 1  # one item may have hundreds of checks, or be expensive to filter
        return body, _steps(index, items, body)


def _steps(index: int, items: Items, body: Body) -> Steps[int]:
    new: list[Any] = []
    for item in items.each:
        if item is not None:
            new.append(item)
            if len(new) == _ENCODED_AT_ONCE:
                body.add(_encode(new, named=items.named))
                new.clear()
        yield
    if new:
        body.add(_encode(new, named=items.named))
    return index


def _encode(new: list[Any], *, named: bool) -> bytes:
    if isinstance(new[0], bytes):
        return b",".join(new)
    return dump_json(dict(new) if named else new)[1:-1]


def _layout(items: Items, *, pretty: bool) -> Layout:
    """Find out what stands around the items: write the document with one that is known."""
    if items.around is None and not items.named:
        return PRETTY_ARRAY if pretty else ARRAY
    around = items.around or (lambda part: part)
    empty = dump_json(around({} if items.named else []))
    one = dump_json(around({"": 0} if items.named else [0]))
    if pretty:
        empty, one = prettify(empty), prettify(one)
    known = (b'"": 0' if pretty else b'"":0') if items.named else b"0"
    opening, _, closing = one.rpartition(known)
    comma = b",\n" + opening.rpartition(b"\n")[2] if pretty else b","
    return Layout(opening, comma, closing, empty, pretty, items.named)
