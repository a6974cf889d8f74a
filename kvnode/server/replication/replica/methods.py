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

import sys
from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypeVar, cast

from kvnode.common.net.payloads import MALFORMED, Decoded, Parser, parser_of
from kvnode.common.type_shapes import Positional, Repeated
from kvnode.errors import RemoteProtocolError
from kvnode.server.core.features import Feature
from kvnode.server.replication.ports import Done, Hello

if TYPE_CHECKING:
    from typing_extensions import TypeForm

Request = TypeVar("Request")
Response = TypeVar("Response")

Handler = Callable[[Hello, Request, Done[Response]], None]
"""Takes the sender, the parsed payload and a callback, which it calls exactly once, now or later. To build a
large response in slices, pass the callback a generator that returns it.
"""


class Audience(Enum):
    """The nodes that may call a method."""

    OTHER_CLUSTERS = auto()
    """Any node. The method only describes this node, so a suspended node serves it too."""
    NEWCOMERS = auto()
    """The members, and nodes that have no cluster yet."""
    MEMBERS = auto()
    MEMBERS_OF_LEADER = auto()
    """The members, and only while this node is the leader."""


class PeerMethod(Generic[Request, Response]):  # noqa: UP046  # inferred variance would accept wrong requests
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
        self.parse_request: Parser = parser_of(request)
        self._response_parser = parser_of(response)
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


def array_of[T](
    item: TypeForm[T], count_min: int, count_max: int = sys.maxsize
) -> TypeForm[Sequence[T]]:
    """Return the payload type of an array whose length is in this inclusive range."""
    return cast("TypeForm[Sequence[T]]", Repeated(item, count_min, count_max))


def tuple_of[T, U](first: TypeForm[T], second: TypeForm[U]) -> TypeForm[tuple[T, U]]:
    """Return the payload type of a pair. Compiled modules use it, because their classes lack hints."""
    return cast("TypeForm[tuple[T, U]]", Positional((first, second)))


def unchecked[T](_kind: TypeForm[T]) -> TypeForm[T]:
    """Return a payload type that only mypy checks. The receiver must validate the value."""
    return cast("TypeForm[T]", object)


def decoded_by[T](decode: Callable[[Any], T]) -> TypeForm[T]:
    """Return the type of a response that has its own decoder, which raises ``RemoteProtocolError``."""
    return cast("TypeForm[T]", Decoded(decode))


class NodeSummary(NamedTuple):
    """A node's response to ``pod``."""

    role: str
    term: int
    applied_index: int
    keys: int


POD: Final = PeerMethod("pod", Audience.OTHER_CLUSTERS, None, NodeSummary | None)
"""Its handler is in ``node_query``, which ``membership`` calls but cannot import."""
