"""Separates a command's options from its arguments, without importing typer.

Users can write a command in any common style:

- Consul's single dashes (``-http-addr=…``, ``-n=2``, ``-stale=true``) are equivalent to double dashes.
- Options may follow the arguments, unless the arguments are another program's command line.
- Everything after ``--`` is an argument.

An error quotes a word only if it looks like an option name, because any other word may be a secret.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

_NAME = re.compile(r"--?[A-Za-z][A-Za-z0-9_-]{0,40}")
_HINT: Final = "put -- before an argument that begins with a dash"
BOOLEANS: Final = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
"""Values of boolean flags as Go reads them: ``-stale=true``."""


class Option(NamedTuple):
    """The properties of an option that ``split_words`` needs."""

    takes_value: bool
    opposite: str
    """The name of the option that negates this one, or empty."""


class InvalidArguments(Exception):  # reported as a usage error
    """The command line is invalid. The message gives the reason."""


class SplitWords(NamedTuple):
    """The words of one command, separated into options and arguments."""

    options: list[str]
    arguments: list[str]
    ambiguous_option: str
    """An option that is the only word after the first argument, and so may be meant as a value; or
    empty.
    """


def split_words(
    words: Sequence[str],
    options: Mapping[str, Option],
    *,
    mixed: bool,
    any_text: bool = False,
    exact: bool = False,
) -> SplitWords:
    """Separate the words of one command into options and arguments.

    Args:
        words: The words after the command's name.
        options: The command's options, under each of their names.
        mixed: Whether options may follow the first argument.
        any_text: Whether an unknown option after the first argument counts as an argument.
        exact: Whether only an option's own name selects it, because ``options`` lacks some of the command's.

    Raises:
        InvalidArguments: An option is unknown or lacks its value.
    """
    found: list[str] = []
    arguments: list[str] = []
    rest = list(words)
    ambiguous = ""
    while rest:
        word = rest.pop(0)
        if word == "--":
            return SplitWords(found, arguments + rest, "")
        if word == "-" or not word.startswith("-"):
            arguments.append(word)
            if not mixed:
                return SplitWords(found, arguments + rest, "")
            continue
        name, value = _split(word, options)
        option = None if exact and name != word.partition("=")[0] else options.get(name)
        if option is None:
            if any_text and arguments:
                arguments.append(word)
                continue
            raise InvalidArguments(_unknown(name, options))
        if words[-2:] == [*arguments, word]:
            ambiguous = name
        if option.takes_value:
            if value is None and not rest:
                raise InvalidArguments(f"{name} requires a value; {_HINT}")
            found += [name, rest.pop(0) if value is None else value]
        elif value is None or _parse_boolean(name, value):
            found.append(name)
        elif option.opposite:
            found.append(option.opposite)
    return SplitWords(found, arguments, ambiguous if len(arguments) == 1 else "")


def _split(word: str, options: Mapping[str, Option]) -> tuple[str, str | None]:
    """Return the option's full name, and the value attached to it, if any."""
    name, equals, value = word.partition("=")
    for spelling in (name, "-" + name):
        if spelling in options and (len(name) > 2 or spelling == name):
            return spelling, value if equals else None
    if name == "-h":
        return "--help", None
    short = word[:2]
    if not word.startswith("--") and short in options and options[short].takes_value:
        return short, word[2:]
    return name, None


def _parse_boolean(name: str, value: str) -> bool:
    parsed = BOOLEANS.get(value.strip().lower())
    if parsed is None:
        raise InvalidArguments(f"{name} is a boolean flag: its value must be true or false")
    return parsed


def _unknown(name: str, options: Mapping[str, Option]) -> str:
    # Imported here to keep the fast start fast.
    from difflib import get_close_matches

    from kvnode.cli.suggestions import suggest_option

    if not _NAME.fullmatch(name):
        return f"no such option; {_HINT}"
    full = "--" + name.lstrip("-")
    suggestion = suggest_option(full)
    if not suggestion or (suggestion[0] == "-" and suggestion.split()[0] not in options):
        suggestion = next(iter(get_close_matches(full, options, n=1)), "")
    return f"no such option: {name}{f', perhaps {suggestion}' if suggestion else ''}; {_HINT}"
