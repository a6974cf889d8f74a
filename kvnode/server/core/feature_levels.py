"""Feature levels: a cluster uses only the features that its oldest member supports.

During a rolling update a cluster runs two versions, and the older one stops at any entry that it cannot
decode. Everything new in the log, the store or the peer protocol therefore has a *level*. Each node
announces the highest level that it supports (``LEVEL``). Once all members have supported a higher level
for some time, the leader writes that level to the log (``replica.membership.operation.upgrade``), and
it is in effect from that entry on. Level 0 is version 0.1.0, which predates feature levels.

A node serves only at the level of the previous release (``LEVEL_FLOOR``) or above, and refuses peers that do
not support it (``replica.membership.operation.level_floor``). Code that creates entries or talks to
peers may therefore assume the floor. Code that applies entries or reads stored data must handle every level.

To add a feature:

1. Add it to ``features`` with ``LEVEL``. If that level is released, first add the next release to
   ``RELEASES``.
2. For a command, decorate its class with ``@since(Feature.X)``. For a field of a command or record, append it
   to the class with a default, and name it in the decorator: ``@since(retries=Feature.X)``. The field is
   omitted while it has its default, so older nodes can read the rest. For a new value of an existing field,
   write ``@since(mode={Mode.MOVE: Feature.X})``. For a peer method, pass the feature to ``PeerMethod``.
3. Before you use a new frame type, Raft message, table or record format, compare the level of the peer or the
   store with ``Feature.X.level``. Rows normally result from commands, but ``RestorePiece`` carries encoded
   rows, so ``kvnode.server.api.backup.restore`` must check their level.
4. To change the effect of an existing entry, check ``read_level(batch.get)`` in its handler.
5. Run ``pytest tests/suites/wire_formats``, which prints the lines to add to its ``formats.txt``.

Nothing else is needed. Until the level is in effect, every node rejects the request with
``LevelTooLow``, which names the outdated members.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, get_args, get_type_hints

from kvnode.server.core.features import RELEASES, Feature

LEVEL: Final = max(RELEASES)
"""The highest level that this build supports. It applies the log entries of all lower levels."""
LEVEL_FLOOR: Final = 8
"""The lowest level at which this build serves clients and accepts peers: that of the previous release."""


class _Shape(NamedTuple):
    """The levels that ``since`` has declared for one class."""

    level: int
    """The level that every instance requires."""
    fields: tuple[tuple[int, int, Any], ...]
    """The position, level and default of each new field."""
    values: tuple[tuple[int, Mapping[int, int]], ...]
    """For each existing field with new values, its position and the level of each such value."""
    written: int
    """Number of fields that are always written."""
    defaults: tuple[Any, ...]
    """The defaults of all fields, by position."""


_SHAPES: Final[dict[type, _Shape]] = {}


def since[T: type](
    feature: Feature | None = None, /, **fields: Feature | Mapping[int, Feature]
) -> Callable[[T], T]:
    """Declare the feature that a ``NamedTuple`` class, or some of its fields, requires.

    Args:
        feature: The feature of the class itself.
        fields: The feature of a new field, or a mapping from new values of an existing field to features.
    """

    def declare(kind: T) -> T:
        names: tuple[str, ...] = kind._fields  # type: ignore[attr-defined]  # a NamedTuple
        defaults: dict[str, Any] = kind._field_defaults  # type: ignore[attr-defined]
        new = {name: each.level for name, each in fields.items() if isinstance(each, Feature)}
        written = len(names) - len(new)
        assert set(names[written:]) == set(new), "new fields go to the end"
        _SHAPES[kind] = _Shape(
            feature.level if feature else 0,
            tuple([(names.index(name), at, defaults[name]) for name, at in new.items()]),
            tuple(
                [
                    (names.index(name), {value: each.level for value, each in values.items()})
                    for name, values in fields.items()
                    if not isinstance(values, Feature)
                ]
            ),
            written,
            tuple(map(defaults.get, names)),
        )
        return kind

    return declare


def may_need_level(kind: Any) -> bool:
    """Whether instances of a class may require a level above 0, directly or through a nested type.

    Other classes need neither ``level_of`` nor ``as_written``, which saves time on the hot path.
    """
    if kind in _SHAPES:
        return True
    inside = list(get_args(kind))
    if isinstance(kind, type) and hasattr(kind, "_fields"):
        inside += get_type_hints(kind).values()
    return any(map(may_need_level, inside))


def level_of(value: object) -> int:
    """Return the highest level that a value or any nested value requires."""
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
    """Convert a value to plain tuples, omitting trailing new fields that have their default.

    Older nodes can decode the result, and its checksum is the same as before the fields were added.
    """
    return _written_fields(value) if isinstance(value, tuple) else value


def _written_fields(value: tuple[object, ...]) -> tuple[object, ...]:
    size = len(value)
    shape = _SHAPES.get(type(value))
    if shape is not None:
        written, defaults = shape.written, shape.defaults
        while size > written and value[size - 1] == defaults[size - 1]:
            size -= 1
    fields = value[:size]
    for inner in fields:
        if isinstance(inner, tuple) and inner:
            return tuple([as_written(each) for each in fields])
    return fields


def release_of(level: int) -> str:
    """Describe the releases that support a level, such as "0.2.0 or newer"."""
    return f"{RELEASES[level]} or newer" if level in RELEASES else f"newer than {RELEASES[LEVEL]}"


def version_of(version: str) -> str:
    """Return the version that a node reported, or 0.1.0, which reports none."""
    return version or RELEASES[0]


def version_too_old_message(name: str, version: str, level: int) -> str:
    """Return the error message for a node that does not support ``level``, which is at least the floor.

    An empty ``version`` means 0.1.0.
    """
    remedy = "start that version there"
    if level == LEVEL_FLOOR:
        remedy = (
            "stop every node of an older version, then start the new version on the same data (Upgrade "
            "from an older release in docs/operations/upgrades.md)"
        )
    return f"{name} runs kvnode {version_of(version)}, but its peers need {release_of(level)}: {remedy}"
