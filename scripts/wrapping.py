"""Wraps the lines of the generated reference pages."""

import re
import textwrap
from typing import Final

WIDTH: Final = 130
_GLUE: Final = "\0"
_UNBREAKABLE: Final = re.compile(r"`[^`]*`| (?=(?:[-+*=>#]+|\d+[.)])(?: |$))")
"""A code span, or the space before a word that would start a list, quote or heading on a new line."""


def wrap(line: str) -> str:
    """Wrap a paragraph or a list item. A code span stays on one line if it fits."""
    text = line.lstrip(" ").removeprefix("- ")
    marker = line[: len(line) - len(text)]
    return textwrap.fill(
        _UNBREAKABLE.sub(_glue, text),
        WIDTH,
        initial_indent=marker,
        subsequent_indent=" " * len(marker),
        break_long_words=False,
        break_on_hyphens=False,
    ).replace(_GLUE, " ")


def _glue(found: re.Match[str]) -> str:
    """Join the words of a match. One that is longer than a line can still break after a comma."""
    glued = found[0].replace(" ", _GLUE)
    return glued if len(glued) <= WIDTH else glued.replace("," + _GLUE, ", ")
