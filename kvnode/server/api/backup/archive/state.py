"""Encodes and decodes ``state.bin``: a header map, then records of one type byte and one msgpack map
each.

Consul writes the old msgpack format, without ``bin`` and ``str8``. This module reads both formats and
writes the old one.
"""

import json
import threading
from collections.abc import Iterator
from typing import IO, Any, Final, NamedTuple

import msgpack

from kvnode.common.gocompat.scopes import DEFAULT_SCOPE, scope_name
from kvnode.common.limits import ARCHIVE_RECORD, ARCHIVE_RECORD_VALUES, LimitError
from kvnode.errors import BadArchive
from kvnode.server.core.store.encoding.records import named

REGISTER: Final = 0
SESSION: Final = 3
KV: Final = 2
TOMBSTONE: Final = 5
PREPARED_QUERY: Final = 7
TABLE_INDEX: Final = 16
ACL_TOKEN: Final = 17
ACL_POLICY: Final = 19
ACL_ROLE: Final = 23
ACL_BINDING_RULE: Final = 25
ACL_AUTH_METHOD: Final = 27
EXTRA: Final = b"Kvnode"
"""The field of a record that holds the data that only kvnode has."""

NAMES: Final = {
    0: "Register",
    2: "KVS",
    3: "Session",
    5: "Tombstone",
    6: "CoordinateBatchUpdate",
    7: "PreparedQuery",
    9: "Autopilot",
    12: "Intention",
    13: "ConnectCA",
    14: "ConnectCAProviderState",
    15: "ConnectCAConfig",
    16: "Index",
    17: "ACLToken",
    19: "ACLPolicy",
    22: "ConfigEntry",
    23: "ACLRole",
    25: "ACLBindingRule",
    27: "ACLAuthMethod",
    29: "ChunkingState",
    30: "FederationState",
    31: "SystemMetadata",
    32: "ServiceVirtualIP",
    33: "FreeVirtualIP",
    34: "KindServiceName",
    35: "Peering",
    38: "PeeringTrustBundle",
    40: "PeeringSecret",
    42: "Resource",
}
"""The names that ``consul snapshot inspect`` shows."""

_TYPE_MAX: Final = 127
_UINT64_MAX: Final = (1 << 64) - 1
_READ_BYTES: Final = 64 << 10
_DIRECT_ITEMS_MAX: Final = 256
"""A record that ends within the last read, and has no longer array or map, is decoded unmeasured."""
_ARRAY_TAGS: Final = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
_MAP_TAGS: Final = frozenset({*range(0x80, 0x90), 0xDE, 0xDF})
"""The first bytes of an array and of a map in msgpack."""

_UNREADABLE: Final = (ValueError, TypeError, msgpack.UnpackException, RecursionError)
"""The exceptions that msgpack raises for malformed input. A map used as a key raises ``TypeError``."""

_THREAD: Final = threading.local()
"""Holds one packer for each thread. Creating a packer costs more than encoding a record."""

Fields = dict[Any, Any]


class ArchiveRecord(NamedTuple):
    """A record of ``state.bin`` with its position."""

    kind: int
    fields: Fields | None
    """None if the record was skipped without decoding."""
    at: int
    """The offset of the record in bytes."""
    size: int


def pack(value: object) -> bytes:
    """Encode a value as Consul does. Stored JSON that msgpack cannot represent never fails a save.

    A lone surrogate is written as its three bytes, and an integer beyond 64 bits as a string.
    """
    packer = getattr(_THREAD, "packer", None)
    if packer is None:
        packer = _THREAD.packer = msgpack.Packer(
            use_bin_type=False, unicode_errors="surrogatepass", default=_large_integer
        )
    data: bytes = packer.pack(value)
    return data


def _large_integer(value: object) -> str:
    if not isinstance(value, int):
        raise TypeError(f"cannot encode {type(value).__name__} in an archive")
    return str(value)


def write_record(kind: int, fields: Fields) -> bytes:
    """Encode one record."""
    return kind.to_bytes() + pack(fields)


def indexes(value: Any) -> Fields:
    """Return the ``CreateIndex`` and ``ModifyIndex`` fields of a record."""
    return {b"CreateIndex": value.create_index, b"ModifyIndex": value.modify_index}


