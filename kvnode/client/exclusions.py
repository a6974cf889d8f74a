"""The keys and folders that a plan leaves alone."""

import re
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import translate
from itertools import product
from typing import Final

_WILDCARD: Final = re.compile(r"[*?[]")
_ANY_FOLDERS: Final = re.compile(r"(?<![^/])(?:\*\*/)+")
_OTHER_SYNTAX: Final = re.compile(r"[{|^$\\,]|/\.\*")
"""Matches a regular expression, a list or a shell's braces."""


class Exclusions:
    """Full names of keys and folders. The part after the prefix may also be a pattern; see ``_compile``."""

    def __init__(self, prefix: str, names: Iterable[str], unmatched: Iterable[str] = ()) -> None:
        self.names = tuple(sorted(names))
        self.unmatched = tuple(unmatched)
        """The names that select no key of the source or the target."""
        self._prefix = prefix
        self._folders = tuple(name.removesuffix("/") + "/" for name in self.names)
        relative = [name.removeprefix(prefix) for name in self.names]
        self._patterns = [name for name in relative if _WILDCARD.search(name)]
        forms = [form for name in self._patterns for form in (name, name.removesuffix("/") + "/*")]
        self._matcher = _compile(forms) if forms else None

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
            rests = {*_rests(name.lstrip("/"), prefix), *_rests(name.lstrip("/"), source_prefix)}
            readings = sorted((prefix + each for each in sorted(relative | rests)), key=len)
            if _WILDCARD.match(name):
                readings.insert(0, prefix + name)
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

    def doubts(self, deleted: Sequence[str]) -> list[str]:
        """Describe the unmatched names that were probably meant to match, given a plan's deletions."""
        doubts = []
        for name in self.unmatched:
            relative = name.removeprefix(self._prefix)
            if _OTHER_SYNTAX.search(relative):
                advice = "a pattern may have only *, **/, ? and [a-z]"
            elif key := self._endangered(relative, deleted):
                advice = f"this deletes keys such as {key}, so correct the pattern or remove it"
            else:
                continue
            doubts.append(f"the exclusion {name} matches no key; {advice}")
        return doubts

    def _endangered(self, name: str, deleted: Sequence[str]) -> str:
        """Return a deleted key that a pattern may be meant for. ``jobs/*`` is meant only for ``jobs/``."""
        start, *rest = _WILDCARD.split(name, maxsplit=1)
        folder = start[: start.rfind("/") + 1]
        scope = self._prefix + ("" if self._prefix.startswith(folder) else folder)
        return next((key for key in deleted if key.startswith(scope)), "") if rest else ""


def _compile(patterns: Iterable[str]) -> re.Pattern[str]:
    """Compile patterns of ``fnmatch``, in which ``**/`` also matches no folder at all."""
    forms = list[str]()
    for pattern in patterns:
        first, *others = _ANY_FOLDERS.split(pattern)
        forms += map("".join, product([first], *((part, "*/" + part) for part in others)))
    return re.compile("|".join(map(translate, forms)))


def _rests(pattern: str, prefix: str) -> Iterator[str]:
    """Yield the relative patterns that a pattern for full names amounts to under a prefix.

    Its first segment must end within the prefix, and its rest must select something specific. Otherwise
    ``s*.key`` or ``*/*`` would exclude far more under ``shop/`` than their relative reading does.
    """
    for found in re.finditer(r"[/*]", pattern):
        head, rest = pattern[: found.end()], pattern[found.start() :].removeprefix("/")
        if "/" in head and rest.strip("*/") and _compile([head]).match(prefix) and prefix:
            yield rest


def is_within(key: str, name: str) -> bool:
    """Whether a key has a name, or is in the folder of that name."""
    return key == name or key.startswith(name.removesuffix("/") + "/")
