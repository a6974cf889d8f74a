"""Every code block of a procedure is either executed or listed in blocks.toml."""

import pytest

from tests.support.examples import missing_lines
from tests.support.procedures import EXCEPTIONS, INVENTORY, ROOT, Page, code_blocks

PROCEDURES = (
    "README.md",
    *(f"docs/{part}/**/*.md" for part in ("tutorials", "operations", "migrating")),
)


def test_every_block_is_executed_or_listed() -> None:
    """If this fails, execute the new block in its page's test, and then update blocks.toml."""
    executed = {page: entry["blocks"] for page, entry in INVENTORY["executed"].items()}
    pages = {str(path.relative_to(ROOT)) for pattern in PROCEDURES for path in ROOT.glob(pattern)}
    unlisted = {page: len(Page(page).rest()) for page in {*pages, *executed}}
    assert {page: count for page, count in unlisted.items() if count} == executed


@pytest.mark.parametrize("kind", EXCEPTIONS)
def test_every_exception_names_one_block(kind: str) -> None:
    for page, markers in INVENTORY[kind].items():
        blocks = code_blocks(Page(page).text)
        for marker in markers:
            assert sum(marker in block.text for block in blocks) == 1, (page, marker)


def test_listed_tests_exist() -> None:
    tests = [entry["test"] for entry in INVENTORY["executed"].values()]
    tests += [test for markers in INVENTORY["elsewhere"].values() for test in markers.values()]
    assert [test for test in tests if not (ROOT / "tests" / test).exists()] == []


def test_omitted_block_fails_its_page() -> None:
    with pytest.raises(AssertionError, match="not executed"), Page("README.md") as page:
        page.next("make up")


def test_output_may_differ_only_in_spacing_and_varying_parts() -> None:
    assert missing_lines("4\na  b …\nindex 12\n", "400\na b c\nindex 7\n", varying="12") == ["4"]
