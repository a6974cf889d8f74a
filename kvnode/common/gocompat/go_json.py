"""Decodes JSON from clients the way Go's decoder does.

Field names are case-insensitive, unknown fields are ignored, ``null`` means the default, and anything
after the document is ignored. Error messages are close to Go's.
"""

import json
import math
import re
from binascii import a2b_base64
from collections.abc import Container
from typing import Any, Final

from kvnode.common.limits import JSON_DEPTH, JSON_VALUES

UINT64_MAX = 2**64 - 1
_UINT64: Final[Container[int]] = range(UINT64_MAX + 1)
_INT64: Final[Container[int]] = range(-(2**63) + 1, 2**63)
_LONE_SURROGATE = re.compile(r"[\ud800-\udfff]")
_SURROGATE_ESCAPE = re.compile(r"\\u[dD][89a-fA-F]")
_HIGH = r"\\u[dD][89abAB][0-9a-fA-F]{2}"
_LOW = r"\\u[dD][c-fC-F][0-9a-fA-F]{2}"
_LONE_SURROGATE_ESCAPE = re.compile(f"{_HIGH}(?!{_LOW})|(?<!{_HIGH}){_LOW}")
_FINITE_DIGITS = 308
"""An integer with no more digits than this is always within the range of a float."""
_SPACE = " \t\r\n"
_NOT_BASE64 = re.compile("[^A-Za-z0-9+/=]")


def _reject_constant(name: str) -> Any:
    raise ValueError(f"invalid character {name[0]!r} looking for beginning of value")


def _parse_float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise ValueError(f"json: cannot unmarshal number {text[:40]} into Go value of type float64")
    return number


def _parse_int(text: str) -> int:
    if len(text) > _FINITE_DIGITS:
        _parse_float(text)
    return int(text)


_DECODER = json.JSONDecoder(parse_constant=_reject_constant)
_BODY_DECODER = json.JSONDecoder(
    parse_constant=_reject_constant, parse_float=_parse_float, parse_int=_parse_int
)


def load(body: bytes) -> Any:
    """Decode the document at the beginning of a request body, in any Unicode encoding.

    Every string in the result can be encoded as UTF-8, because lone surrogates become U+FFFD as in Go. Every
    number converts to a finite float, and the result is shallow enough for recursive functions. Invalid UTF-8
    is rejected: Go replaces it, so that two different names may become the same.

    Raises:
        ValueError: The body is not JSON, or it exceeds a limit.
    """
    document = _replace_lone_surrogates(_decode(body).lstrip(_SPACE))
    value = _read(document, _BODY_DECODER)[0]
    is_flat = document.count("[") + document.count("{") <= JSON_DEPTH.maximum
    if not is_flat or len(document) > JSON_VALUES.maximum:  # each value has at least one character
        _check_size(value)
    return value


def _replace_lone_surrogates(document: str) -> str:
    if _SURROGATE_ESCAPE.search(document) is None:
        return document
    # Once the escaped backslashes are spelled differently, every backslash starts an escape.
    return _LONE_SURROGATE_ESCAPE.sub(r"\\ufffd", document.replace("\\\\", "\\u005c"))


def _check_size(document: Any) -> None:
    """Limit the depth and the number of values, one level at a time."""
    level: list[Any] = [document]
    depth, count = 0, 1
    while level:
        children: list[Any] = []
        for value in level:
            if isinstance(value, dict):
                children.extend(value.values())
            elif isinstance(value, list):
                children.extend(value)
        count += len(children)
        JSON_VALUES.check(count)
        JSON_DEPTH.check(depth)
        level = children
        depth += 1


def load_file(data: bytes) -> Any:
    """Decode a file that holds exactly one document, without limits. Errors name the line."""
    text = _decode(data).strip(_SPACE)
    if not text:
        raise ValueError("it is empty")
    try:
        value, end = _read(text, _DECODER)
    except ValueError as error:
        cause = error.__cause__
        line = f"line {cause.lineno}: " if isinstance(cause, json.JSONDecodeError) else ""
        raise ValueError(f"{line}{error}") from error
    if text[end:].strip(_SPACE):
        raise ValueError("unexpected data after the JSON document")
    return value


def _decode(data: bytes) -> str:
    is_utf8 = len(data) > 1 and data[0] in b"[{" and data[1] != 0
    encoding = "utf-8" if is_utf8 else json.detect_encoding(data)
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        shown = encoding.removesuffix("-sig").upper()
        raise ValueError(f"invalid {shown} at byte {error.start}") from error


