"""A tagged binary encoding for stored command results and catalog records.

It supports None, booleans, integers, bytes, strings and tuples of these. No library is used, because
the stored bytes must be identical on every node and in every version.
"""

from struct import Struct
from typing import Any, Final

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.records import KVPair

_SIZE: Final = Struct("<I")
_HEAD_BYTES: Final = 5
"""A tag and a size precede every value but None and the booleans."""


def _short_heads(tag: bytes) -> list[bytes]:
    return [tag + _SIZE.pack(size) for size in range(128)]


_STRING_HEADS: Final = _short_heads(b"S")
_BYTES_HEADS: Final = _short_heads(b"B")
_INTEGER_HEADS: Final = _short_heads(b"I")
_TUPLE_HEADS: Final = _short_heads(b"L")
_ZERO: Final = _INTEGER_HEADS[1] + b"0"
_PAIR_START: Final = _TUPLE_HEADS[len(KVPair._fields)]
_SMALL: Final = {None: b"N", True: b"T", False: b"F"}
_VALUES: Final = {ord(tag): value for value, tag in _SMALL.items()}


def pack(value: Any) -> bytes:
    """Encode a value. Named tuples become plain tuples, and enum members become integers.

    Raises:
        TypeError: The value has an unsupported type.
    """
    parts: list[bytes] = []
    _write(value, parts)
    return b"".join(parts)


def packed_size(value: object) -> int:
    """Return the length of ``pack(value)`` without building it."""
    if isinstance(value, str):
        return _HEAD_BYTES + len(value if value.isascii() else value.encode())
    if isinstance(value, tuple):
        size = _HEAD_BYTES
        for item in value:
            size += packed_size(item)
        return size
    if value is None or isinstance(value, bool):
        return 1
    return len(_integer(value) if isinstance(value, int) else pack(value))


def _write(value: object, parts: list[bytes]) -> None:
    if isinstance(value, str):
        _write_sized(_STRING_HEADS, value.encode(), parts)
    elif isinstance(value, tuple):
        parts.append(_head(_TUPLE_HEADS, len(value)))
        if value and type(value[0]) is KVPair:
            _write_pairs(value, parts)
            return
        for item in value:
            _write(item, parts)
    elif value is None or isinstance(value, bool):
        parts.append(_SMALL[value])
    elif isinstance(value, int):
        parts.append(_integer(value))
    elif isinstance(value, bytes):
        _write_sized(_BYTES_HEADS, value, parts)
    else:
        raise TypeError(f"cannot encode a value of type {type(value).__name__}")


def _integer(value: int) -> bytes:
    if not value:
        return _ZERO
    digits = b"%d" % value
    return _head(_INTEGER_HEADS, len(digits)) + digits


def _write_pairs(items: tuple[Any, ...], parts: list[bytes]) -> None:
    """Write items like ``_write``. The keys that a transaction wrote usually share all other fields, so
    those are encoded once.
    """
    shared: object = None
    encoded = b""
    for item in items:
        if type(item) is not KVPair:
            _write(item, parts)
            continue
        fields = item[1:]
        if fields != shared:
            shared, encoded = fields, b"".join([pack(field) for field in fields])
        key: bytes = item[0]
        parts.append(_PAIR_START)
        _write_sized(_BYTES_HEADS, key, parts)
        parts.append(encoded)


def _write_sized(heads: list[bytes], content: bytes, parts: list[bytes]) -> None:
    parts.append(_head(heads, len(content)))
    if content:
        parts.append(content)


def _head(heads: list[bytes], size: int) -> bytes:
    return heads[size] if size < len(heads) else heads[0][:1] + _SIZE.pack(size)


def unpack(data: bytes) -> Any:
    """Decode the output of ``pack``.

    Raises:
        CorruptLog: The data is malformed.
    """
    try:
        value, end = _read(data, 0)
    except (IndexError, ValueError, RecursionError) as error:
        raise CorruptLog("a stored result is corrupt") from error
    if end != len(data):
        raise CorruptLog("a stored result has the wrong length")
    return value


def packed_items(data: bytes, at: int, first: int, count: int) -> bytes:
    """Return ``count`` items of the tuple at offset ``at``, starting with item ``first``, still encoded.

    Raises:
        CorruptLog: The data is malformed.
    """
    try:
        start = _skip(data, at + _HEAD_BYTES, first)
        return data[start : _skip(data, start, count)]
    except IndexError as error:
        raise CorruptLog("a stored result is corrupt") from error


def _size_at(data: bytes, at: int) -> int:
    """Return the size that follows the tag at offset ``at``."""
    return data[at + 1] | data[at + 2] << 8 | data[at + 3] << 16 | data[at + 4] << 24


def _skip(data: bytes, at: int, count: int) -> int:
    """Return the offset after ``count`` values."""
    while count:
        count -= 1
        tag = data[at]
        if tag in (0x4E, 0x54, 0x46):  # N, T, F
            at += 1
            continue
        size = _size_at(data, at)
        at += _HEAD_BYTES
        if tag == 0x4C:  # L
            count += size
        else:
            at += size
    return at


def _read(data: bytes, at: int) -> tuple[Any, int]:
    tag = data[at]
    if tag in _VALUES:
        return _VALUES[tag], at + 1
    size = _size_at(data, at)
    at += _HEAD_BYTES
    if tag == ord("L"):
        items = []
        for _ in range(size):
            item, at = _read(data, at)
            items.append(item)
        return tuple(items), at
    content = data[at : at + size]
    if len(content) != size:
        raise ValueError("truncated value")
    match tag:
        case 0x49:
            return int(content), at + size
        case 0x42:
            return content, at + size
        case 0x53:
            return content.decode(), at + size
        case _:
            raise ValueError("unknown tag")