class _RereadableFile:
    """A file that retains the bytes of the current record, so that they can be read again."""

    def __init__(self, state: IO[bytes]) -> None:
        self._state = state
        self._data = bytearray()
        self._data_at = 0
        self.read_at = 0
        """The position of the next read, at or after ``record_at``."""
        self.record_at = 0
        """The position of the current record. Earlier bytes are released."""
        self.is_decoding = False
        """Whether values are being built. A read then fails, because the record may be too long."""

    def read(self, size: int) -> bytes:
        if self.is_decoding:
            raise msgpack.BufferFull
        del self._data[: self.record_at - self._data_at]
        self._data_at = self.record_at
        offset = self.read_at - self._data_at
        ARCHIVE_RECORD.check(offset)
        if offset < len(self._data):
            data = bytes(self._data[offset : offset + size])
        else:
            data = self._state.read(size)
            self._data += data
        self.read_at += len(data)
        return data

    def until(self, end: int) -> bytearray:
        """Return the bytes from ``record_at`` to ``end``."""
        return self._data[self.record_at - self._data_at : end - self._data_at]


class Reader:
    """Reads ``state.bin`` once, record by record."""

    def __init__(self, state: IO[bytes], wanted: frozenset[int]) -> None:
        """Read the header. Only records of the ``wanted`` kinds will be decoded.

        Raises:
            BadArchive: The header is missing or unreadable.
        """
        self._wanted = wanted
        self._position = 0
        self._window = _RereadableFile(state)
        self._unpacker = _unpacker(self._window)
        self._unpacker_at = 0
        try:
            header = self._next_value(decode=True)
        except (msgpack.OutOfData, *_UNREADABLE) as error:
            raise _unreadable("the header", error) from error
        if not isinstance(header, dict):
            raise BadArchive("state.bin does not begin with a header")
        self.header: Fields = header

    def records(self) -> Iterator[ArchiveRecord]:
        """Yield every record.

        Raises:
            BadArchive: A record is unreadable or exceeds a limit.
        """
        while True:
            at = self._window.record_at = self._position
            tag: bytes = self._unpacker.read_bytes(1)
            self._position += 1
            if not tag:
                return
            kind = tag[0]
            if kind > _TYPE_MAX:
                raise BadArchive(f"state.bin has no record at {at}")
            is_wanted = kind in self._wanted
            try:
                fields = self._next_value(decode=is_wanted)
            except (msgpack.OutOfData, *_UNREADABLE) as error:
                raise _unreadable(f"the record at {at}", error) from error
            if is_wanted and not isinstance(fields, dict):
                raise BadArchive(f"the record at {at} of state.bin is not a map")
            yield named(ArchiveRecord, (kind, fields, at, self._position - at))

    def _next_value(self, *, decode: bool) -> Any:
        window = self._window
        window.record_at = self._position
        if not decode:
            self._skip()
            return None
        window.is_decoding = True
        try:
            value = self._unpacker.unpack()
        except _UNREADABLE:
            window.is_decoding = False
            return self._measured_value()
        window.is_decoding = False
        self._position = self._unpacker_at + self._unpacker.tell()
        return value

    def _skip(self) -> None:
        """Find the end of a value. This allocates nothing."""
        self._unpacker.skip()
        self._position = self._unpacker_at + self._unpacker.tell()

    def _measured_value(self) -> Any:
        """Read a value again that may be large or malformed, and measure it before decoding it."""
        self._unpacker_at = self._window.read_at = self._position
        self._unpacker = _unpacker(self._window)
        self._skip()
        data = self._window.until(self._position)
        if len(data) > ARCHIVE_RECORD_VALUES.maximum:  # every value takes at least one byte
            _check_value_count(data)
        return msgpack.unpackb(data, raw=True, strict_map_key=False)


def _unpacker(window: _RereadableFile) -> Any:
    return msgpack.Unpacker(
        window,
        read_size=_READ_BYTES,
        max_buffer_size=2 * ARCHIVE_RECORD.maximum,
        max_array_len=_DIRECT_ITEMS_MAX,
        max_map_len=_DIRECT_ITEMS_MAX,
        raw=True,
        strict_map_key=False,
    )


def _unreadable(what: str, error: Exception) -> BadArchive:
    if isinstance(error, msgpack.OutOfData):
        return BadArchive(f"state.bin ends inside {what}")
    problem = "too large" if isinstance(error, LimitError) else "not readable"
    return BadArchive(f"{what} of state.bin is {problem}: {error}")


def _check_value_count(data: bytearray) -> None:
    """Count the values of a well-formed record without building them.

    An empty array takes one byte in the file and 64 bytes in memory, so the size of a record is not enough
    to limit the cost of decoding it.

    Raises:
        LimitError: There are too many values.
    """
    unpacker = msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    announced = 1
    while (at := unpacker.tell()) < len(data):
        if data[at] in _ARRAY_TAGS:
            announced += unpacker.read_array_header()
        elif data[at] in _MAP_TAGS:
            announced += 2 * unpacker.read_map_header()
        else:
            unpacker.skip()
        ARCHIVE_RECORD_VALUES.check(announced)


