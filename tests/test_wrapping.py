"""Wrapping does not change how a page is rendered."""

from pathlib import Path

import pytest

from scripts.wrapping import WIDTH, wrap


@pytest.mark.parametrize("end", ["`a b`", "a - b", "a 1. b"])
def test_line_does_not_break_in_code_or_before_a_list_marker(end: str) -> None:
    start = "  - " + "x" * (WIDTH - 7)
    assert wrap(f"{start} {end}") == f"{start}\n    {end}"


def test_code_that_is_longer_than_a_line_breaks_after_a_comma() -> None:
    first = "x" * (WIDTH - 10)
    assert wrap(f"- `f({first}, a b, cdef)`") == f"- `f({first},\n  a b, cdef)`"


@pytest.mark.parametrize("name", ["cli.md", "python-api.md"])
def test_generated_page_has_no_long_line(name: str) -> None:
    page = (Path(__file__).parents[1] / "docs/reference" / name).read_text()
    assert [line for line in page.splitlines() if len(line) > 140] == []
