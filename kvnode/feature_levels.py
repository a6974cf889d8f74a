"""Feature levels: what a cluster may use, which is what its oldest member understands.

During a rolling update a cluster runs two versions, and the older one stops at an entry that it cannot read.
So everything new that is written to the log or the store, or sent to peers, has a *level*. Each node tells
its peers the highest level that it understands (``LEVEL``). Once all members have understood a higher one for
a while, the leader writes that level into the log (``kvnode.replica.membership.upgrade``), and from that
entry on it is used. Level 0 is what version 0.1.0 understands, which has no notion of levels.

To add something new:

1. Take ``LEVEL`` if no release has it yet; else raise it by one, and name the release in ``RELEASES``.
2. A command: put ``@since(2)`` before its class. A field of a command or record: to the end of its class,
   with a default, and its name into the decorator, ``@since(retries=2)``. It is written only where it is not
   the default, so older nodes read the rest. A new value of an old field: ``@since(mode={Mode.MOVE: 2})``.
3. A kind of frame or Raft message, a method between peers, a table or a form of record: a line in ``LEVELS``
   of its module. A method is asked only of peers whose ``Hello.level`` has it; rows follow from commands, but
   ``RestorePiece`` brings some ready-made: what is new in them waits in ``kvnode.backup.archive.load``.
4. An entry that is to *do* something else than before: let its handler ask ``control.read_level(batch.get)``.
5. Run ``pytest tests/wire_formats``: it prints the lines that ``tests/wire_formats/formats.txt`` lacks.

Nothing else is needed: a request that comes too early is refused on every node, with the names of the members
that are too old (``LevelTooLow``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, TypeVar, get_args, get_type_hints

LEVEL: Final = 2
"""The highest level that this build understands; it understands all below."""
RELEASES: Final = {0: "0.1.0", 1: "0.2.0", 2: "0.3.0"}
"""The first release that understands each level."""

T = TypeVar("T", bound=type)


class _Shape(NamedTuple):
    """What is new in a class of values."""

    level: int
    """Of every such value."""
    fields: tuple[tuple[int, int, Any], ...]
    """Of new fields: position, level, default."""
    values: tuple[tuple[int, Mapping[int, int]], ...]
    """Of old fields with new values: position, level of each."""
    written: int
    """Number of fields that are always written."""
    defaults: tuple[Any, ...]
    """Of all fields, by position."""


_SHAPES: Final[dict[type, _Shape]] = {}


def since(level: int = 0, /, **fields: int | Mapping[int, int]) -> Callable[[T], T]:
    """Declare from which level on a class of values, or some of its fields, may be used.

    Args:
        level: Of the class.
        fields: The level of a new field, or of each new value of an old one.
    """

    def declare(kind: T) -> T:
        names: tuple[str, ...] = kind._fields  # type: ignore[attr-defined]  # a NamedTuple
        defaults: dict[str, Any] = kind._field_defaults  # type: ignore[attr-defined]
        new = {name: since for name, since in fields.items() if isinstance(since, int)}
        written = len(names) - len(new)
        assert set(names[written:]) == set(new), "new fields go to the end"
        _SHAPES[kind] = _Shape(
            level,
            tuple([(names.index(name), at, defaults[name]) for name, at in new.items()]),
            tuple(
                [
                    (names.index(name), levels)
                    for name, levels in fields.items()
                    if not isinstance(levels, int)
                ]
            ),
            written,
            tuple(map(defaults.get, names)),
        )
        return kind

    return declare


def is_touched(kind: Any) -> bool:
    """Whether values of a class may need a level above 0: it, or what its fields hold, was declared.

    Others need neither ``level_of`` nor ``as_written``, which saves time on the hot path.
    """
    if kind in _SHAPES:
        return True
    inside = list(get_args(kind))
    if isinstance(kind, type) and hasattr(kind, "_fields"):
        inside += get_type_hints(kind).values()
    return any(map(is_touched, inside))


def level_of(value: object) -> int:
    """Return the level that a value and everything in it needs."""
    if not isinstance(value, tuple):
        return 0
    needed = 0
    for inner in value:
        if isinstance(inner, tuple) and (level := level_of(inner)) > needed:
            needed = level
    shape = _SHAPES.get(type(value))
    if shape is None:
        return needed
    found = [at for position, at, default in shape.fields if value[position] != default]
    found += [levels.get(value[position], 0) for position, levels in shape.values]
    return max(needed, shape.level, *found)


def as_written(value: Any) -> Any:
    """Return a value as plain tuples, without new fields at the end that have their default.

    So an older node can read it, and checksums are the same as without these fields.
    """
    if not isinstance(value, tuple):
        return value
    if type(value) is tuple:
        for inner in value:
            if isinstance(inner, tuple):
                break
        else:
            return value  # there may be thousands of these
    shape = _SHAPES.get(type(value))
    size = len(value)
    if shape is not None:
        while size > shape.written and value[size - 1] == shape.defaults[size - 1]:
            size -= 1
    return tuple(map(as_written, value[:size]))


def release_of(level: int) -> str:
    """Name the releases that understand a level, as far as this release knows."""
    return f"{RELEASES[level]} or newer" if level in RELEASES else f"newer than {RELEASES[LEVEL]}"


def version_of(version: str) -> str:
    """Return the version that a node told; 0.1.0 tells none."""
    return version or RELEASES[0]


def too_old(name: str, version: str, level: int) -> str:
    """Explain that a cluster's level is too high for a node; an empty ``version`` is 0.1.0."""
    return (
        f"{name} runs kvnode {version_of(version)}, and its cluster uses what only kvnode "
        f"{release_of(level)} understands: start that version there"
    )
