"""Parses decoded msgpack or JSON from another process by a type hint; ``replica.methods`` lists the types."""

from collections.abc import Callable
from types import NoneType
from typing import Any, Final, NamedTuple

from kvnode.common.type_shapes import (
    Alternatives,
    Constrained,
    Leaf,
    Named,
    Positional,
    Repeated,
    shape_of,
)

Parser = Callable[[Any], Any]
"""Returns the parsed value, or ``MALFORMED``."""
MALFORMED: Final = object()


class Decoded(NamedTuple):
    """Stands for the hint of a value that has its own parser."""

    decode: Parser


def parser_of(hint: Any) -> Parser:
    """Build the parser of a type hint or a shape."""
    match shape := shape_of(hint):
        case Leaf(kind):
            return _leaf_parser(kind)
        case Constrained(inner, is_valid):
            plain = parser_of(inner)
            return lambda v: MALFORMED if (p := plain(v)) is MALFORMED or not is_valid(p) else p
        case Alternatives(hints):
            parsers = [parser_of(each) for each in hints]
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
    if isinstance(kind, Decoded):
        return kind.decode
    return lambda value: value if type(value) is kind else MALFORMED


def _array_parser(array: Repeated) -> Parser:
    item = parser_of(array.hint)

    def parse(value: Any) -> Any:
        if (
            not isinstance(value, list | tuple)
            or not array.count_min <= len(value) <= array.count_max
        ):
            return MALFORMED
        return tuple(value) if array.hint is object else _whole(tuple(map(item, value)))

    return parse


def _tuple_parser(hints: tuple[Any, ...]) -> Parser:
    items = [parser_of(hint) for hint in hints]

    def parse(value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) != len(items):
            return MALFORMED
        return _whole(tuple([item(each) for item, each in zip(items, value, strict=True)]))

    return parse


def _record_parser(kind: Any, hints: tuple[Any, ...]) -> Parser:
    fields = [parser_of(hint) for hint in hints]
    required = len(fields) - len(kind._field_defaults)

    def parse(value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) < required:
            return MALFORMED
        return _whole(kind(*[field(each) for field, each in zip(fields, value, strict=False)]))

    return parse


def _whole(items: tuple[Any, ...]) -> Any:
    return MALFORMED if MALFORMED in items else items
