"""Regular expressions that clients send. The syntax is RE2's, as in Go.

RE2 matches in time proportional to the length of the text times the size of the compiled program, and a short
pattern can compile to a large program. ``PatternBudget`` therefore limits the patterns of each request.
"""

import re
import sys
from functools import lru_cache
from typing import Any, Final

import re2

from kvnode.common import limits

_MEMORY_BYTES: Final = 1 << 20
"""The memory that RE2 may use for a stored pattern, which an older version may have accepted."""
_LIMITED_MEMORY_BYTES: Final = 128 << 10
"""The memory limit for a new pattern. RE2 stops compiling at this size, somewhat above
``REGEX_PROGRAM``.
"""
_TOO_LARGE: Final = "pattern too large"

_GO_REASONS = {
    "missing )": "missing closing )",
    "missing ]": "missing closing ]",
    "no argument for repetition operator": "missing argument to repetition operator",
    "bad repetition operator": "invalid nested repetition operator",
    "invalid repetition size": "invalid repeat count",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "invalid named capture group": "invalid named capture",
    "trailing \\": "trailing backslash at end of expression",
}
"""Go's wording for RE2's error reasons, where the two differ."""


class Pattern:
    """A compiled regular expression."""

    __slots__ = ("_fullmatch", "_search", "groups", "size")

    def __init__(self, compiled: Any) -> None:
        self._search = compiled.search
        self._fullmatch = compiled.fullmatch
        self.groups: int = compiled.groups
        self.size: int = compiled.programsize
        """The number of instructions."""

    def __call__(self, text: str) -> tuple[str, ...]:
        """Return the first match and its groups, or an empty tuple if there is no match."""
        match = self._search(text)
        return () if match is None else (match[0], *[group or "" for group in match.groups()])

    def capture(self, text: str) -> str | None:
        """Return the first group if the pattern matches the whole text, and otherwise None."""
        match = self._fullmatch(text)
        return None if match is None else match[1] or ""

    def cost(self, text: str) -> int:
        """Return the worst-case cost of a search, in the unit of ``limits.MATCH_COST``."""
        return self.size * limits.text_bytes(text)


class LinePattern:
    """A regular expression for bytes that matches within one line, as in grep."""

    __slots__ = ("_search", "length_max", "size")

    def __init__(self, source: str) -> None:
        """Compile a pattern. Use ``line_pattern``, which checks the limits."""
        compiled = _program(source, _MEMORY_BYTES, by_line=True)
        self._search = compiled.search
        self.size: int = compiled.programsize
        """The number of instructions."""
        has_loop = re.search(r"[*+]|,}", re.sub(r"\\.", "", source))
        self.length_max = sys.maxsize if has_loop else self.size + len(source.encode())
        """An upper limit for the bytes of a match. Without a loop, each byte takes an instruction, or is
        part of a literal prefix.
        """

    def find(self, text: bytes, start: int, end: int) -> tuple[int, int] | None:
        """Return the span of the first match in a range. Anchors see the text around the range."""
        match = self._search(text, start, end)
        return None if match is None else (match.start(), match.end())


class PatternBudget:
    """Compiles the patterns of one request, and limits their total cost."""

    def __init__(self) -> None:
        self._length = self._unicode_classes = self._size = 0

    def compile(self, source: str) -> Pattern:
        """Compile a pattern.

        Raises:
            ValueError: The pattern is invalid, or the patterns so far exceed a limit.
        """
        self._length += len(source)
        limits.REGEX_LENGTH.check(self._length)
        # RE2 expands these while it parses, before its memory limit applies.
        self._unicode_classes += source.count("\\p") + source.count("\\P")
        limits.REGEX_UNICODE_CLASSES.check(self._unicode_classes)
        pattern = _compile(source, _LIMITED_MEMORY_BYTES)
        self._size += pattern.size
        limits.REGEX_PROGRAM.check(self._size)
        limits.REGEX_GROUPS.check(pattern.groups)
        return pattern


def parse_pattern(source: str) -> Pattern:
    """Compile a stored pattern. Use ``PatternBudget`` for a pattern in a request.

    Raises:
        ValueError: The pattern is invalid. The message is Go's.
    """
    return _compile(source, _MEMORY_BYTES)


@lru_cache(maxsize=8)
def line_pattern(source: str, *, ignore_case: bool) -> LinePattern:
    """Compile the pattern of a search.

    Raises:
        ValueError: The pattern is invalid, or exceeds a limit.
    """
    PatternBudget().compile(source)
    pattern = LinePattern(("(?im)" if ignore_case else "(?m)") + source)
    limits.REGEX_PROGRAM.check(pattern.size)
    return pattern


@lru_cache(maxsize=32)
def _compile(source: str, memory_bytes: int) -> Pattern:
    return Pattern(_program(source, memory_bytes))


def _program(source: str, memory_bytes: int, *, by_line: bool = False) -> Any:
    options = re2.Options()
    options.log_errors = False
    options.max_mem = memory_bytes
    options.never_nl = options.never_capture = by_line
    try:
        return re2.compile(source, options)
    except (re2.error, UnicodeEncodeError) as error:
        cause = error.args[0] if error.args else error
        text = cause.decode("utf-8", "replace") if isinstance(cause, bytes) else str(cause)
        if text.startswith(_TOO_LARGE):
            limit = limits.REGEX_PROGRAM
            raise limits.LimitError(
                f"{limit.subject} exceeds the limit of {limit.shown()}"
            ) from error
        reason, _, fragment = text.partition(": ")
        raise ValueError(
            f"error parsing regexp: {_GO_REASONS.get(reason, reason)}: `{fragment}`"
        ) from error
