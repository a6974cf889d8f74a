"""The diff of long values."""

import random
from difflib import unified_diff

import pytest

from kvnode.cli.keys.line_diff import unified_lines

NAMES = ("old", "new")


@pytest.mark.parametrize("distinct", [2, 30, 10**6])
@pytest.mark.parametrize("edits", [1, 20, 500])
def test_diff_turns_the_old_value_into_the_new_one(distinct: int, edits: int) -> None:
    rng = random.Random(edits)
    old = [f"{rng.randrange(distinct)}\n" for _ in range(700)]
    new = old.copy()
    for _ in range(edits):
        at = rng.randrange(len(new))
        new[at : at + rng.randrange(3)] = rng.choices(old, k=rng.randrange(3))
    patched = old.copy()
    for line in list(unified_lines(old, new, NAMES))[2:]:
        if line[0] == "@":
            at = int(line.split()[2].partition(",")[0]) - 1
        if line[0] in " -":
            assert patched.pop(at) == line[1:]
        if line[0] in " +":
            patched.insert(at, line[1:])
            at += 1
    assert patched == new


def test_long_value_has_the_format_of_a_short_one() -> None:
    lines = [f"{number}\n" for number in range(600)]
    for other in ([], ["x\n"], ["x\n", *lines[:300], *lines[302:]]):
        for old, new in ((lines, other), (other, lines)):
            assert list(unified_lines(old, new, NAMES)) == list(unified_diff(old, new, *NAMES))


def test_work_is_proportional_to_the_length() -> None:
    lookups = 0

    class Line(str):
        __slots__ = ()

        def __hash__(self) -> int:
            nonlocal lookups
            lookups += 1
            return super().__hash__()

    old = [Line(f"{number}\n") for number in range(2000)]
    new = [line if number % 2 else Line("x" + line) for number, line in enumerate(old)]
    assert sum(line[0] == " " for line in unified_lines(old, new, NAMES)) == 1000
    assert lookups < 20 * len(old)
