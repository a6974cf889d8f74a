r"""``.env`` files, which shells and the dotenv libraries of Python and Node.js read differently.

They agree on single quotes, and on double quotes around text without ``"``, ``$``, a backtick or a
backslash. python-dotenv is not used for reading, because it keeps the backslash of ``"\$"``, drops one from
``'\\'``, and does not report which quotes a value had.
"""

import re
from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kvnode.common.formats.items import Item, text_item
from kvnode.common.formats.options import AmbiguousInput, ReadOptions, Variables
from kvnode.common.limits import EXPANDED_VARIABLES

_SKIPPED: Final = re.compile(r"[^\S\n]*(?:#[^\n]*)?(?:\n|$)")
_TAIL: Final = r"[ \t]*(?:#[^\n]*)?(?:\n|$)"
_VARIABLE: Final = re.compile(
    r"[ \t]*(?:export[ \t]+)?(?P<name>[A-Za-z_.-][\w.-]*)[ \t]*=(?:"
    rf"[ \t]*'(?P<single>(?:[^']|'\\'')*+)'{_TAIL}"
    rf'|[ \t]*"(?P<double>(?:[^"\\]|\\.)*)"{_TAIL}'
    r"|(?P<plain>[^\n]*)(?:\n|$))",
    re.ASCII | re.DOTALL,
)
_REFERENCE: Final = (
    r"\$(?:(?P<bare>[A-Za-z_]\w*)"
    r"|\{(?P<braced>\w+)(?:(?P<operator>:?-)(?P<default>[^${}]*))?\}|[{(])"
)
_IN_DOUBLE_QUOTES: Final = re.compile(rf"""\\(?P<escaped>[\\"'$`nrt\n])|{_REFERENCE}""", re.ASCII)
_UNQUOTED: Final = re.compile(rf"\\(?P<escaped>\$)|{_REFERENCE}", re.ASCII)
_ESCAPED_CHARACTERS: Final = {"n": "\n", "r": "\r", "t": "\t", "\n": ""}
_NEEDS_NO_QUOTES: Final = re.compile(r"[\w@%+=:,./-]*", re.ASCII)


# -- reading ------------------------------------------------------------------------------------------


def load(text: str, options: ReadOptions) -> list[Item]:
    """Parse ``NAME=value`` lines, with optional quotes and ``export``. The last duplicate wins.

    Raises:
        ValueError: A line is invalid, or has a reference such as ``${HOME}`` that the options do not resolve.
    """
    found: dict[str, str] = {}
    values = _Values(options, ChainMap(found, dict(options.environment)))
    at, number = 0, 1
    while at < len(text):
        line = _SKIPPED.match(text, at) or _VARIABLE.match(text, at)
        if line is None:
            raise ValueError(f"line {number} is not NAME=value")
        if line.re is _VARIABLE:
            try:
                found[line["name"]] = values.parse(line)
            except ValueError as error:
                kind = AmbiguousInput if isinstance(error, AmbiguousInput) else ValueError
                raise kind(f"line {number}: {line['name']} {error}") from None
        at = line.end()
        number += line[0].count("\n")
    return [text_item(name, value) for name, value in found.items()]


class _Values:
    """Resolves the quotes, escapes and references in the values of one file."""

    def __init__(self, options: ReadOptions, known: Mapping[str, str]) -> None:
        self._variables = options.variables
        self._warn = options.warn
        self._name = ""
        self._known = known
        self._expanded = 0

    def parse(self, line: re.Match[str]) -> str:
        """Return the value of a line, or raise ``ValueError`` with a message that follows its name."""
        self._name = line["name"]
        if line["single"] is not None:
            return line["single"].replace("'\\''", "'")
        if line["double"] is not None:
            return _IN_DOUBLE_QUOTES.sub(self._replace, line["double"])
        value = re.sub(r"(?<![ \t])[ \t]+#.*", "", line["plain"]).strip()
        if value[:1] in ("'", '"'):
            raise ValueError("has an unterminated quote, or text after the closing quote")
        return _UNQUOTED.sub(self._replace, value)

    def _replace(self, match: re.Match[str]) -> str:
        expands = self._variables is Variables.expand
        if match["escaped"] and (expands or match.re is _IN_DOUBLE_QUOTES):
            return _ESCAPED_CHARACTERS.get(match["escaped"], match["escaped"])
        if match["escaped"] or self._variables is Variables.keep:
            return match[0]
        if not expands and match["bare"]:
            self._warn(
                f"{self._name}: $ is stored as written; choose with --variables keep or expand"
            )
            return match[0]
        if not expands:
            raise AmbiguousInput(
                "contains a $ reference; store it as written with --variables keep, or substitute "
                "it with --variables expand"
            )
        name = match["bare"] or match["braced"]
        if not name:
            raise ValueError("has a reference other than $NAME, ${NAME} and ${NAME:-default}")
        value = self._known.get(name)
        if value is None or (not value and match["operator"] == ":-"):
            value = match["default"]
        if value is None:  # the name is omitted, because it may be part of a password
            raise ValueError("refers to a variable that is not set")
        self._expanded += len(value)
        EXPANDED_VARIABLES.check(self._expanded)
        return value


# -- writing ------------------------------------------------------------------------------------------


def dump_portable(items: Sequence[Item]) -> str:
    """Write a file for shells. The dotenv libraries also read every value that ``is_portable``."""
    return _lines(items, _quote_portable)


def is_portable(value: str) -> bool:
    """Whether some quoting of a value means the same to shells and to the dotenv libraries."""
    return _fits_single_quotes(value) or ("'" in value and not re.search(r'["$`\\\r]', value))


def dump_dotenv(items: Sequence[Item]) -> str:
    """Write a file for the dotenv libraries, which is not safe for a shell to run.

    Raises:
        ValueError: No quoting of a value means the same to both libraries.
    """
    return _lines(items, _quote_dotenv)


def dump_shell(items: Sequence[Item]) -> str:
    """Write ``export`` commands for a POSIX shell.

    Raises:
        ValueError: A key is not a valid variable name.
    """
    if not all(item.key.isidentifier() for item in items):
        raise ValueError("invalid variable name")
    return _lines(items, lambda value: "'" + value.replace("'", "'\\''") + "'", "export ")


def _lines(items: Sequence[Item], quote: Callable[[str], str], start: str = "") -> str:
    if any(b"\0" in item.value for item in items):
        raise ValueError("a variable cannot contain a zero byte")
    values = ((item.key, item.value.decode()) for item in items)
    return "".join(
        f"{start}{name}={value if _NEEDS_NO_QUOTES.fullmatch(value) else quote(value)}\n"
        for name, value in values
    )


def _fits_single_quotes(value: str) -> bool:
    # python-dotenv treats a backslash before another one, or before the closing quote, as an escape.
    return not re.search(r"['\r]|\\(\\|\Z)", value)


def _quote_portable(value: str) -> str:
    if "'" not in value:
        return f"'{value}'"
    return '"' + re.sub(r'["$`\\]', r"\\\g<0>", value) + '"'


def _quote_dotenv(value: str) -> str:
    if _fits_single_quotes(value):
        return f"'{value}'"
    if not re.search(r'["\\]', value):
        return '"' + value.replace("\r", "\\r") + '"'
    if value.isprintable() and value == value.strip() and not re.search("^['\"`]|#", value):
        return value
    raise ValueError("no quoting for both libraries")
