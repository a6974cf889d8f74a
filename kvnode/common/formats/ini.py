"""``.ini`` files, whose sections become key prefixes.

There is no standard. Without a dialect, ``;`` or ``#`` after whitespace starts a comment, and a line that
could mean two things causes a warning. The writer follows Python's configparser where it can.
"""

import configparser
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kvnode.common.formats import trees
from kvnode.common.formats.items import Item
from kvnode.common.formats.options import IniDialect, ReadOptions

_TOP: Final = "\0"
"""The name of the implicit section before the first header."""
_PYTHON_MARKER: Final = "# dialect: python\n"
"""The first line of an export that only the Python dialect reads correctly."""
_QUOTED: Final = re.compile(r"""(["'])(?P<inner>(?:(?!\1)[^\n])*)\1([ \t]*[;#].*)?""")
_COMMENT: Final = re.compile(r"(?:^|(?<![ \t])[ \t]++)[;#].*", re.MULTILINE)
_OPTION: Final = re.compile(r"(?P<option>[^=:]+)(?P<vi>[=:])\s*(?P<value>.*)")
_STATEMENT: Final = re.compile(r"[\w.\[\]-]++(?: [\w.-]++)*+\s*+(?:=(?!=)|:\s)|\[[^\[\],]+\]$")
"""Matches a line that looks like an option or a header, unlike ``requests>=2`` and ``http://host``."""
_BARE_NAME: Final = re.compile(r"(?P<name>[\w.-]++)(?:\s++[;#].*)?")
_NO_VALUE: Final = "\ud800"
"""The value that the parser receives for a bare name. Decoded text cannot contain it."""
_MARKER: Final = re.compile(r"(?<![^ \t])[;#]")
_HASH_WORD: Final = re.compile(r"#(?:[0-9A-Fa-f]{3,8}(?![\w=])|[0-9]++(?:$|\s++[;#]))")
_NEXT_PAIR: Final = re.compile(r";[A-Za-z][\w ]*+=")
_NUMBER: Final = re.compile(r"[0-9.]++\s++")
_CHOICE: Final = "choose with --ini-dialect python or php"


def unquoted(
    value: str,
    dialect: IniDialect | None = None,
    warn: Callable[[str], object] = lambda _message: None,
) -> str:
    """Strip the quotes around a value and any comment after it."""
    if dialect is IniDialect.python:
        return value
    if quoted := _QUOTED.fullmatch(value):
        return quoted["inner"]
    if dialect is IniDialect.php:
        return _COMMENT.sub(lambda comment: comment[0] if comment[0][0] == "#" else "", value)
    return "\n".join(_without_comment(line, warn) for line in value.split("\n"))


def _without_comment(line: str, warn: Callable[[str], object]) -> str:
    equals, number = line.find("="), _NUMBER.match(line)
    for marker in _MARKER.finditer(line):
        at = marker.start()
        is_spaced, has_pairs = not line[at + 1 : at + 2].strip(), 0 <= equals < at
        if line == marker[0] or (line[0] == marker[0] == "#" and not is_spaced):
            continue  # as in #00aa77
        follows_number = number is not None and number.end() == at
        if (has_pairs and _NEXT_PAIR.match(line, at)) or (
            _HASH_WORD.match(line, at) and not follows_number
        ):
            warn(f"the text after {marker[0]} is part of the value; {_CHOICE}")
            continue
        if not is_spaced or (has_pairs and "=" in line[at:]):
            warn(f"the text after {marker[0]} was removed as a comment; {_CHOICE}")
        return line[:at].rstrip(" \t")
    return line


def _opens_block(value: str) -> bool:
    """Whether indented assignments may belong to this value, as in tox's ``setenv = A=1``."""
    return not value or (_STATEMENT.match(value) is not None and not re.search("[;#]|^\\[", value))


class _Lines:
    """Feeds lines to configparser, and replaces its pattern for ``name = value``.

    Its own pattern takes quadratic time on a run of spaces, and so does its list of invalid lines. This one
    is linear and stops at the first invalid line.
    """

    def __init__(
        self, text: str, dialect: IniDialect | None, warn: Callable[[str], object]
    ) -> None:
        self._warn = warn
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
            self._warn(f"line {self.number} is indented, so it continues a value; {_CHOICE}")
        return is_block

    def match(self, line: str) -> re.Match[str]:
        """Split a line as ``RawConfigParser.OPTCRE`` does, or raise ``ValueError`` without quoting it."""
        match = _OPTION.fullmatch(line)
        if match is None:
            raise ValueError(f"line {self.number} is not name = value; add =, or comment it out")
        return match


def load(text: str, options: ReadOptions) -> list[Item]:
    """Read an ``.ini`` file.

    Raises:
        ValueError: A line is invalid, a name is repeated, or the keys are too long.
    """
    dialect = options.ini_dialect or (IniDialect.python if is_marked(text) else None)
    lines = _Lines(text, dialect, options.warn)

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
            doubts: set[str] = set()
            parsed = None if value == _NO_VALUE else unquoted(value, dialect, doubts.add)
            sections.setdefault(section, {})[name] = parsed
            for doubt in sorted(doubts):
                options.warn(f"{name}: {doubt}")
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
