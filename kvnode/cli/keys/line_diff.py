"""Compares the lines of two values in O(n log n) time.

``difflib`` takes quadratic time or more, which is most of a minute for a long value with many changes. Long
values therefore get a patience diff. Like that of ``difflib``, it is correct but not always the shortest.
"""

from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from difflib import Match, SequenceMatcher, unified_diff
from typing import Final

_SHORT_LINES_MAX: Final = 500
_DEPTH_MAX: Final = 8
"""Each level of recursion may visit every line. Below this depth, lines count as replaced."""


def unified_lines(old: Sequence[str], new: Sequence[str], names: Sequence[str]) -> Iterator[str]:
    """Yield a unified diff of two different lists of lines."""
    if max(len(old), len(new)) <= _SHORT_LINES_MAX:
        yield from unified_diff(old, new, names[0], names[1])
        return
    yield f"--- {names[0]}\n"
    yield f"+++ {names[1]}\n"
    for hunk in _PatienceMatcher(old, new).get_grouped_opcodes():
        yield f"@@ -{_span(hunk[0][1], hunk[-1][2])} +{_span(hunk[0][3], hunk[-1][4])} @@\n"
        for tag, old_start, old_stop, new_start, new_stop in hunk:
            if tag == "equal":
                yield from (" " + line for line in old[old_start:old_stop])
            else:
                yield from ("-" + line for line in old[old_start:old_stop])
                yield from ("+" + line for line in new[new_start:new_stop])


def _span(start: int, stop: int) -> str:
    if stop == start:
        return f"{start},0"
    return str(stop) if stop == start + 1 else f"{start + 1},{stop - start}"


class _PatienceMatcher(SequenceMatcher[str]):
    """Replaces the search for equal lines, and inherits their grouping into hunks."""

    def __init__(self, old: Sequence[str], new: Sequence[str]) -> None:
        super().__init__()
        self._old = old
        self._new = new

    def get_matching_blocks(self) -> list[Match]:
        """Return the runs of equal lines, followed by an empty one at the end."""
        blocks: list[Match] = []
        for old, new in self._pairs(range(len(self._old)), range(len(self._new)), 0):
            if blocks and old - blocks[-1].a == new - blocks[-1].b == blocks[-1].size:
                blocks[-1] = blocks[-1]._replace(size=blocks[-1].size + 1)
            else:
                blocks.append(Match(old, new, 1))
        return [*blocks, Match(len(self._old), len(self._new), 0)]

    def _pairs(self, old: range, new: range, depth: int) -> Iterator[tuple[int, int]]:
        """Yield the positions of the matching lines of two regions, in ascending order."""
        while old and new and self._old[old[0]] == self._new[new[0]]:
            yield old[0], new[0]
            old, new = old[1:], new[1:]
        suffix = []
        while old and new and self._old[old[-1]] == self._new[new[-1]]:
            suffix.append((old[-1], new[-1]))
            old, new = old[:-1], new[:-1]
        if old and new and depth < _DEPTH_MAX and (anchors := self._anchors(old, new)):
            for in_old, in_new in anchors:
                yield from self._pairs(
                    range(old.start, in_old), range(new.start, in_new), depth + 1
                )
                yield in_old, in_new
                old = range(in_old + 1, old.stop)
                new = range(in_new + 1, new.stop)
            yield from self._pairs(old, new, depth + 1)
        yield from reversed(suffix)

    def _anchors(self, old: range, new: range) -> list[tuple[int, int]]:
        """Pair the lines that occur once in each region, or else the nth occurrences of all lines."""
        positions = defaultdict[str, deque[int]](deque)
        for at in new:
            positions[self._new[at]].append(at)
        counts = Counter(self._old[at] for at in old)
        unique = [at for at in old if counts[self._old[at]] == len(positions[self._old[at]]) == 1]
        pairs = [(at, left.popleft()) for at in unique or old if (left := positions[self._old[at]])]
        return _longest_ascending(pairs)


def _longest_ascending(pairs: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return a longest subsequence whose second numbers ascend."""
    tops: list[int] = []
    piles = []
    for _, number in pairs:
        pile = bisect_left(tops, number)
        tops[pile : pile + 1] = [number]
        piles.append(pile)
    chosen: list[tuple[int, int]] = []
    for pair, pile in zip(reversed(pairs), reversed(piles), strict=True):
        if pile == len(tops) - len(chosen) - 1:
            chosen.append(pair)
    return chosen[::-1]
