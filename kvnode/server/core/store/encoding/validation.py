"""Validation and construction of commands, derived from the type hints of their fields.

``int`` means an unsigned 64-bit integer, and ``str`` means a string that can be encoded as UTF-8. Any
other range is expressed as ``Annotated`` with a predicate. ``checker`` builds the validator for a type,
and ``builder`` the object that recreates a command from a decoded log entry.
"""

from collections.abc import Callable, Iterable
from functools import cache
from types import NoneType
from typing import Annotated, Any, Final, TypeGuard, final

from kvnode.common.type_shapes import (
    Alternatives,
    Constrained,
    Leaf,
    Named,
    Positional,
    Repeated,
    field_hints,
    shape_of,
)
from kvnode.server.core.store.encoding.records import SESSION_ID_CHARACTERS, named

UINT64_MAX: Final = (1 << 64) - 1
INT64_MAX: Final = (1 << 63) - 1
INT64_MIN: Final = -(1 << 63)

Checker = Callable[[Any], bool]
_NOTHING: Final = object()


def between(lowest: int, highest: int) -> Checker:
    """Return a predicate for integers in this inclusive range."""
    return lambda value: type(value) is int and lowest <= value <= highest


def one_of(*numbers: int) -> Checker:
    """Return a predicate for these integers or enum members."""
    kinds = {int, *map(type, numbers)}
    return lambda value: type(value) in kinds and value in numbers


def bytes_between(lowest: int, highest: int) -> Checker:
    """Return a predicate for byte strings whose length is in this inclusive range."""
    return lambda value: type(value) is bytes and lowest <= len(value) <= highest


def is_text(value: object) -> TypeGuard[str]:
    """Whether the value is a string that can be encoded as UTF-8."""
    if type(value) is not str:
        return False
    if value.isascii():
        return True
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True


def is_ascii(value: object) -> bool:
    """Whether the value is an ASCII string."""
    return type(value) is str and value.isascii()


def is_name(value: object) -> bool:
    """Whether the value is a string without NUL, as raw catalog keys require."""
    return is_text(value) and "\0" not in value


def is_non_empty_name(value: object) -> bool:
    """Whether the value is a non-empty string without NUL."""
    return bool(value) and is_name(value)


def is_session_id(value: object) -> bool:
    """Whether the value has the format of a session ID: 36 ASCII characters."""
    return type(value) is str and len(value) == SESSION_ID_CHARACTERS and value.isascii()


def at_most(count: int) -> Checker:
    """Return a predicate for tuples with at most ``count`` items."""
    return lambda values: len(values) <= count


Int63 = Annotated[int, between(0, INT64_MAX)]
Signed = Annotated[int, between(-INT64_MAX, INT64_MAX)]
Name = Annotated[str, is_name]
NonEmptyName = Annotated[str, is_non_empty_name]
SessionId = Annotated[str, is_session_id]

_PLAIN: Final[dict[Any, Checker]] = {
    bytes: lambda value: type(value) is bytes,
    bool: lambda value: type(value) is bool,
    int: between(0, UINT64_MAX),
    str: is_text,
}


@cache
def checker(hint: Any) -> Checker:
    """Return a predicate for the valid values of a field with this type hint."""
    shape = shape_of(hint)
    match shape:
        case Leaf():
            return _PLAIN[shape.kind]
        case Constrained():
            return _constrained_checker(shape.hint, shape.predicate)
        case Alternatives():
            one = checker(_non_none_type(shape.hints))
            return lambda value: value is None or one(value)
        case Repeated():
            each = checker(shape.hint)
            return lambda value: type(value) is tuple and all(map(each, value))
        case Positional():
            return _fields_checker(tuple, shape.hints)
        case Named():
            return _fields_checker(shape.kind, shape.hints)


def _constrained_checker(hint: Any, predicate: Checker) -> Checker:
    # The predicate of a scalar or a nested command checks its type too.
    if isinstance(shape_of(hint), Leaf):
        return predicate
    whole = checker(hint)
    return lambda value: whole(value) and predicate(value)


def _fields_checker(kind: Any, hints: tuple[Any, ...]) -> Checker:
    fields = [checker(hint) for hint in hints]
    defaults = list(getattr(kind, "_field_defaults", {}).values())
    # Most fields of most commands are their own default, which is checked only here.
    trusted: list[object] = [_NOTHING] * (len(fields) - len(defaults))
    for default in defaults:
        trusted.append(default if fields[len(trusted)](default) else _NOTHING)

    def check(value: Any) -> bool:
        if type(value) is not kind or len(value) != len(fields):
            return False
        items: tuple[object, ...] = value
        for at, item in enumerate(items):  # noqa: SIM110  # compiled, a loop is faster
            if item is not trusted[at] and not fields[at](item):
                return False
        return True

    return check


@final
class Builder:
    """Builds a named tuple from decoded fields, in which nested named tuples are plain ones."""

    def __init__(self, kind: Any) -> None:
        self.kind: Final = kind
        self._count: Final[int] = len(kind._fields)
        self._defaults: Final[list[Any]] = list(kind._field_defaults.values())
        converters = [_converter(hint) for hint in field_hints(kind)]
        self._converters: Final = [(at, each) for at, each in enumerate(converters) if each]

    def build(self, values: Iterable[Any]) -> Any:
        """Newer fields may be missing. Raises ``TypeError`` if there are too few or too many."""
        fields = list(values)
        count, defaults = len(fields), self._defaults
        required = self._count - len(defaults)
        if not required <= count <= self._count:
            raise TypeError(f"{self.kind.__name__} has {self._count} fields, but got {count}")
        for at, convert in self._converters:
            if at < count:
                fields[at] = convert(fields[at])
        if count < self._count:
            fields += defaults[count - required :]
        return named(self.kind, tuple(fields))


@cache
def builder(kind: Any) -> Builder:
    """Return the builder of a named tuple class."""
    return Builder(kind)


def _converter(hint: Any) -> Callable[[Any], Any] | None:
    """Return a function that converts a decoded field to its type, or None if no conversion is needed."""
    shape = shape_of(hint)
    match shape:
        case Constrained():
            return _converter(shape.hint)
        case Alternatives():
            one = _converter(_non_none_type(shape.hints))
            return one and (lambda value: None if value is None else one(value))
        case Repeated() if isinstance(shape_of(shape.hint), Named):
            each: Builder = builder(shape.hint)
            return lambda items: tuple([each.build(item) for item in items])
        case Named():
            return builder(shape.kind).build
        case _:
            return None


def _non_none_type(hints: tuple[Any, ...]) -> Any:
    (kind,) = [hint for hint in hints if hint is not NoneType]
    return kind
