"""Takes type hints apart, for the code that builds validators from them.

``store.encoding.validation`` checks commands, and ``net.payloads`` parses the payloads of peer calls. Both
call ``shape_of`` once for each hint and build a function for the result, so requests traverse no hints.
"""

import sys
from types import UnionType
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin, get_type_hints


class Constrained(NamedTuple):
    """``Annotated[hint, predicate]``."""

    hint: Any
    predicate: Any


class Alternatives(NamedTuple):
    """A union, in the order of its declaration. None appears as ``NoneType``."""

    hints: tuple[Any, ...]


class Repeated(NamedTuple):
    """``tuple[hint, ...]``, with an inclusive range for the number of items."""

    hint: Any
    count_min: int = 0
    count_max: int = sys.maxsize


class Positional(NamedTuple):
    """A tuple with one hint for each item, such as ``tuple[str, int]``."""

    hints: tuple[Any, ...]


class Named(NamedTuple):
    """A named tuple class, and the hints of its fields."""

    kind: Any
    hints: tuple[Any, ...]


class Leaf(NamedTuple):
    """Any other hint, such as ``int``."""

    kind: Any


Shape = Constrained | Alternatives | Repeated | Positional | Named | Leaf


def shape_of(hint: Any) -> Shape:
    """Return the outermost layer of a hint. A ``NewType`` counts as its base, and a shape as itself."""
    if isinstance(hint, Shape):
        return hint
    hint = getattr(hint, "__supertype__", hint)
    origin = get_origin(hint)
    arguments = get_args(hint)
    if origin is Annotated:
        return Constrained(*arguments)
    if origin in (Union, UnionType):
        return Alternatives(arguments)
    if origin is tuple:
        return Repeated(arguments[0]) if arguments[-1] is Ellipsis else Positional(arguments)
    if isinstance(hint, type) and hasattr(hint, "_fields"):
        return Named(hint, field_hints(hint))
    return Leaf(hint)


def field_hints(kind: Any) -> tuple[Any, ...]:
    """Return the hints of a named tuple's fields, with their ``Annotated`` predicates."""
    return tuple(get_type_hints(kind, include_extras=True).values())
