"""The generated reference page of the command line."""

from pathlib import Path

from scripts.cli_docs import markdown

PAGE = Path(__file__).parents[2] / "docs/reference/cli.md"


def section(page: str, heading: str) -> str:
    return page.partition(f"## {heading}\n")[2].partition("\n##")[0]


def test_reference_page_is_current() -> None:
    assert PAGE.read_text() == markdown(), "run: make docs"


def test_shared_options_are_listed_once_unless_a_command_redefines_them() -> None:
    page = markdown()
    assert page.count("- `--http-addr`: ") == 1
    assert "- `--timeout`: Timeout of each transfer" in section(page, "snapshot commands")
    assert "- Shared: `--source`, `--timeout`\n" in section(page, "kvnode snapshot save")
    assert "- Shared: `--id` (required)\n" in section(page, "kvnode acl binding-rule delete")
    assert "- `--limit`, `-n`: Maximum number of revisions" in section(page, "kvnode kv history")
