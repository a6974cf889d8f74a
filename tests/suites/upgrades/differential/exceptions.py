"""Reads ``exceptions.txt``, whose header describes its format."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

FILE: Final = Path(__file__).with_suffix(".txt")
_REASONS: Final = ("wrong result: ", "security hole: ", "releases disagree: ")


def apply(text: str, version: str, differences: Iterable[str]) -> tuple[list[str], list[str]]:
    """Return the differences that no line allows, and the lines and alternatives that allow nothing.

    Args:
        text: The content of the exceptions file.
        version: The release that was compared.
        differences: Each as ``CASE :: CHANGE``.
    """
    remaining, unused = list(differences), []
    for releases, pattern in lines(text):
        if version not in releases:
            continue
        expression, alternatives = _compiled(pattern)
        matches = {each: match for each in remaining if (match := expression.fullmatch(each))}
        remaining = [each for each in remaining if each not in matches]
        if not matches:
            unused.append(pattern)
            continue
        unused += [
            f"{alternative} in {pattern}"
            for group, alternative in enumerate(alternatives, 1)
            if all(match[group] is None for match in matches.values())
        ]
    return remaining, unused


def lines(text: str) -> list[tuple[list[str], str]]:
    """Return the releases and the ``CASE :: CHANGE`` pattern of each line."""
    parsed = []
    for line in text.splitlines():
        if line and not line.startswith("#"):
            releases, case, change, reason = line.split(" :: ")
            assert reason.startswith(_REASONS), (
                f"the reason must start with one of {_REASONS}: {line}"
            )
            assert "…" not in (case[0], change[0]), (
                f"a pattern must not start with a wildcard: {line}"
            )
            parsed.append((releases.split(), f"{case} :: {change}"))
    return parsed


def _compiled(pattern: str) -> tuple[re.Pattern[str], list[str]]:
    """Translate a pattern to a regular expression with one group for each alternative."""

    def translated(part: str) -> str:
        return ".*".join(map(re.escape, part.split("…")))

    parts, alternatives = re.split(r"<([^<>]*\|[^<>]*)>", pattern), []
    for position, part in enumerate(parts):
        if position % 2:
            alternatives += part.split("|")
            parts[position] = "(?:(" + ")|(".join(map(translated, part.split("|"))) + "))"
        else:
            parts[position] = translated(part)
    return re.compile("".join(parts)), alternatives
