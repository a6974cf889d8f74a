"""JSON, with the comments and trailing commas that ``appsettings.json`` and ``tsconfig.json`` allow."""

import json
import re
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from kvnode.common.formats.trees import Tree

# The closing quote and the end of a comment are optional, so that unterminated ones are scanned only once.
_STRING: Final = r'"(?:[^"\\]|\\.)*+"?'
_COMMENT: Final = re.compile(rf"{_STRING}|(//[^\n]*|/\*.*?\*/)|/\*.*", re.DOTALL)
_TRAILING_COMMA: Final = re.compile(rf"{_STRING}|(,)(?=\s*+[\]}}])", re.DOTALL)


def to_standard(text: str) -> str:
    """Remove comments and trailing commas. Line numbers do not change."""

    def blank(match: re.Match[str]) -> str:
        return " " + "\n" * match[1].count("\n") if match[1] else match[0]

    return _TRAILING_COMMA.sub(blank, _COMMENT.sub(blank, text))


def load(text: str) -> Any:
    """Parse standard JSON, keeping numbers as their literal text.

    Raises:
        ValueError: The text is not valid JSON, or repeats a name.
    """
    try:
        return json.loads(
            text, parse_int=str, parse_float=str, parse_constant=str, object_pairs_hook=_unique
        )
    except json.JSONDecodeError as error:
        # Not chained, because the exception contains the document.
        raise ValueError(f"line {error.lineno}, column {error.colno}: {error.msg}") from None


def _unique(pairs: Sequence[tuple[str, Any]]) -> Tree:
    names = dict(pairs)
    if len(names) < len(pairs):
        duplicate = Counter(name for name, _ in pairs).most_common(1)[0][0]
        raise ValueError(f"{duplicate} appears twice")
    return names


def dump(tree: Tree) -> str:
    """Write a JSON document.

    Raises:
        TypeError: A value is binary.
    """
    return json.dumps(tree, indent=2, ensure_ascii=False) + "\n"
