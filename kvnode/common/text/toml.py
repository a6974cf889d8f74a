"""Parses TOML with a limit on dotted keys, whose cost in ``tomllib`` is quadratic in their length."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from typing import Any, Final

from kvnode.common.limits import TOML_KEY_PARTS

_STRING_OR_COMMENT: Final = re.compile(
    r"""
      \"\"\" (?: [^"\\] | \\. | "(?!"") )*+ "{0,5}
    | ''' (?: [^'] | '(?!'') )*+ '{0,5}
    | " (?: [^"\\\n] | \\. )*+ "?
    | ' [^'\n]*+ '?
    | \# [^\n]*+
    """,
    re.DOTALL | re.VERBOSE,
)
"""The closing quotes are optional, so that an unterminated string is scanned only once."""
_KEY_OR_VALUE: Final = re.compile(r"[^=,\n]+")


def parse_toml(text: str, parse_float: Callable[[str], Any] = float) -> dict[str, Any]:
    """Return the tables of a TOML document.

    Raises:
        ValueError: The text is not TOML, or a key has too many parts.
        RecursionError: Arrays or inline tables are nested too deeply.
    """
    for match in _KEY_OR_VALUE.finditer(_STRING_OR_COMMENT.sub("", text)):
        TOML_KEY_PARTS.check(match[0].count(".") + 1)
    return tomllib.loads(text, parse_float=parse_float)
