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
from types import NoneType, UnionType
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Final,
    Generic,
    NamedTuple,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from kvnode.errors import RemoteProtocolError
from kvnode.features import Feature
from kvnode.ports import Done, Hello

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
        encode_request: Callable[[Request, Hello | None], object] = lambda request, _peer: request,
    ) -> None:
        """``encode_request`` adapts a request to the receiver's version, given its handshake if known."""
        assert name not in METHODS, "name in use"
        self.name = name
        self.audience = audience
        self.level = feature.level if feature else 0
        self.encode_request = encode_request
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

    def is_known_to(self, peer: Hello | None) -> bool:
        """Return whether a peer's version has this method. False if the peer has not connected yet."""
        return peer is not None and peer.level >= self.level


METHODS: Final[dict[str, PeerMethod[Any, Any]]] = {}
"""All declared methods, by name."""


class _Array(NamedTuple):
    item: Any
    count_min: int
    count_max: int


def array_of(
    item: TypeForm[_T], count_min: int, count_max: int = sys.maxsize
) -> TypeForm[Sequence[_T]]:
    """Return the payload type of an array whose length is in this inclusive range."""
    return cast("TypeForm[Sequence[_T]]", _Array(item, count_min, count_max))


class _Tuple(NamedTuple):
    items: tuple[Any, ...]


def tuple_of(first: TypeForm[_T], second: TypeForm[_U]) -> TypeForm[tuple[_T, _U]]:
    """Return the payload type of a pair. Compiled modules use it, because their classes lack hints."""
    return cast("TypeForm[tuple[_T, _U]]", _Tuple((first, second)))


def unchecked(_kind: TypeForm[_T]) -> TypeForm[_T]:
    """Return a payload type that only mypy checks. The receiver must validate the value."""
    return cast("TypeForm[_T]", object)


class _Decoded(NamedTuple):
    decode: Parser


def decoded_by(decode: Callable[[Any], _T]) -> TypeForm[_T]:
    """Return the type of a response that has its own decoder, which raises ``RemoteProtocolError``."""
    return cast("TypeForm[_T]", _Decoded(decode))


def _parser(hint: Any) -> Parser:
    hint = getattr(hint, "__supertype__", hint)
    origin, inside = get_origin(hint), get_args(hint)
    if hint in (None, NoneType):
        return lambda _value: None
    if hint is object:
        return lambda value: value
    if origin is Annotated:
        plain, is_valid = _parser(inside[0]), inside[1]
        return lambda v: MALFORMED if (p := plain(v)) is MALFORMED or not is_valid(p) else p
    if origin in (Union, UnionType):
        parsers = [_parser(each) for each in inside]
        return lambda v: next(
            (p for parse in parsers if (p := parse(v)) is not MALFORMED), MALFORMED
        )
    if isinstance(hint, _Decoded):
        return hint.decode
    if isinstance(hint, _Array):
        return _array_parser(hint)
    if isinstance(hint, _Tuple):
        return _tuple_parser(hint)
    if hasattr(hint, "_fields"):
        return _record_parser(hint)
    return lambda value: value if type(value) is hint else MALFORMED


def _array_parser(array: _Array) -> Parser:
    item = _parser(array.item)

    def parse(value: Any) -> Any:
        if (
            not isinstance(value, list | tuple)
            or not array.count_min <= len(value) <= array.count_max
        ):
            return MALFORMED
        return tuple(value) if array.item is object else _whole(tuple(map(item, value)))

    return parse


def _tuple_parser(kind: _Tuple) -> Parser:
    items = [_parser(hint) for hint in kind.items]

    def parse(value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) != len(items):
            return MALFORMED
        return _whole(tuple([item(each) for item, each in zip(items, value, strict=True)]))

    return parse


def _record_parser(kind: Any) -> Parser:
    fields = [_parser(hint) for hint in get_type_hints(kind, include_extras=True).values()]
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
