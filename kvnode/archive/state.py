"""The records of ``state.bin``: a type byte and one msgpack map each, after a header that is a map.

Consul writes the old form of msgpack, without ``bin`` and ``str8``. Both forms are read, the old one is
written.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import IO, Any, Final, NamedTuple

import msgpack

from kvnode.errors import BadArchive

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
"""Member of a map for what only kvnode has."""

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
}
"""The names that ``consul snapshot inspect`` shows."""

RECORD_BYTES_MAX: Final = 64 << 20
"""Also for records that are skipped."""
_TYPE_MAX: Final = 127
_ARRAY_MAX: Final = 1 << 20
_MAP_MAX: Final = 1 << 16

_UNREADABLE: Final = (ValueError, TypeError, msgpack.UnpackException, RecursionError)
"""What msgpack raises for malformed bytes; a map as the name of a member is a ``TypeError``."""

Fields = dict[Any, Any]


class Record(NamedTuple):
    """One record."""

    kind: int
    fields: Fields | None
    """None: it was skipped."""
    at: int
    """Where it begins, in bytes."""
    size: int


def pack(value: object) -> bytes:
    """Encode a value as Consul does. Stored JSON that msgpack cannot represent never fails a save.

    A lone surrogate is written as its three bytes, and an integer beyond 64 bits as a string.
    """
    data: bytes = msgpack.packb(
        value, use_bin_type=False, unicode_errors="surrogatepass", default=_large_integer
    )
    return data


def _large_integer(value: object) -> str:
    if not isinstance(value, int):
        raise TypeError(f"cannot encode {type(value).__name__} in an archive")
    return str(value)


def write_record(kind: int, fields: Fields) -> bytes:
    """Encode one record."""
    return bytes((kind,)) + pack(fields)


def indexes(value: Any) -> Fields:
    """Return the members that say when something was made and last changed."""
    return {b"CreateIndex": value.create_index, b"ModifyIndex": value.modify_index}


class Reader:
    """Reads a state once, record by record."""

    def __init__(self, state: IO[bytes], wanted: frozenset[int]) -> None:
        """Read the header; of the records, decode only the ``wanted`` kinds.

        Raises:
            BadArchive: There is no header.
        """
        self._wanted = wanted
        self._unpacker = msgpack.Unpacker(
            state,
            raw=True,
            strict_map_key=False,
            read_size=256 << 10,
            max_buffer_size=RECORD_BYTES_MAX,
            max_str_len=RECORD_BYTES_MAX,
            max_bin_len=RECORD_BYTES_MAX,
            max_array_len=_ARRAY_MAX,
            max_map_len=_MAP_MAX,
            max_ext_len=RECORD_BYTES_MAX,
        )
        header = self._take("the header", self._unpacker.unpack)
        if not isinstance(header, dict):
            raise BadArchive("state.bin begins with no header")
        self.header: Fields = header

    def records(self) -> Iterator[Record]:
        """Yield every record.

        Raises:
            BadArchive: One is not readable.
        """
        unpacker = self._unpacker
        while True:
            at = unpacker.tell()
            try:
                kind = unpacker.unpack()
            except msgpack.OutOfData:
                if unpacker.tell() != at:
                    raise BadArchive(f"state.bin ends inside a record, at {at}") from None
                return
            except _UNREADABLE as error:
                raise BadArchive(f"state.bin is not readable at {at}: {error}") from error
            if type(kind) is not int or not 0 <= kind <= _TYPE_MAX or unpacker.tell() != at + 1:
                raise BadArchive(f"state.bin has no record at {at}")
            is_wanted = kind in self._wanted
            read = unpacker.unpack if is_wanted else unpacker.skip
            fields = self._take(f"the record at {at}", read)
            if is_wanted and not isinstance(fields, dict):
                raise BadArchive(f"the record at {at} of state.bin is no map")
            yield Record(kind, fields, at, unpacker.tell() - at)

    def _take(self, what: str, read: Callable[[], Any]) -> Any:
        try:
            return read()
        except msgpack.OutOfData:
            raise BadArchive(f"state.bin ends inside {what}") from None
        except _UNREADABLE as error:
            raise BadArchive(f"{what} of state.bin is not readable: {error}") from error


def number(fields: Fields, name: bytes, lo: int = 0, hi: int = (1 << 64) - 1) -> int:
    """Return a number; 0 where it is missing.

    Raises:
        BadArchive: It is not a number, or out of range.
    """
    value = fields.get(name, 0)
    if type(value) is not int or not lo <= value <= hi:
        raise BadArchive(f"{_shown(name)} of a record is {value!r:.60}")
    return value


def raw_bytes(fields: Fields, name: bytes) -> bytes:
    """Return bytes; empty where they are nil or missing.

    Raises:
        BadArchive: It is something else.
    """
    value = fields.get(name)
    if value is None:
        return b""
    if type(value) is not bytes:
        raise BadArchive(f"{_shown(name)} of a record is {value!r:.60}")
    return value


def text(fields: Fields, name: bytes) -> str:
    """Return text; invalid UTF-8 is replaced, as in Consul's JSON."""
    return raw_bytes(fields, name).decode("utf-8", "replace")


def several(fields: Fields, name: bytes) -> list[Any]:
    """Return a list; empty where it is nil or missing.

    Raises:
        BadArchive: It is something else.
    """
    value = fields.get(name)
    if value is None:
        return []
    if not isinstance(value, list):
        raise BadArchive(f"{_shown(name)} of a record is no list")
    return value


def texts(fields: Fields, name: bytes) -> tuple[str, ...]:
    """Return a list of texts; see ``text`` and ``several``."""
    found = several(fields, name)
    if not all(type(item) is bytes for item in found):
        raise BadArchive(f"{_shown(name)} of a record is no list of texts")
    return tuple([item.decode("utf-8", "replace") for item in found])


def _shown(name: bytes) -> str:
    """Return a member's name, which may come from the archive, for an explanation."""
    return name[:60].decode("utf-8", "replace")


def as_json(value: Any) -> str:
    """Return a value with all that is in it as JSON.

    Raises:
        BadArchive: It holds something that JSON does not have, or is nested too deeply.
    """
    try:
        return json.dumps(_plain(value), sort_keys=True)
    except RecursionError as error:
        raise BadArchive("a record is nested too deeply") from error


def _plain(value: Any) -> Any:
    match value:
        case bytes():
            return value.decode("utf-8", "replace")
        case dict():
            return {str(_plain(name)): _plain(member) for name, member in value.items()}
        case list():
            return [_plain(item) for item in value]
        case str() | int() | float() | None:
            return value
        case _:
            raise BadArchive(f"{value!r:.60} in a record is not readable")


def extra(fields: Fields) -> Fields:
    """Return the members that only kvnode writes.

    Raises:
        BadArchive: They are not a map.
    """
    found = fields.get(EXTRA, {})
    if not isinstance(found, dict):
        raise BadArchive("what belongs to kvnode in a record is no map")
    return found
