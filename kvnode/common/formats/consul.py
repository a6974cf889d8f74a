"""Consul's JSON export format: an array of keys with their flags and base64-encoded values."""

import base64
import json
from binascii import a2b_base64
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from kvnode.common.formats.items import Item
from kvnode.common.gocompat.go_json import UINT64_MAX, JsonFields, load_file
from kvnode.common.gocompat.go_text import format_duration, parse_duration_ns
from kvnode.common.gocompat.scopes import scope_name

_FIELDS: Final = frozenset({
    "key", "value", "value_base64", "flags", "createindex", "modifyindex", "lockindex", "create_index",
    "modify_index", "lock_index", "session", "namespace", "partition", "ttl", "sensitive",
})  # fmt: skip
_SCOPE_FIELDS: Final = ("namespace", "partition")
_PIECE_BYTES: Final = 256 << 10
_ROW_BYTES: Final = 50
"""The size of a row without its key and value."""
_ARRAY_HINT: Final = 'an array is read as a Consul export, so write other lists as {"name": […]}'


class Export(list[Item]):
    """The items of an export. Unlike those of a configuration file, their keys include the prefix."""

    scoped: Sequence[tuple[str, Item]] = ()
    """Every entry with its scope, including repeated keys. Empty unless an entry names its scope."""


def knows_ttls(items: Sequence[Item]) -> bool:
    """Whether the items without a TTL are permanent. An export without any may come from Consul."""
    return not isinstance(items, Export) or any(item.ttl for item in items)


def unknown_ttls(inputs: Iterable[Sequence[Item]]) -> set[str]:
    """Return the keys whose last definition is in an input for which ``knows_ttls`` is false."""
    unknown = set[str]()
    for items in inputs:
        update = unknown.difference_update if knows_ttls(items) else unknown.update
        update(item.key for item in items)
    return unknown


def is_entry(document: Any) -> bool:
    """Whether a JSON object is a single key, as ``kvnode kv get -o json`` prints it, rather than a tree."""
    if not isinstance(document, dict):
        return False
    names = {name.lower() for name in document}
    # Ordinary configuration also has fields such as key, value, namespace and ttl.
    has_metadata = any(name.endswith(("flags", "index", "_base64")) for name in names)
    has_value = not names.isdisjoint({"value", "value_base64", "sensitive"})
    return "key" in names and has_value and has_metadata and names <= _FIELDS


def parse(document: bytes) -> Export:
    """Parse the output of ``kvnode kv export`` or ``consul kv export``, or the response to ``GET
    ?recurse``.

    If a key appears twice, the last entry wins. The caller checks ``Export.scoped`` for conflicts.

    Raises:
        ValueError: The document is not an export.
    """
    rows = load_file(document)
    if isinstance(rows, dict):
        rows = [rows]  # one key, as kvnode kv get -o json prints it
    if not isinstance(rows, list):
        raise ValueError("not an array")  # noqa: TRY004  # the input is invalid
    items = [_exported_item(row) or _item(row, at) for at, row in enumerate(rows)]
    export = Export({item.key: item for item in items}.values())
    if any(name.lower() in _SCOPE_FIELDS for name in set().union(*rows)):
        export.scoped = list(zip(map(_scope, rows), items, strict=True))
    return export


def _scope(row: Any) -> str:
    fields = JsonFields(row, "", "")
    return scope_name(*(str(fields.get(name) or "") for name in _SCOPE_FIELDS))


def _exported_item(row: Any) -> Item | None:
    """Convert an entry that is exactly as ``dump`` writes it, several times faster than ``_item``."""
    try:
        key, flags, value = row["key"], row["flags"], row["value"]
        is_plain = len(row) == 3 and key and key.isascii() and type(flags) is int
        if is_plain and 0 <= flags <= UINT64_MAX:
            return Item(key, a2b_base64(value, strict_mode=True), flags)
    except AttributeError, LookupError, TypeError, ValueError:
        pass
    return None


def _item(row: Any, at: int) -> Item:
    if not isinstance(row, dict):
        raise ValueError(f"entry {at} is not an object; {_ARRAY_HINT}")  # noqa: TRY004
    fields = JsonFields(row, "", "")
    key = fields.get("key")
    if not isinstance(key, str) or not key:
        raise ValueError(f"entry {at} has no key; {_ARRAY_HINT}")
    # In the output of `kvnode kv list -o json`, "value" is text and "value_base64" has the bytes.
    name = "value_base64" if "value_base64" in fields else "value"
    if name not in fields and "sensitive" in fields:
        raise ValueError(f"{key}: the value is masked; print the entry again with --show-sensitive")
    if name not in fields:
        raise ValueError(f'{key}: missing value; write an empty one as "value": ""')
    try:
        flags = fields.uint("flags")
    except ValueError as error:
        raise ValueError(f"{key}: flags must be an integer from 0 to 2^64-1") from error
    try:
        ttl = format_duration(parse_duration_ns(given)) if (given := fields.text("ttl")) else ""
    except ValueError as error:
        raise ValueError(f'{key}: ttl must be a duration such as "30s"') from error
    try:
        return Item(fields.text("key"), fields.base64(name), flags, ttl)
    except ValueError as error:
        raise ValueError(f"{key}: the value is not valid base64") from error


def dump(items: Sequence[Item]) -> bytes:
    """Write an export as ``consul kv export`` does. Consul's import ignores the added field ``ttl``."""
    rows = [
        {"key": item.key, "flags": item.flags, "value": base64.b64encode(item.value).decode()}
        | ({"ttl": item.ttl} if item.ttl else {})
        for item in items
    ]
    return json.dumps(rows, indent="\t", ensure_ascii=False).encode() + b"\n"


def dump_pieces(items: Iterable[Item]) -> Iterator[bytes]:
    """Yield the output of ``dump`` in pieces of whole lines, so that memory use stays constant."""
    batch: list[Item] = []
    size = start = 0
    for item in items:
        if size > _PIECE_BYTES:
            yield dump(batch)[start:].removesuffix(b"\n]\n") + b",\n"
            batch, size, start = [], 0, len(b"[\n")
        batch.append(item)
        size += _ROW_BYTES + len(item.key) + len(item.value)
    yield dump(batch)[start:]
