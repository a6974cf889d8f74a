"""Declares the methods that peers can call, and parses their requests and responses.

To add a method, declare a ``PeerMethod`` beside its handler, and pass both to ``NodeContext.serve``.
``requests.service`` then authorizes the caller and parses the request, and ``peer_client`` parses the
response. mypy checks callers and handlers against the same two payload types.

| Payload type | Accepts |
|---|---|
| ``str``, ``bytes``, ``int``, ``float``, ``bool`` | a value of exactly that type |
| a named tuple | an array. Missing fields take their defaults, and appended ones are ignored |
| ``array_of(X, 1, 64)`` | an array with so many items, as a tuple |
| ``tuple_of(X, Y)`` | an array with exactly these items, as a tuple |
| ``Annotated[X, predicate]`` | an ``X`` that satisfies the predicate |
| ``X | Y`` | the first alternative that fits |
| ``None`` | anything, which it replaces with None. ``X | None`` thus tolerates a malformed payload |
| ``object``, ``unchecked(X)`` | anything, unchanged |
| ``decoded_by(function)`` | a response for which the function does not raise ``RemoteProtocolError`` |
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from enum import Enum, auto
from types import NoneType
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypeVar, cast

from kvnode.errors import RemoteProtocolError
from kvnode.features import Feature
from kvnode.ports import Done, Hello
from kvnode.type_shapes import (
    Alternatives,
    Constrained,
    Leaf,
    Named,
    Positional,
    Repeated,
    shape_of,
)

if TYPE_CHECKING:
    from typing_extensions import TypeForm

Request = TypeVar("Request")
Response = TypeVar("Response")
_T = TypeVar("_T")
_U = TypeVar("_U")

Handler = Callable[[Hello, Request, Done[Response]], None]
"""Takes the sender, the parsed payload and a callback, which it calls exactly once, now or later. To build a
large response in slices, pass the callback a generator that returns it.
"""
Parser = Callable[[Any], Any]
"""Returns the parsed value, or ``MALFORMED``."""
MALFORMED: Final = object()


class Audience(Enum):
    """The nodes that may call a method."""

    OTHER_CLUSTERS = auto()
    """Any node. The method only describes this node, so a suspended node serves it too."""
    NEWCOMERS = auto()
    """The members, and nodes that have no cluster yet."""
    MEMBERS = auto()
    MEMBERS_OF_LEADER = auto()
    """The members, and only while this node is the leader."""


class PeerMethod(Generic[Request, Response]):
    """A method's name on the wire, its audience, its payload types and the feature that introduced it."""

    def __init__(
        self,
        name: str,
        audience: Audience,
        request: TypeForm[Request],
        response: TypeForm[Response],
        *,
        feature: Feature | None = None,
    ) -> None:
        """``feature`` is needed only while its level is above the floor, which every peer supports."""
        assert name not in METHODS, "name in use"
        self.name = name
        self.audience = audience
        self.level = feature.level if feature else 0
        self.parse_request: Parser = _parser(request)
        self._response_parser = _parser(response)
        METHODS[name] = self

    def parse_response(self, value: object) -> Response:
        """Convert a peer's response to the declared type.

        Raises:
            RemoteProtocolError: The response is malformed.
        """
        response: Response = self._response_parser(value)
        if response is MALFORMED:
            raise RemoteProtocolError(f"malformed {self.name} response")
        return response


METHODS: Final[dict[str, PeerMethod[Any, Any]]] = {}
"""All declared methods, by name."""


def array_of(
    item: TypeForm[_T], count_min: int, count_max: int = sys.maxsize
) -> TypeForm[Sequence[_T]]:
    """Return the payload type of an array whose length is in this inclusive range."""
    return cast("TypeForm[Sequence[_T]]", Repeated(item, count_min, count_max))


def tuple_of(first: TypeForm[_T], second: TypeForm[_U]) -> TypeForm[tuple[_T, _U]]:
    """Return the payload type of a pair. Compiled modules use it, because their classes lack hints."""
    return cast("TypeForm[tuple[_T, _U]]", Positional((first, second)))


def unchecked(_kind: TypeForm[_T]) -> TypeForm[_T]:
    """Return a payload type that only mypy checks. The receiver must validate the value."""
    return cast("TypeForm[_T]", object)


class _Decoded(NamedTuple):
    decode: Parser


def decoded_by(decode: Callable[[Any], _T]) -> TypeForm[_T]:
    """Return the type of a response that has its own decoder, which raises ``RemoteProtocolError``."""
    return cast("TypeForm[_T]", _Decoded(decode))


def _parser(hint: Any) -> Parser:
    match shape := shape_of(hint):
        case Leaf(kind):
            return _leaf_parser(kind)
        case Constrained(inner, is_valid):
            plain = _parser(inner)
            return lambda v: MALFORMED if (p := plain(v)) is MALFORMED or not is_valid(p) else p
        case Alternatives(hints):
            parsers = [_parser(each) for each in hints]
            return lambda v: next(
                (p for parse in parsers if (p := parse(v)) is not MALFORMED), MALFORMED
            )
        case Repeated():
            return _array_parser(shape)
        case Positional(hints):
            return _tuple_parser(hints)
        case Named(kind, hints):
            return _record_parser(kind, hints)


def _leaf_parser(kind: Any) -> Parser:
    if kind in (None, NoneType):
        return lambda _value: None
    if kind is object:
        return lambda value: value
    if isinstance(kind, _Decoded):
        return kind.decode
    return lambda value: value if type(value) is kind else MALFORMED


def _array_parser(array: Repeated) -> Parser:
    item = _parser(array.hint)

    def parse(value: Any) -> Any:
        if (
            not isinstance(value, list | tuple)
            or not array.count_min <= len(value) <= array.count_max
        ):
            return MALFORMED
        return tuple(value) if array.hint is object else _whole(tuple(map(item, value)))

    return parse


def _tuple_parser(hints: tuple[Any, ...]) -> Parser:
    items = [_parser(hint) for hint in hints]

    def parse(value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) != len(items):
            return MALFORMED
        return _whole(tuple([item(each) for item, each in zip(items, value, strict=True)]))

    return parse


def _record_parser(kind: Any, hints: tuple[Any, ...]) -> Parser:
    fields = [_parser(hint) for hint in hints]
    required = len(fields) - len(kind._field_defaults)

    def parse(value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) < required:
            return MALFORMED
        return _whole(kind(*[field(each) for field, each in zip(fields, value, strict=False)]))

    return parse


def _whole(items: tuple[Any, ...]) -> Any:
    return MALFORMED if MALFORMED in items else items


class PodSummary(NamedTuple):
    """A node's response to ``pod``."""

    role: str
    term: int
    applied_index: int
    keys: int


POD: Final = PeerMethod("pod", Audience.OTHER_CLUSTERS, None, PodSummary | None)
"""Its handler is in ``pods``, which ``membership`` calls but cannot import."""
