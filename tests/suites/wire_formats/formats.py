"""Lists every wire and storage format, one per line, with its declared feature level.

``python -m tests.suites.wire_formats.formats`` prints the lines that are missing from formats.txt.
"""

import importlib
import inspect
import pkgutil
import re
import sys
from collections.abc import Iterator
from enum import IntEnum
from pathlib import Path
from types import ModuleType
from typing import Any, cast, get_args, get_type_hints

import kvnode.server.core.store
import kvnode.server.replication.disk
from kvnode.server.core import feature_levels
from kvnode.server.core.raft.types import EntryKind
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.permissions import Access
from kvnode.server.core.store.commands.table import KINDS
from kvnode.server.core.store.results import Refused, Result, TxnOutcome
from kvnode.server.replication.replica.methods import METHODS
from kvnode.server.replication.transport import codec, framing, handshake

FILE = Path(__file__).with_name("formats.txt")
UNDECLARED = -1
"""The level of a format that has no declaration. It takes its level from formats.txt, or else 0."""
FORMS = ("VERSION", "FORMAT", "TIMED", "MAGIC", "KEY")
"""A constant with one of these words in its name identifies an encoding."""
FORMER_NAMES = {
    "Idempotent": "Once",
    "ReapIdempotencyKeys": "ReapOnce",
    "ReapTombstones": "ReapGraves",
    "TxnError": "Problem",
    "TxnError.reason": "Problem.trouble",
    "TxnErrorReason": "Trouble",
    "TxnOutcome.errors": "TxnOutcome.problems",
    "Refused.reason": "Refused.why",
    "RefusalReason": "Why",
    "PutMode": "Mode",
    "store.commands.acl": "store.acl",
    "store.commands.catalog_rows._ACL_INDEX_KEY": "store.acl._INDEX_KEY",
    "store.commands.cluster": "store.control",
    "store.commands.restore": "store.restore",
    "store.encoding.records": "store.records",
    "store.encoding.catalog": "store.registry_records",
    "store.encoding.history": "store.change_records",
    "store.commands.idempotency": "store.once",
    "store.commands.idempotency.IDEMPOTENCY_VERSION": "store.once.ONCE_VERSION",
    "store.encoding.records.TOMBSTONE_VERSION": "store.records.GRAVE_VERSION",
    "TOMBSTONES": "GRAVES",
    "TOMBSTONE_ORDER": "GRAVE_ORDER",
    "TREE_TOMBSTONES": "TREE_GRAVES",
    "IDEMPOTENCY_KEYS": "ONCE",
    "IDEMPOTENCY_ORDER": "ONCE_ORDER",
    "IDEMPOTENCY_COUNT": "ONCE_COUNT",
}
"""Maps current names to the original names, which formats.txt keeps."""


def modules(package: ModuleType) -> list[ModuleType]:
    found = pkgutil.walk_packages(package.__path__, f"{package.__name__}.")
    return [importlib.import_module(each.name) for each in found if ".rocks" not in each.name]


def values(kind: Any, seen: set[Any]) -> Iterator[tuple[int, str]]:
    """Yield the level and line of each field of a named tuple and of the types nested in it."""
    if kind in seen:
        return
    seen.add(kind)
    for inside in get_args(kind):
        yield from values(inside, seen)
    if not (isinstance(kind, type) and hasattr(kind, "_fields")):
        return
    shape = feature_levels._SHAPES.get(kind)
    new = {position: level for position, level, _ in shape.fields} if shape else {}
    level = shape.level if shape else 0
    for position, name in enumerate(kind._fields):
        yield max(level, new.get(position, 0)), f"field {kind.__name__}.{name}"
    names: dict[str, Any] = {"Command": Command}
    for inside in get_type_hints(kind, vars(sys.modules[kind.__module__]) | names).values():
        yield from values(inside, seen)


def enumerated(kind: type[IntEnum]) -> Iterator[tuple[int, str]]:
    """Yield each value of an enum with the lowest feature level that allows it."""
    new = {
        value: level
        for shape in feature_levels._SHAPES.values()
        for _, declared in shape.values
        for value, level in declared.items()
        if type(value) is kind
    }
    for member in kind:
        yield new.get(member, UNDECLARED), f"value {kind.__name__}.{member.name} {member.value}"


def constants(module: ModuleType) -> Iterator[tuple[int, str]]:
    source = inspect.getsource(module)
    for name, value in vars(module).items():
        is_form = type(value) in (int, bytes) and any(form in name.split("_") for form in FORMS)
        own = is_form and re.search(rf"^{name}(: Final)? = ", source, re.MULTILINE)
        if own and not name.endswith(("_AT", "_MAX", "_BYTES")):
            place = module.__name__.split(".", 3)[3]  # from ``store`` or ``disk`` on
            yield UNDECLARED, f"form {place}.{name} {value!r}"


def as_listed(line: str) -> str:
    """Replace the current names in a line with the names that formats.txt uses."""
    return " ".join(map(_former, line.split(" ")))


def _former(name: str) -> str:
    if name in FORMER_NAMES:
        return FORMER_NAMES[name]
    holder, dot, field = name.rpartition(".")
    return FORMER_NAMES.get(holder, holder) + dot + field


def found() -> list[str]:
    """Return the lines for the current code, in the order of formats.txt."""
    lines: set[tuple[int, str]] = set()
    seen: set[Any] = set()
    for number, kind in KINDS.items():
        shape = feature_levels._SHAPES.get(kind)
        lines.add((shape.level if shape else 0, f"command {number} {kind.__name__}"))
        lines.update(values(kind, seen))
    for kind in (Result, TxnOutcome, Refused):
        lines.update(values(kind, seen))
    store, disk = modules(kvnode.server.core.store), modules(kvnode.server.replication.disk)
    for module in (*store, *disk):
        lines.update(constants(module))
        for value in vars(module).values():
            mine = isinstance(value, type) and value.__module__ == module.__name__
            if mine and issubclass(value, IntEnum) and value is not Access:  # it is never stored
                lines.update(enumerated(value))
    records = cast(ModuleType, importlib.import_module("kvnode.server.core.store.encoding.records"))
    for name, value in vars(records).items():
        if type(value) is bytes and value in records.TABLES:
            lines.add((UNDECLARED, f"table {name} {value.decode()}"))
    for name, value in vars(framing).items():
        bound = name.startswith("_") or name.endswith(("_MAX", "_BYTES"))
        if type(value) is int and name.isupper() and not bound:
            lines.add((UNDECLARED, f"frame {value} {name}"))
    for kind, tag in codec.TAGS.items():
        fields = " ".join(cast(Any, kind)._fields)
        lines.add((UNDECLARED, f"message {tag} {kind.__name__} {fields}"))
    lines.update(enumerated(EntryKind))
    lines.update(enumerated(handshake.Lane))
    levels = {name: method.level or UNDECLARED for name, method in METHODS.items()}
    levels |= dict.fromkeys(("join_hop with a version", "write of a large deletion"), UNDECLARED)
    lines.update((level, f"method {name}") for name, level in levels.items())
    known = (line.partition(" ") for line in FILE.read_text().splitlines())
    listed = {text: int(level) for level, _, text in known}
    named = [(level, as_listed(text)) for level, text in lines]
    final = [(listed.get(text, 0) if at == UNDECLARED else at, text) for at, text in named]
    return [f"{level} {text}" for level, text in sorted(final)]


if __name__ == "__main__":
    known = FILE.read_text().splitlines()
    print("\n".join(line for line in found() if line not in known))
