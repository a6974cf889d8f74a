"""What is printed of a result: JSON and tables. Without typer, for commands that must start at once."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from kvnode.cli.streams import say

if TYPE_CHECKING:
    from kvnode.client.results import KVPair, Member

_GAP = "  "


def as_json(document: Any) -> bytes:
    """Return one JSON document for people."""
    return json.dumps(document, indent=2, ensure_ascii=False).encode() + b"\n"


def table(headers: Sequence[str], rows: Iterable[Iterable[object]]) -> bytes:
    """Return aligned columns. A narrow terminal breaks the lines: what is cut could not be copied from it."""
    lines = [list(headers), *([str(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    shown = (map(str.ljust, line, widths) for line in lines)
    return "".join(_GAP.join(line).rstrip() + "\n" for line in shown).encode()


def document(pair: KVPair | None) -> Any:
    """Return a pair as JSON, or null: ``value`` is null where the bytes are no text."""
    if pair is None:
        return None
    try:
        text: str | None = pair.value.decode()
    except UnicodeDecodeError:
        text = None
    known: dict[str, Any] = {
        "key": pair.key,
        "value": text,
        "value_base64": base64.b64encode(pair.value).decode(),
        "flags": pair.flags,
        "create_index": pair.create_index,
        "modify_index": pair.modify_index,
        "lock_index": pair.lock_index,
        "session": pair.session,
    }
    if pair.ttl:
        known["ttl"] = pair.ttl
    return known


def no_such_key(key: str) -> str:
    """Say that there is no such key. Who names a folder may want what is in it."""
    return f"no such key: {key}" + ("; --recurse prints those below it" if key[-1:] == "/" else "")


def deleted(key: str, *, recurse: bool) -> str:
    """Say what was deleted. Who names a folder may take it for all that is in it."""
    return f"deleted {key}" + (
        "; keys below it stay without --recurse" if key[-1:] == "/" and not recurse else ""
    )


def members_shown(found: Sequence[Member], leader: str, *, in_json: bool) -> bytes:
    """Return the cluster's nodes, and who leads. Access rules may hide all of them, which is said.

    Args:
        found: The nodes.
        leader: Its peer address.
        in_json: As JSON, else as a table.
    """
    if in_json:
        return as_json([
            {name: getattr(member, name) for name in member.__dataclass_fields__}
            | {"leader": member.address == leader}
            for member in found
        ])  # fmt: skip
    if not found:  # a cluster has members
        say("kvnode: there is no member that this token may see, or no token was given")
    rows = [
        (m.name, m.address, m.status, _role(m, leader), m.build, m.node_id, m.version)
        for m in found
    ]
    return table(("name", "address", "status", "role", "build", "id", "version"), rows)


def _role(member: Member, leader: str) -> str:
    if member.address == leader:
        return "leader"
    return "read replica" if member.read_replica else ""