def _read(document: str, decoder: json.JSONDecoder) -> tuple[Any, int]:
    """Return the document at the beginning of a string, and its end offset."""
    if not document:
        raise ValueError("EOF")
    try:
        return decoder.raw_decode(document)
    except json.JSONDecodeError as error:
        if error.pos >= len(document.rstrip(_SPACE)) or "Unterminated" in error.msg:
            raise ValueError("unexpected EOF") from error
        raise ValueError(f"invalid character {document[error.pos]!r}: {error.msg}") from error
    except RecursionError as error:
        raise ValueError("exceeded max depth") from error


def kind_of(value: Any) -> str:
    """Name a value's type as Go's decoder does."""
    match value:
        case bool():
            return "bool"
        case int() | float():
            return "number"
        case str():
            return "string"
        case list():
            return "array"
        case _:
            return "object"


class JsonFields:
    """Typed, case-insensitive access to the fields of a JSON object."""

    __slots__ = ("_folded", "_inside")

    def __init__(self, value: Any, where: str, kind: str, inside: str | None = None) -> None:
        """Wrap a decoded object. ``null`` is treated as an empty object.

        Args:
            value: The decoded value.
            where: The object's path in Go's structs, for error messages. Empty for the whole document.
            kind: The name of the Go type.
            inside: The path prefix for the object's fields. Defaults to ``where``.

        Raises:
            ValueError: The value is not an object.
        """
        if value is None:
            value = {}
        if not isinstance(value, dict):
            field = f"Go struct field {where}" if where else "Go value"
            shown = f"json: cannot unmarshal {kind_of(value)} into {field} of type {kind}"
            raise ValueError(shown)  # noqa: TRY004  # invalid input, not a bug
        self._folded = {name.lower(): field_value for name, field_value in value.items()}
        self._inside = where if inside is None else inside

    def __contains__(self, name: str) -> bool:
        """Return whether the field is present, even if it is null."""
        return name.lower() in self._folded

    def get(self, name: str) -> Any:
        """Return a field's decoded value, or None if it is missing."""
        return self._folded.get(name.lower())

    def _mismatch(self, name: str, value: Any, kind: str) -> ValueError:
        shown = kind_of(value)
        if shown == "number" and kind.startswith("uint"):
            shown = f"number {json.dumps(value)[:40]}"
        return ValueError(
            f"json: cannot unmarshal {shown} into Go struct field {self._inside}.{name} of type {kind}"
        )

    def typed[T](self, name: str, wanted: type[T], kind: str) -> T | None:
        """Return a field of type ``wanted``, or None if it is missing. Errors name the Go type ``kind``."""
        value = self.get(name)
        if value is not None and not isinstance(value, wanted):
            raise self._mismatch(name, value, kind)
        return value

    def text(self, name: str, default: str = "", kind: str = "string") -> str:
        """Return a string field. Lone surrogates become the replacement character."""
        value = self.typed(name, str, kind)
        if value is None:
            return default
        return value if value.isascii() else _LONE_SURROGATE.sub("\ufffd", value)

    def texts(self, name: str, kind: str) -> tuple[str, ...]:
        """Return an array of strings, or an empty tuple if the field is missing."""
        items = self.typed(name, list, f"[]{kind}") or ()
        return tuple([self._item(name, item, kind) for item in items])

    def _item(self, name: str, item: Any, kind: str) -> str:
        if isinstance(item, str) and item.isascii():
            return item
        return JsonFields({name: item}, self._inside, "").text(name, "", kind)

    def boolean(self, name: str) -> bool:
        """Return a boolean field, or False if it is missing."""
        return self.typed(name, bool, "bool") or False

    def uint(self, name: str) -> int:
        """Return an unsigned 64-bit integer field, or 0 if it is missing."""
        return self._number(name, _UINT64, "uint64")

    def integer(self, name: str) -> int:
        """Return a signed 64-bit integer field, or 0 if it is missing."""
        return self._number(name, _INT64, "int")

    def _number(self, name: str, wanted: Container[int], kind: str) -> int:
        value = self.get(name)
        if value is None:
            return 0
        if type(value) is not int or value not in wanted:
            raise self._mismatch(name, value, kind)
        return value

    def base64(self, name: str) -> bytes:
        """Decode a base64 field. Returns empty bytes if it is missing."""
        encoded = self.typed(name, str, "[]uint8") or ""
        if "\n" in encoded or "\r" in encoded:  # searching is much faster than replacing nothing
            encoded = encoded.replace("\n", "").replace("\r", "")
        try:
            return a2b_base64(encoded, strict_mode=True)
        except ValueError:
            bad = _NOT_BASE64.search(encoded)
        at = bad.start() if bad is not None else len(encoded) // 4 * 4
        raise ValueError(f"illegal base64 data at input byte {at}")
