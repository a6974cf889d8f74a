"""The limits on regular expressions in requests."""

import pytest

from kvnode.common.gocompat.regexp import PatternBudget, parse_pattern
from kvnode.common.limits import LimitError


@pytest.mark.parametrize(
    "source",
    [r"^geo-db-(.*?)-([^\-]+?)$", r"^[\pL\pN_]+$", r"^[a-z0-9-]{1,63}(\.[a-z0-9-]{1,63}){1,4}$"],
)
def test_ordinary_patterns_are_accepted(source: str) -> None:
    assert PatternBudget().compile(source).size == parse_pattern(source).size


@pytest.mark.parametrize(
    ("sources", "reason"),
    [
        ([r"\pL{40}"], "compiled size"),
        (["a{1000}"] * 6, "compiled size"),
        ([r"\pL" * 300], "Unicode classes"),
        (["(.*)" * 250], "capturing groups"),
        (["a" * 360_000], "total length"),
    ],
)
def test_expensive_patterns_are_rejected(sources: list[str], reason: str) -> None:
    budget = PatternBudget()
    with pytest.raises(LimitError, match=reason):
        list(map(budget.compile, sources))


def test_stored_pattern_above_the_limits_still_matches() -> None:
    assert parse_pattern(r"\pL{6}")("abcdefg") == ("abcdef",)
