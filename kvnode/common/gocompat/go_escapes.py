"""Escapes JSON the way Go's encoder does."""

import re

_ESCAPES = {
    "<": "\\u003c",
    ">": "\\u003e",
    "&": "\\u0026",
    "\u2028": "\\u2028",
    "\u2029": "\\u2029",
}
_TO_ESCAPE = re.compile(r"[<>&\u2028\u2029\ud800-\udfff]")


def _escape(match: re.Match[str]) -> str:
    # A lone surrogate stands for an invalid UTF-8 byte, which Go writes as the replacement character.
    return _ESCAPES.get(match.group(), "\\ufffd")


def html_safe(document: str) -> str:
    """Escape the characters that Go's JSON encoder escapes inside strings."""
    return _TO_ESCAPE.sub(_escape, document)
