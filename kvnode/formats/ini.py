"""``.ini`` files, whose sections become key prefixes.

There is no standard. Without a dialect, the reader takes what the author evidently meant, and rejects a
line that could reasonably mean two things. The writer follows Python's configparser where it can.
"""

from __future__ import annotations

import configparser
import re
from collections.abc import Iterator, Sequence
from typing import Final

from kvnode.formats import trees
from kvnode.formats.items import Item
from kvnode.formats.options import AmbiguousInput, IniDialect, ReadOptions

_TOP: Final = "\0"
"""The name of the implicit section before the first header."""
_PYTHON_MARKER: Final = "# dialect: python\n"
"""The first line of an export that only the Python dialect reads correctly."""
_QUOTED: Final = re.compile(r"""(["'])(?P<inner>(?:(?!\1)[^\n])*)\1([ \t]*[;#].*)?""")
_COMMENT: Final = re.compile(r"(?:^|(?<![ \t])[ \t]++)[;#](?P<rest>.*)", re.MULTILINE)
_OPTION: Final = re.compile(r"(?P<option>[^=:]+)(?P<vi>[=:])\s*(?P<value>.*)")
_STATEMENT: Final = re.compile(r"[\w.\[\]-]++(?: [\w.-]++)*+\s*+(?:=(?!=)|:\s)|\[[^\[\],]+\]$")
"""Matches a line that looks like an option or a header, unlike ``requests>=2`` and ``http://host``."""
_BARE_NAME: Final = re.compile(r"(?P<name>[\w.-]++)(?:\s++[;#].*)?")
_NO_VALUE: Final = "\ud800"
"""The value that the parser receives for a bare name. Decoded text cannot contain it."""
_COLOUR: Final = re.compile(r"[0-9A-Fa-f]{3,8}\b")


def unquoted(value: str, dialect: IniDialect | None = None) -> str:
    """Strip the quotes around a value and any comment after it.

    Raises:
        ValueError: There is no dialect, and the end of the value may or may not be a comment.
    """
    if dialect is IniDialect.python:
        return value
    if quoted := _QUOTED.fullmatch(value):
        return quoted["inner"]

    def strip(comment: re.Match[str]) -> str:
        rest, is_first = comment["rest"], comment[0][0] in ";#"
        if dialect is IniDialect.php:
            return comment[0] if comment[0][0] == "#" else ""
        if rest[:1].isspace():
            if "=" not in rest or value.find("=", 0, comment.start()) < 0:
                return ""
        elif is_first or not rest[:1].isalpha() or "=" in rest or _COLOUR.match(rest):
            # As in #00aa77, "issue #5" and "a=1 ;b=2". A real comment may still follow.
            return comment[0].removesuffix(rest) + re.sub(r"(?<!\s)\s++[;#]\s.*", "", rest)
        raise AmbiguousInput(
            "may end in a comment; keep it with --ini-dialect python, or remove it with "
            "--ini-dialect php"
        )

    return _COMMENT.sub(strip, value)


def _opens_block(value: str) -> bool:
    """Whether indented assignments may belong to this value, as in tox's ``setenv = A=1``."""
    return not value or (_STATEMENT.match(value) is not None and not re.search("[;#]|^\\[", value))


class _Lines:
    """Feeds lines to configparser, and replaces its pattern for ``name = value``.

    Its own pattern takes quadratic time on a run of spaces, and so does its list of invalid lines. This one
    is linear and stops at the first invalid line.
    """

    def __init__(self, text: str, dialect: IniDialect | None) -> None:
        self._lines = [f"[{_TOP}]", *text.split("\n")]
        self._dialect = dialect
        self.number = 0
        """The line of the file that is being parsed."""

    def __iter__(self) -> Iterator[str]:
        """Yield the lines, of which only the continuations of a value are still indented."""
        depth: int | None = None  # the indentation of the current option
        is_block = False  # whether its value has several lines, or looks like the first of several
        in_section = False  # without this condition, any list of words would be an .ini file
        for self.number, line in enumerate(self._lines):  # noqa: B020
            content, indent = line.strip(), len(line) - len(line.lstrip())
            if not content or content[0] in ";#":
                yield content
            elif depth is not None and indent > depth and self._continues(content, is_block):
                is_block = True
                yield line
            elif in_section and (bare := _BARE_NAME.fullmatch(content)):
                depth = None
                yield f"{bare['name']} = {_NO_VALUE}"
            else:
                in_section |= content[0] == "[" and self.number > 0
                option = None if content[0] == "[" else _OPTION.fullmatch(content)
                depth, is_block = (
                    (indent, _opens_block(option["value"])) if option else (None, False)
                )
                yield content

    def _continues(self, content: str, is_block: bool) -> bool:
        if self._dialect is not None:
            return self._dialect is IniDialect.python
        if not _STATEMENT.match(content):
            return True
        if is_block:
            raise AmbiguousInput(
                f"line {self.number} is indented; continue the value above it with --ini-dialect "
                "python, or start a new key with --ini-dialect php"
            )
        return False

    def match(self, line: str) -> re.Match[str]:
        """Split a line as ``RawConfigParser.OPTCRE`` does, or raise ``ValueError`` without quoting it."""
        match = _OPTION.fullmatch(line)
        if match is None:
            raise ValueError(f"line {self.number} is not name = value; add =, or comment it out")
        return match


