"""The generated reference page of the command line."""

from __future__ import annotations

from pathlib import Path

from kvnode.cli.documentation import markdown

PAGE = Path(__file__).parents[2] / "docs/reference/cli.md"


def test_reference_page_is_current() -> None:
    assert PAGE.read_text() == markdown(), "run: make docs"


def test_shared_options_are_listed_once_unless_a_command_redefines_them() -> None:
    page = markdown()
    assert page.count("- `--http-addr`: ") == 1
    save = page.partition("## kvnode snapshot save\n")[2].partition("\n## ")[0]
    assert "- `--timeout`: Timeout of each transfer" in save
