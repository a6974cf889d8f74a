"""Wraps the lines of the generated reference pages."""

from __future__ import annotations

import re
import textwrap
from typing import Final

WIDTH: Final = 130
_GLUE: Final = "\0"
_UNBREAKABLE: Final = re.compile(r"`[^`]*`| (?=(?:[-+*=>#]+|\d+[.)])(?: |$))")
"""A code span, or the space before a word that would start a list, quote or heading on a new line."""


def wrap(line: str) -> str:
    """Wrap a paragraph or a list item. Code spans stay on one line."""
    text = line.lstrip(" ").removeprefix("- ")
    marker = line[: len(line) - len(text)]
    return textwrap.fill(
        _UNBREAKABLE.sub(lambda found: found[0].replace(" ", _GLUE), text),
        WIDTH,
        initial_indent=marker,
        subsequent_indent=" " * len(marker),
        break_long_words=False,
        break_on_hyphens=False,
    ).replace(_GLUE, " ")
