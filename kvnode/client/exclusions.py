"""The keys and folders that a plan leaves alone."""

import re
from collections.abc import Iterable, Sequence
from fnmatch import translate
from typing import Final

_WILDCARD: Final = re.compile(r"[*?[]")
_OTHER_SYNTAX: Final = re.compile(r"[{|^$\\,]|/\.\*")
"""Matches a regular expression, a list or a shell's braces."""


class Exclusions:
    """Full names of keys and folders. The part after the prefix may also be a pattern of ``fnmatch``."""

    def __init__(self, prefix: str, names: Iterable[str], unmatched: Iterable[str] = ()) -> None:
        self.names = tuple(sorted(names))
        self.unmatched = tuple(unmatched)
        """The names that select no key of the source or the target."""
        self._prefix = prefix
        self._folders = tuple(name.removesuffix("/") + "/" for name in self.names)
        relative = [name.removeprefix(prefix) for name in self.names]
        self._patterns = [name for name in relative if _WILDCARD.search(name)]
        forms = [form for name in self._patterns for form in (name, name.removesuffix("/") + "/*")]
        self._matcher = re.compile("|".join(map(translate, forms))) if forms else None

    @classmethod
    def of(
        cls, given: Iterable[str], prefix: str, source_prefix: str, keys: Sequence[str]
    ) -> Exclusions:
        """Resolve names that are relative, or under either prefix, against the keys of both sides."""
        names, unmatched = set[str](), set[str]()
        for name in given:
            relative = {
                name.lstrip("/").removeprefix(start) for start in ("", prefix, source_prefix)
            }
            readings = sorted((prefix + each for each in relative), key=len)
            if prefix[-1:] not in ("", "/") and not is_within(name, prefix):
                readings.insert(0, f"{prefix}/{name.lstrip('/')}")
            matched = [full for full in readings if any(map(cls(prefix, [full]).covers, keys))]
            # Every reading that matches counts, because excluding too little could copy a wrong value.
            names.update(readings[:1], matched)
            if not matched:
                unmatched.add(readings[0])
        return cls(prefix, names, sorted(unmatched))

    def covers(self, key: str) -> bool:
        """Whether a key is excluded."""
        if key in self.names or key.startswith(self._folders):
            return True
        return bool(self._matcher and self._matcher.match(key.removeprefix(self._prefix)))

    def whole_prefixes(self) -> list[str]:
        """Return prefixes under which every key is excluded."""
        starts = [name[:-1] for name in self._patterns if name.endswith("*")]
        return [*self._folders, *(self._prefix + s for s in starts if not _WILDCARD.search(s))]

    def doubts(self) -> list[str]:
        """Describe the names that were probably meant to match by another syntax."""
        return [
            f"the exclusion {name} matches no key; a pattern may have only *, ? and [a-z]"
            for name in self.unmatched
            if _OTHER_SYNTAX.search(name.removeprefix(self._prefix))
        ]


def is_within(key: str, name: str) -> bool:
    """Whether a key has a name, or is in the folder of that name."""
    return key == name or key.startswith(name.removesuffix("/") + "/")
