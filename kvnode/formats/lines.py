"""Line-based formats: ``.env``, Java's ``.properties`` and ``.ini``.

All functions take and return text with Unix line endings. Names are not split:
``spring.datasource.url`` is one key. The sections of an ``.ini`` file become key prefixes.
"""

from __future__ import annotations

import configparser
import re
from collections.abc import Iterator, Sequence
from typing import Final

from kvnode.formats.items import Item, text_item, within_limit

# -- variables ----------------------------------------------------------------------------------------

_SKIPPED: Final = re.compile(r"[^\S\n]*(?:#[^\n]*)?(?:\n|$)")
_TAIL: Final = r"[ \t]*(?:#[^\n]*)?(?:\n|$)"
_VARIABLE: Final = re.compile(
    r"[ \t]*(?:export[ \t]+)?(?P<name>[A-Za-z_.-][\w.-]*)[ \t]*=(?:"
    rf"[ \t]*'(?P<single>[^']*)'{_TAIL}"
    rf'|[ \t]*"(?P<double>(?:[^"\\]|\\.)*)"{_TAIL}'
    r"|(?P<plain>[^\n]*)(?:\n|$))",
    re.ASCII | re.DOTALL,
)
_REFERENCE: Final = re.compile(r"(?<!\\)\$[{(]")
_ESCAPE: Final = re.compile(r"""\\([\\"'$`nrt\n])""")
_ESCAPED_CHARACTERS: Final = {"n": "\n", "r": "\r", "t": "\t", "\n": ""}


def load_env(text: str) -> list[Item]:
    """Parse ``NAME=value`` lines, with optional quotes and ``export``. If a name repeats, the last one
    wins.

    Raises:
        ValueError: A line is invalid, or contains a reference such as ``${HOME}``.
    """
    found: dict[str, Item] = {}
    at, number = 0, 1
    while at < len(text):
        begin, where = at, f"line {number}"
        if (skipped := _SKIPPED.match(text, at)) and skipped.end() > at:
            at = skipped.end()
            number += text.count("\n", begin, at)
            continue
        line = _VARIABLE.match(text, at)
        if line is None:
            raise ValueError(f"{where} is not NAME=value")
        at = line.end()
        number += text.count("\n", begin, at)
        name = line["name"]
        found[name] = text_item(name, _env_value(line, f"{where}: {name}"))
    return list(found.values())


def _env_value(line: re.Match[str], location: str) -> str:
    if line["single"] is not None:
        return line["single"]
    value = line["double"]
    if value is None:
        value = re.sub(r"(?<![ \t])[ \t]+#.*", "", line["plain"]).strip()
        if value[:1] in ("'", '"'):
            raise ValueError(
                f"{location} has an unterminated quote, or text after the closing quote"
            )
    if _REFERENCE.search(value):
        raise ValueError(
            f"{location} contains a $ reference, which is not expanded; put the value in single "
            "quotes to store it literally"
        )
    if line["double"] is None:
        return value
    return _ESCAPE.sub(lambda escape: _ESCAPED_CHARACTERS.get(escape[1], escape[1]), value)


def dump_env(items: Sequence[Item]) -> str:
    """Write a ``.env`` file that shells, container runtimes and kvnode parse alike, as far as possible."""
    return "".join(f"{item.key}={_env_quoted(item.value.decode())}\n" for item in items)


def _env_quoted(value: str) -> str:
    if re.fullmatch(r"[\w@%+=:,./-]*", value, re.ASCII):
        return value
    if "'" not in value:
        return f"'{value}'"
    return '"' + re.sub(r'([\\"$`])', r"\\\1", value) + '"'


# -- properties ---------------------------------------------------------------------------------------

