"""Collects the parts of an archive that a restore leaves out, so that it can report them."""

from typing import Final, NamedTuple

NAMES_MAX: Final = 1000
"""Names that are listed for one kind and reason. Further records are only counted."""
NAME_CHARACTERS_MAX: Final = 200


class Omission(NamedTuple):
    """Records of one kind that were left out, or changed, for one reason."""

    kind: str
    """A singular noun such as "service", or Consul's name for a record type such as "Intention"."""
    reason: str
    count: int  # type: ignore[assignment]  # a field, not tuple.count
    names: tuple[str, ...]
    """Up to ``NAMES_MAX`` names or IDs; never a secret."""


class Omissions:
    """Groups omitted records by kind and reason, in the order of their first occurrence."""

    def __init__(self, known: tuple[Omission, ...] = ()) -> None:
        """Start with the omissions in ``known``."""
        self._counts = {(one.kind, one.reason): one.count for one in known}
        self._names = {(one.kind, one.reason): list(one.names) for one in known}

    def add(self, kind: str, reason: str, name: str = "") -> None:
        """Record one omission. ``name`` is empty for a record that has none."""
        group = kind, reason
        self._counts[group] = self._counts.get(group, 0) + 1
        names = self._names.setdefault(group, [])
        if name and len(names) < NAMES_MAX:
            # Names come from the archive and end up on terminals, so control characters are replaced.
            short = name[:NAME_CHARACTERS_MAX]
            names.append("".join([each if each.isprintable() else "?" for each in short]))

    def all(self) -> tuple[Omission, ...]:
        """Return one ``Omission`` for each kind and reason."""
        return tuple(
            Omission(*group, count, tuple(self._names[group]))
            for group, count in self._counts.items()
        )