def read_indexes(fields: Fields) -> tuple[int, int]:
    """Return the create index and the modify index of a record, with ``1 <= create <= modify``."""
    modify = max(1, number(fields, b"ModifyIndex"))
    return min(max(1, number(fields, b"CreateIndex")), modify), modify


def number(fields: Fields, name: bytes, lo: int = 0, hi: int = _UINT64_MAX) -> int:
    """Return an integer field, or 0 if it is missing.

    Raises:
        BadArchive: The field is not an integer from ``lo`` to ``hi``.
    """
    value = fields.get(name, 0)
    if type(value) is int:
        found: int = value
        if lo <= found <= hi:
            return found
    raise BadArchive(f"{_display_name(name)} of a record is {value!r:.60}")


def raw_bytes(fields: Fields, name: bytes) -> bytes:
    """Return a bytes field; empty if it is nil or missing.

    Raises:
        BadArchive: The field has another type.
    """
    value = fields.get(name)
    if value is None:
        return b""
    if type(value) is not bytes:
        raise BadArchive(f"{_display_name(name)} of a record is {value!r:.60}")
    return value


def text(fields: Fields, name: bytes) -> str:
    """Return a string field. Invalid UTF-8 is replaced, as in Consul's JSON."""
    data = raw_bytes(fields, name)
    return data.decode("utf-8", "replace") if data else ""


def list_field(fields: Fields, name: bytes) -> list[Any]:
    """Return a list field; empty if it is nil or missing.

    Raises:
        BadArchive: The field has another type.
    """
    value = fields.get(name)
    if value is None:
        return []
    if not isinstance(value, list):
        raise BadArchive(f"{_display_name(name)} of a record is not a list")
    return value


def text_list(fields: Fields, name: bytes) -> tuple[str, ...]:
    """Return a field that is a list of strings, with invalid UTF-8 replaced; empty if it is nil or
    missing.
    """
    found = list_field(fields, name)
    if not all(type(item) is bytes for item in found):
        raise BadArchive(f"{_display_name(name)} of a record is not a list of strings")
    return tuple([item.decode("utf-8", "replace") for item in found])


def _display_name(name: bytes) -> str:
    """Shorten and decode a field name for an error message. The name may come from the archive."""
    return name[:60].decode("utf-8", "replace")


def as_json(value: Any) -> str:
    """Convert a decoded msgpack value to JSON.

    Raises:
        BadArchive: The value contains a type that JSON does not have, or is nested too deeply.
    """
    try:
        return json.dumps(_to_json_value(value), sort_keys=True)
    except RecursionError as error:
        raise BadArchive("a record is nested too deeply") from error


def exact_json(fields: Fields, value: Any) -> str:
    """Return the JSON object that kvnode saved with a record, or else ``value`` converted to JSON.

    kvnode saves the JSON text when msgpack cannot represent the object exactly.

    Raises:
        BadArchive: The text is not a JSON object, or ``value`` cannot be converted.
    """
    saved = text(extra(fields), b"JSON")
    if not saved:
        return as_json(value)
    try:
        ARCHIVE_RECORD_VALUES.check(saved.count(",") + saved.count("[") + saved.count("{"))
        is_object = isinstance(json.loads(saved), dict)
    except (ValueError, RecursionError) as error:
        raise BadArchive(f"the JSON text of a record is not readable: {error}") from error
    if not is_object:
        raise BadArchive("the JSON text of a record is not an object")
    return saved


def exact_text(fields: Fields, name: bytes) -> str:
    """Like ``text``, but keep lone surrogates, which earlier releases stored in JSON documents."""
    return _with_surrogates(raw_bytes(fields, name))


def _with_surrogates(data: bytes) -> str:
    try:
        return data.decode("utf-8", "surrogatepass")
    except UnicodeDecodeError:
        return data.decode("utf-8", "replace")


def _to_json_value(value: Any) -> Any:
    match value:
        case bytes():
            return _with_surrogates(value)
        case dict():
            return {str(_to_json_value(name)): _to_json_value(item) for name, item in value.items()}
        case list():
            return [_to_json_value(item) for item in value]
        case str() | int() | float() | None:
            return value
        case _:
            raise BadArchive(f"{value!r:.60} in a record is not readable")


def extra(fields: Fields) -> Fields:
    """Return the fields of a record that only kvnode writes.

    Raises:
        BadArchive: The ``Kvnode`` field is not a map.
    """
    found = fields.get(EXTRA, {})
    if not isinstance(found, dict):
        raise BadArchive("the Kvnode field of a record is not a map")
    return found


def scope(fields: Fields) -> str:
    """Name the namespace and partition of a record of Consul Enterprise."""
    if b"Namespace" not in fields and b"Partition" not in fields:
        return DEFAULT_SCOPE
    return scope_name(text(fields, b"Namespace"), text(fields, b"Partition"))
