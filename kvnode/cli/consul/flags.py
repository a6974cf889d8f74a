"""Parses flags like Go's ``flag`` package: one or two dashes, and ``=`` before a Boolean's value."""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvnode.cli.splitter import BOOLEANS
from kvnode.common.text.decoding import parse_duration_s
from kvnode.errors import BadRequest

HTTP_FLAGS: Final = (
    "http-addr= token= token-file= ca-file= ca-path= client-cert= client-key= tls-server-name= "
    "datacenter= namespace= partition= stale timeout= auth-method= auth-token-file="
)
"""The flags of every command that connects to a node. The last three are kvnode's."""


class NotConsulSyntax(Exception):
    """Consul would reject the command line, so it may be meant for kvnode. Nothing was changed."""


class Flag(NamedTuple):
    """One flag on the command line."""

    name: str
    value: str | None
    """None for a Boolean flag without a value."""
    dashes: str

    def __str__(self) -> str:
        return self.dashes + self.name + ("" if self.value is None else f"={self.value}")


@dataclass(frozen=True, slots=True)
class Line:
    """The flags and arguments of a command. If a flag is repeated, its last value counts."""

    flags: Sequence[Flag]
    arguments: Sequence[str]

    def find(self, name: str) -> Flag | None:
        """Return a flag, or None if it was not given."""
        return next((flag for flag in reversed(self.flags) if flag.name == name), None)

    def has_any(self, names: Collection[str]) -> bool:
        """Whether one of the flags was given."""
        return any(flag.name in names for flag in self.flags)

    def has_two_dashes(self, name: str) -> bool:
        """Whether a flag is spelled as in kvnode's manual, which decides between conflicting meanings."""
        return (flag := self.find(name)) is not None and flag.dashes == "--"

    def text(self, name: str, default: str = "") -> str:
        """Return the value of a flag."""
        flag = self.find(name)
        return default if flag is None or flag.value is None else flag.value

    def texts(self, name: str) -> list[str]:
        """Return all values of a repeatable flag."""
        return [flag.value or "" for flag in self.flags if flag.name == name]

    def is_on(self, name: str, *, default: bool = False) -> bool:
        """Return the value of a Boolean flag."""
        if self.find(name) is None:
            return default
        value = BOOLEANS.get(self.text(name, "true").lower())
        if value is None:
            raise BadRequest(f"-{name} must be true or false")
        return value

    def number(self, name: str, default: int = 0) -> int:
        """Return the value of an unsigned integer flag, which may be hexadecimal or octal as in Go."""
        text = self.text(name, str(default))
        try:
            number = int(text, 8 if text.isdigit() and text[0] == "0" else 0)
        except ValueError:
            number = -1
        if not 0 <= number < 2**64:
            raise BadRequest(f"-{name} must be an unsigned 64-bit integer")
        return number

    def seconds(self, name: str, default: float = 0, least: float = 0) -> float:
        """Return the value of a duration flag. A bare number is in seconds."""
        text = self.text(name, str(default))
        try:
            seconds = float(text) if text[-1:].isdigit() else parse_duration_s(text)
        except ValueError:
            seconds = -1
        if seconds < least:
            raise BadRequest(f"-{name} must be a duration of at least {least:g}s, such as 1m30s")
        return seconds

    def argument(self, position: int) -> str:
        """Return an argument, or an empty string if there are fewer."""
        return self.arguments[position] if position < len(self.arguments) else ""


class ConsulCommand(NamedTuple):
    """A command of Consul's whose flags or output differ from those of kvnode's command."""

    run: Callable[[Line], int]
    """Returns the exit code. It raises ``NotConsulSyntax`` only before it reads input or changes anything."""
    flags: str = ""
    """The names of its flags, separated by spaces. Those that take a value end in ``=``."""
    arguments: str = ""
    """The names of its arguments, separated by spaces. A final ``...`` stands for any number."""
    connects: bool = True

    @property
    def all_flags(self) -> list[str]:
        """The command's own flags, followed by the connection flags."""
        return [*self.flags.split(), *(HTTP_FLAGS.split() if self.connects else ())]

    def parse(self, words: Sequence[str]) -> Line:
        """Parse the words after the command's name."""
        most = len(words) if self.arguments.endswith("...") else len(self.arguments.split())
        return parse(words, self.all_flags, most)


def names_of(flags: Iterable[str]) -> set[str]:
    """Return the names of flags without the ``=`` that marks a value."""
    return {flag.rstrip("=") for flag in flags}


def parse(words: Sequence[str], names: Collection[str], arguments_max: int) -> Line:
    """Separate flags from arguments. Flags precede the first argument, or follow the last possible one.

    Raises:
        NotConsulSyntax: A flag is unknown or lacks its value, or there are too many arguments. The message
            quotes no word, because it may be a secret.
    """
    flags: list[Flag] = []
    arguments: list[str] = []
    rest = iter(words)
    for word in rest:
        if 0 < len(arguments) < arguments_max or word == "-" or not word.startswith("-"):
            arguments.append(word)
            continue
        if word == "--":
            arguments += rest
            break
        dashes = "--" if word.startswith("--") else "-"
        name, equals, attached = word[len(dashes) :].partition("=")
        value = attached if equals else None
        if name[1:].isdigit():  # kvnode's -n3
            name, value = name[0], name[1:]
        if name not in names:
            if f"{name}=" not in names:
                raise NotConsulSyntax("a flag is unknown, or cannot be combined with the others")
            if value is None and (value := next(rest, None)) is None:
                raise NotConsulSyntax(f"-{name} requires a value")
        flags.append(Flag(name, value, dashes))
    if len(arguments) > arguments_max:
        counts = f"got {len(arguments)}, expected at most {arguments_max}"
        raise NotConsulSyntax(f"too many arguments ({counts})")
    return Line(flags, arguments)
