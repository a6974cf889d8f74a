"""Extracts the code blocks of the migration pages."""

import re
from pathlib import Path

FOLDER = Path(__file__).parents[3] / "docs/migrating"


def blocks(page: str, heading: str) -> list[str]:
    """Return the fenced blocks of the section whose heading begins with ``heading``."""
    sections = re.split(r"^##+ ", (FOLDER / page).read_text(), flags=re.MULTILINE)
    (section,) = [each for each in sections if each.startswith(heading)]
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)
