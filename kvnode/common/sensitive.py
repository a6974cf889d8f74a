"""The rules of sensitive marks: which keys a mark covers, and which marks a copy inherits.

A mark only keeps values out of what is displayed. ACLs decide who may read them.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Marks:
    """A set of marks. ``db`` covers the key ``db`` and the folder ``db/``, which covers only the folder."""

    names: frozenset[str] = frozenset()

    def covers(self, key: str) -> bool:
        """Whether a key or a folder is sensitive. The empty name covers everything."""
        names = self.names
        if key in names or "" in names:
            return True
        at = key.find("/") if names else -1
        while at >= 0 and key[:at] not in names and key[: at + 1] not in names:
            at = key.find("/", at + 1)
        return at >= 0

    def over(self, keys: Iterable[str]) -> Marks:
        """Return the marks that cover one of some keys."""
        names = set[str]()
        for key in filter(self.covers, keys):
            ends = [at for at, character in enumerate(key) if character == "/"]
            names.update(("", key), (key[: at + slash] for at in ends for slash in (0, 1)))
        return Marks(self.names & names)

    def __or__(self, other: Marks) -> Marks:
        return Marks(self.names | other.names)

    def moved(self, source: str, target: str) -> Marks:
        """Return the marks of the keys under the prefix ``source``, as if they were under ``target``.

        No mark can express "all keys" for a target that is not a folder, so the caller must check each key.
        """
        folder = source[: source.rfind("/") + 1]
        names = {
            target + name[len(source) :]
            for name in self.names - {folder}
            if name.startswith(source)
        }
        if target[-1:] in ("", "/") and self.covers(folder):
            names.add(target)
        return Marks(frozenset(names))

    def lacking(self, wanted: Marks, keys: Iterable[str] = ()) -> list[str]:
        """Return the marks to add so that ``wanted`` and some keys are covered, without redundant ones."""
        names = set(self.names)
        covered = Marks(names)  # type: ignore[arg-type]  # it grows with the set
        for name in [*sorted(wanted.names - {""}), *keys]:
            if not covered.covers(name):
                names.add(name)
        return sorted(names - self.names)


NO_MARKS: Final = Marks()
EVERYTHING: Final = Marks(frozenset({""}))