def load(text: str, options: ReadOptions) -> list[Item]:
    """Read an ``.ini`` file.

    Raises:
        ValueError: A line is invalid or ambiguous, a name is repeated, or the keys are too long.
    """
    dialect = options.ini_dialect or (IniDialect.python if is_marked(text) else None)
    lines = _Lines(text, dialect)

    class Parser(configparser.RawConfigParser):
        OPTCRE = lines  # type: ignore[assignment]  # only its method ``match`` is used

        def optionxform(self, optionstr: str) -> str:
            return optionstr  # preserves upper case

    parser = Parser(default_section="\0\0")
    try:
        parser.read_file(lines)
    except configparser.DuplicateSectionError as error:
        raise ValueError(
            f"line {lines.number}: [{error.section}] appears twice; merge the two sections"
        ) from None
    except configparser.DuplicateOptionError as error:
        raise ValueError(
            f"line {lines.number}: {error.option} appears twice; rename or remove one"
        ) from None
    sections: trees.Tree = {}
    for section in parser.sections():
        for name, value in parser.items(section):
            try:
                parsed = None if value == _NO_VALUE else unquoted(value, dialect)
                sections.setdefault(section, {})[name] = parsed
            except ValueError as error:
                where = name if section == _TOP else f"{section}/{name}"
                raise AmbiguousInput(f"{where} {error}") from None
    top = sections.pop(_TOP, {})
    # Flattened separately, because an option and a section may have the same name.
    return [_with_own_shape(item) for item in trees.flatten(top) + trees.flatten(sections)]


def _with_own_shape(item: Item) -> Item:
    """Keep only the flags that ``dump`` needs: for a bare name, and for a slash in an option's name."""
    shape = trees.Shape.of(item.flags)
    joined = shape.joined & ~(shape.joined + 1)  # the lowest run of bits, which is the last name
    return item._replace(flags=trees.Shape(joined, is_bare=shape.is_placeholder).flags)


def is_marked(text: str) -> bool:
    """Whether a file declares that it has the Python dialect."""
    return text.lstrip().startswith(_PYTHON_MARKER)


def needs_quotes(value: str) -> bool:
    """Whether a value begins or ends with whitespace, which configparser cannot read in any spelling."""
    return "\n" not in value and value != value.strip()


def dump(items: Sequence[Item]) -> str:
    """Write an ``.ini`` file. A key's last name is the option, and the rest is the section."""
    if any(needs_quotes(item.value.decode()) for item in items):
        return _sections(items, quotes=True)
    text = _sections(items, quotes=False)
    literal = load(text, ReadOptions(ini_dialect=IniDialect.python))
    try:
        is_unambiguous = load(text, ReadOptions()) == literal
    except ValueError:
        is_unambiguous = False
    return text if is_unambiguous else _PYTHON_MARKER + text


def _sections(items: Sequence[Item], *, quotes: bool) -> str:
    sections: dict[str, list[str]] = {"": []}
    for item in items:
        *section, name = (name for name, _ in trees.path_of(item))
        value = item.value.decode()
        if quotes and (needs_quotes(value) or _COMMENT.search(value) or _QUOTED.fullmatch(value)):
            value = f"'{value}'" if '"' in value else f'"{value}"'
        is_bare = section and not value and trees.Shape.of(item.flags).is_bare
        line = name if is_bare else f"{name} = {value}".replace("\n", "\n\t")
        sections.setdefault("/".join(section), []).append(line)
    parts = [
        "\n".join([*([f"[{section}]"] if section else []), *lines])
        for section, lines in sections.items()
        if lines
    ]
    return "\n\n".join(parts) + "\n"