_PROPERTY: Final = re.compile(
    r"(?P<name>(?:\\.|[^\\\s=:])+)[ \t\f]*(?P<sign>[=:]?)[ \t\f]*(?P<value>.*)", re.DOTALL
)
_PROPERTY_ESCAPE: Final = re.compile(r"\\(?:u([0-9A-Fa-f]{4})|(.))", re.DOTALL)
_CONTROLS: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def load_properties(text: str) -> list[Item]:
    """Parse Java properties. If a name repeats, the last one wins.

    Raises:
        ValueError: A line has neither ``=`` nor ``:``.
    """
    found: dict[str, Item] = {}
    for number, line in _logical_lines(text):
        match = _PROPERTY.fullmatch(line)
        if match is None or not match["sign"]:
            raise ValueError(f"line {number} is not a name followed by = or :")
        name = _unescaped(match["name"])
        found[name] = text_item(name, _unescaped(match["value"]))
    return list(found.values())


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield lines with their numbers. Continuation lines are joined, and comments are skipped."""
    joined, first_line = "", 0
    for number, line in enumerate(text.split("\n"), 1):
        part = line.lstrip(" \t\f")
        if not joined and (not part or part[0] in "#!"):
            continue
        first_line = first_line or number
        backslashes = len(part) - len(part.rstrip("\\"))
        if backslashes % 2:
            joined += part[:-1]
            continue
        yield first_line, joined + part
        joined, first_line = "", 0
    if joined:
        yield first_line, joined


def _unescaped(text: str) -> str:
    def unescape(escape: re.Match[str]) -> str:
        if escape[1]:
            return chr(int(escape[1], 16))
        return _CONTROLS.get(escape[2], escape[2])

    plain = _PROPERTY_ESCAPE.sub(unescape, text)
    # Characters beyond U+FFFF are written as two escapes.
    return plain.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def dump_properties(items: Sequence[Item]) -> str:
    """Write properties in ASCII, which every version of Java reads alike."""
    return "".join(
        f"{_escaped(item.key, ' =:#!')}={_escaped_value(item.value.decode())}\n" for item in items
    )


def _escaped_value(value: str) -> str:
    text = _escaped(value, "")
    return f"\\{text}" if text.startswith(" ") else text


def _escaped(text: str, special: str) -> str:
    names = {sign: f"\\{letter}" for letter, sign in _CONTROLS.items()}
    names |= {sign: f"\\{sign}" for sign in f"\\{special}"}
    plain = "".join(names.get(character, character) for character in text)
    return re.sub(
        r"[^\x20-\x7e]",
        lambda odd: re.sub("(....)", r"\\u\1", odd[0].encode("utf-16-be").hex()),
        plain,
    )


# -- sections -----------------------------------------------------------------------------------------

_TOP: Final = "\0"
"""The name of the implicit section before the first header."""


_QUOTED: Final = re.compile(r"""(["'])(?P<inner>(?:(?!\1)[^\n])*)\1([ \t]*[;#].*)?""")


def unquoted(value: str) -> str:
    """Strip the quotes around a value and any comment after it."""
    quoted = _QUOTED.fullmatch(value)
    return quoted["inner"] if quoted else re.sub(r"(^|(?<![ \t])[ \t]+)[;#].*", "", value)


_OPTION: Final = re.compile(r"(?P<option>[^=:]+)(?P<vi>[=:])\s*(?P<value>.*)")


class _Lines:
    """Feeds lines to configparser, and replaces its pattern for ``name = value``.

    Its own pattern takes quadratic time on a run of spaces, and so does its list of invalid lines. This one
    is linear and stops at the first invalid line.
    """

    def __init__(self, text: str) -> None:
        self._lines = [f"[{_TOP}]", *text.split("\n")]
        self.number = 0
        """The line of the file that is being parsed."""

    def __iter__(self) -> Iterator[str]:
        for self.number, line in enumerate(self._lines):  # noqa: B020
            yield line

    def match(self, line: str) -> re.Match[str]:
        """Split a line as ``RawConfigParser.OPTCRE`` does, or raise ``ValueError`` without quoting it."""
        match = _OPTION.fullmatch(line)
        if match is None:
            raise ValueError(f"line {self.number} is not name = value")
        return match


def load_ini(text: str) -> list[Item]:
    """Read an ``.ini`` file. Quotes around a value and comments after it are not part of the value.

    Raises:
        ValueError: A line is invalid, a name is repeated, or the keys are too long.
    """
    lines = _Lines(text)

    class Parser(configparser.RawConfigParser):
        OPTCRE = lines  # type: ignore[assignment]  # only its method ``match`` is used

        def optionxform(self, optionstr: str) -> str:
            return optionstr  # preserves upper case

    parser = Parser(default_section="\0\0")
    try:
        parser.read_file(lines)
    except configparser.DuplicateSectionError as error:
        duplicate = f"[{error.section}]"
    except configparser.DuplicateOptionError as error:
        duplicate = error.option
    else:
        items = (
            text_item(name if section == _TOP else f"{section}/{name}", unquoted(value))
            for section in parser.sections()
            for name, value in parser.items(section)
        )
        return list(within_limit(items))
    raise ValueError(f"line {lines.number}: {duplicate} appears twice")


def dump_ini(items: Sequence[Item]) -> str:
    """Write an ``.ini`` file. A key's last segment is the option name, and the rest is the section."""
    sections: dict[str, list[str]] = {"": []}
    for item in items:
        section, _, name = item.key.rpartition("/")
        value = item.value.decode()
        value = value.replace("\n", "\n\t") if unquoted(value).strip() == value else f'"{value}"'
        sections.setdefault(section, []).append(f"{name} = {value}")
    parts = [
        "\n".join([*([f"[{section}]"] if section else []), *lines])
        for section, lines in sections.items()
        if lines
    ]
    return "\n\n".join(parts) + "\n"
