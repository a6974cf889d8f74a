"""Formats results as JSON and tables. It does not import typer, so that ``fast_start`` can use it."""

import base64
import json
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from kvnode.cli.hints import hint_fields, hint_undo
from kvnode.cli.streams import one_line, print_failure, print_message, write

if TYPE_CHECKING:
    from kvnode.client.results import KVPair, Member

NOTHING_CHANGED = "nothing changed"
_GAP = "  "
_UNITS = (("d", 86_400), ("h", 3600), ("m", 60), ("s", 1))


def as_json(document: Any) -> bytes:
    """Return an indented JSON document."""
    return json.dumps(document, indent=2, ensure_ascii=False).encode() + b"\n"


def table(headers: Sequence[str], rows: Iterable[Iterable[object]]) -> bytes:
    """Return aligned columns. Cells are never truncated, so they can be copied from a narrow terminal."""
    lines = [list(headers), *([one_line(str(cell)) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    shown = (map(str.ljust, line, widths, strict=True) for line in lines)
    return "".join(_GAP.join(line).rstrip() + "\n" for line in shown).encode()


def as_lines(lines: Iterable[str]) -> bytes:
    """Return exactly one line for each string."""
    return "".join(one_line(line) + "\n" for line in lines).encode(errors="surrogateescape")


def document(pair: KVPair | None) -> Any:
    """Return the JSON form of a pair, or None. Its ``value`` is null if the bytes are not valid UTF-8."""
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
    """Return the message for a missing key, with a hint about ``--recurse`` if it ends in a slash."""
    return f"no such key: {key}" + (
        "; --recurse prints the keys under it" if key[-1:] == "/" else ""
    )


def index_mismatch(verb: str, key: str) -> str:
    """Return the message for a failed compare-and-set. ``verb`` is a participle, such as ``stored``."""
    return f"not {verb}: {key} has a different modify index"


def put_outcome(key: str, written: bool) -> tuple[str, str]:
    """Return the message for a successful put, and the reason if it failed."""
    return f"stored {key}", "" if written else index_mismatch("stored", key)


def report_deleted_key(in_json: bool, key: str, written: bool, existed: bool | None) -> int:
    """Report the deletion of a key, and return the exit code. ``existed`` is None if it is unknown."""
    if not written:
        return report_outcome(in_json, "", index_mismatch("deleted", key))
    hint = "; keys under it are deleted only with --recurse" if key.endswith("/") else ""
    if existed is None:
        return report_outcome(in_json, f"deleted {key} if it existed{hint}")
    return report_effect(in_json, existed, f"deleted {key}{hint}", f"no such key: {key}{hint}")


def report_deleted_prefix(in_json: bool, prefix: str, count: int | None, undo: str) -> int:
    """Report a recursive deletion, and return the exit code. ``count`` is None if it is unknown."""
    scope = f" with the prefix {prefix}" if prefix else ""
    if count is None:
        return report_outcome(in_json, f"deleted any keys{scope}", keys=None, undo=undo)
    done = f"deleted {counted_keys(count)}{scope}"
    return report_effect(
        in_json, count > 0, done, f"there are no keys{scope}", keys=count, undo=undo
    )


def report_effect(in_json: bool, has_changed: bool, done: str, reason: str, **facts: object) -> int:
    """Report a successful write with ``done``, or with the ``reason`` why it changed nothing.

    The JSON document has ``modified``. Returns the exit code.
    """
    message = done if has_changed else f"{NOTHING_CHANGED}: {reason}"
    return report_outcome(in_json, message, "", **facts, modified=has_changed)


def report_outcome(in_json: bool, done: str, refused: str = "", **facts: object) -> int:
    """Report the outcome of a write: the message ``done``, or a JSON document with ``facts``.

    If ``refused`` is set, report that reason instead. The fact ``undo`` is the command that reverts the
    write, and may be empty. Return the exit code.
    """
    undo = str(facts.pop("undo", ""))
    if in_json:
        return write(as_json({"success": not refused, **facts, **hint_fields(undo)})) or int(
            bool(refused)
        )
    if refused:
        return print_failure(refused)
    print_message(done)
    hint_undo(undo)
    return 0


def at_least(age_s: int | None) -> str:
    """Return a lower bound such as ``>=2h5m``, rounded down to two units, or ``unknown`` for None."""
    if age_s is None:
        return "unknown"
    for (unit, size), (next_unit, next_size) in pairwise(_UNITS):
        if age_s >= size:
            return f">={age_s // size}{unit}{age_s % size // next_size}{next_unit}"
    return f">={age_s}s"


def counted_keys(count: int) -> str:
    """Return ``1 key``, ``2 keys`` and so on."""
    return f"{count} key{'' if count == 1 else 's'}"


def format_members(found: Sequence[Member], leader: str, *, in_json: bool) -> bytes:
    """Format the member list. Print a warning if ACLs hide all members.

    Args:
        found: The members.
        leader: The leader's peer address.
        in_json: Whether to return JSON instead of a table.
    """
    if in_json:
        return as_json([
            {name: getattr(member, name) for name in member.__dataclass_fields__}
            | {"leader": member.address == leader}
            for member in found
        ])  # fmt: skip
    if not found:  # a cluster always has members, so ACLs filtered them out
        print_message("kvnode: no member is visible to this token, or no token was given")
    rows = [
        (m.name, m.address, m.status, _role(m, leader), m.node_id, m.version or "-") for m in found
    ]
    return table(("name", "address", "status", "role", "id", "version"), rows)


def _role(member: Member, leader: str) -> str:
    if member.address == leader:
        return "leader"
    return "read-replica" if member.read_replica else "follower"
