"""Parses TOML within limits.

In ``tomllib``, the cost of a dotted key is quadratic in its length, and each of its parts takes a kilobyte.
"""

import re
import sys
import tomllib
from collections.abc import Callable
from typing import Any, Final

from kvnode.common.limits import DOCUMENT_NODES, TOML_KEY_PARTS

_VERSION: Final = "1.1" if sys.version_info >= (3, 15) else "1.0 (1.1 is not supported)"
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
_KEY_OR_VALUE: Final = re.compile(r"[^=,\s][^=,\n]*+")


def parse_toml(text: str, parse_float: Callable[[str], Any] = float) -> dict[str, Any]:
    """Return the tables of a TOML document.

    Raises:
        ValueError: The text is not TOML, a key has too many parts, or the document is too large.
        RecursionError: Arrays or inline tables are nested too deeply.
    """
    nodes = 0
    for match in _KEY_OR_VALUE.finditer(_STRING_OR_COMMENT.sub(_placeholder, text)):
        part = match[0]
        dots = part.count(".")
        TOML_KEY_PARTS.check(dots + 1)
        nodes += max(1, dots, part.count("[") + part.count("{"))  # a float has one dot
        DOCUMENT_NODES.check_partial(nodes)
    try:
        return tomllib.loads(text, parse_float=parse_float)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"not TOML {_VERSION}: {error}") from None


def _placeholder(match: re.Match[str]) -> str:
    return "" if match[0].startswith("#") else "s"
