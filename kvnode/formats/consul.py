"""Consul's JSON: an array of keys with their flags, and their values in base64."""

from __future__ import annotations

import base64
import json
from collections.abc import Sequence
from typing import Any, Final

from kvnode.formats.items import Item
from kvnode.gocompat.go_json import Members, load_file

_MEMBERS: Final = frozenset({
    "key", "value", "value_base64", "flags", "createindex", "modifyindex", "lockindex", "create_index",
    "modify_index", "lock_index", "session", "namespace", "partition", "ttl",
})  # fmt: skip


def is_entry(document: Any) -> bool:
    """Whether a JSON object is one key, as ``kvnode kv get -o json`` prints it, and no tree of names."""
    if not isinstance(document, dict):
        return False
    names = {name.lower() for name in document}
    return "key" in names and len(names) > 1 and names <= _MEMBERS


def parse(document: bytes) -> list[Item]:
    """Read an export: of ``kv export``, of ``consul kv export``, or what ``GET ?recurse`` answers.

    If a key appears twice, the last entry counts.

    Raises:
        ValueError: It is not an export.
    """
    rows = load_file(document)
    if isinstance(rows, dict):
        rows = [rows]  # one key, as kvnode kv get -o json prints it
    if not isinstance(rows, list):
        raise ValueError("not an array")  # noqa: TRY004  # what is wrong is the document
    items = [_item(row, at) for at, row in enumerate(rows)]
    return list({item.key: item for item in items}.values())


def _item(row: Any, at: int) -> Item:
    if not isinstance(row, dict):
        raise ValueError(f"entry {at} is no object")  # noqa: TRY004
    members = Members(row, "", "")
    key = members.get("key")
    if not isinstance(key, str) or not key:
        raise ValueError(f"entry {at} has no key")
    # kvnode kv list -o json has the text as value, and the bytes beside it.
    name = "value_base64" if "value_base64" in members else "value"
    if name not in members:
        raise ValueError(f'{key}: there is no value; an empty one is written as "value": ""')
    try:
        flags = members.uint("flags")
    except ValueError as error:
        raise ValueError(f"{key}: flags are a whole number from 0 to 2^64-1") from error
    try:
        return Item(members.text("key"), members.base64(name), flags)
    except ValueError as error:
        raise ValueError(f"{key}: the value is no base64 text") from error


def dump(items: Sequence[Item]) -> bytes:
    """Write an export as ``consul kv export`` does."""
    rows = [
        {"key": item.key, "flags": item.flags, "value": base64.b64encode(item.value).decode()}
        for item in items
    ]
    return json.dumps(rows, indent="\t", ensure_ascii=False).encode() + b"\n"
