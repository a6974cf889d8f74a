"""Reads HCL as Consul does: version 1 of HashiCorp's language, which Consul's configuration is written in.

Its readers on the package index do not fit: ``python-hcl2`` reads version 2, which refuses keys in quotes
(``"zone" = "a"``), and ``pyhcl``, without a release since 2023, silently misreads escapes, octal numbers and
bare words. The language is frozen and small.

    datacenter = "dc1"              # also //, and /* … */
    ports { http = 8500, dns = -1 } # the same as ports = { … }
    key "app/" { policy = "read" }  # the same as key = { "app/" = { … } }
    retry_join = ["a", "b",]
    token = <<EOF                   # <<-EOF takes the indentation of the last line off
    text
    EOF
"""

from __future__ import annotations

import re
from typing import Any, Final, NoReturn

_TOKEN: Final = re.compile(
    r"""
    (?> \s* (?: (?: (?:\#|//)[^\n]* | /\*.*?\*/ ) \s* )* )
    (?: (?P<sign> [=,{}\[\]] )
    | (?P<word> [^\W\d][\w.-]* )
    | (?P<heredoc> <<(?P<dash>-?)(?P<mark>\w+)\r?\n
        (?P<body>(?:[^\n]*\n)*?) (?P<indent>[^\S\n]*)(?P=mark)\r?(?=\n|\Z) )
    | (?P<text> " (?: \$\{[^{}]*\} | \\[^\n] | [^"\\\n][^"\\\n$]* )*+ " )
    | (?P<number> -? (?: 0[xX][0-9a-fA-F]+ | \d+(?:\.\d+)?(?:[eE][+-]?\d+)? ) (?![\w.]) )
    | (?P<end> \Z )
    | (?P<unreadable> ) )
    """,
    re.DOTALL | re.VERBOSE,
)
"""One token, behind any space and comments. It always matches; the last group names its kind."""
_PIECE: Final = re.compile(
    r"\$\{[^{}]*\} | \\(?: ([0-7]{3}) | x([0-9a-fA-F]{2}) | u([0-9a-fA-F]{4}) | U([0-9a-fA-F]{8}) | (.) )",
    re.VERBOSE,
)
_ESCAPES: Final = {
    "a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "\\": "\\", '"': '"',
}  # fmt: skip
_END: Final = "end"
_VALUES: Final = frozenset({"text", "heredoc", "number"})


def parse_hcl(text: str) -> dict[str, Any]:
    """Return the members of a document.

    As in Consul, of a member that is given several times the last one counts, lists are joined, and objects
    become a list of objects.

    Raises:
        ValueError: It is no HCL; the text names line and column.
    """
    return _Parser(text).members(_END)


class _Parser:
    """One token ahead: ``kind`` and ``match``; a sign is its own kind."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._tokens = _TOKEN.finditer(text)
        self._advance()

    def members(self, end: str) -> dict[str, Any]:
        """Read ``key = value`` and ``key "label" { … }`` up to a sign."""
        found: dict[str, Any] = {}
        while self._kind != end:
            if self._kind not in ("word", "text"):
                self._fail("a name was expected")
            name, *labels = self._names()
            if self._kind != "{":
                if labels:
                    self._fail(f"= or {{ must follow {name}")
                self._take("=", f"= or {{ must follow {name}")
            value = self._any()
            for label in reversed(labels):
                value = {label: value}
            found[name] = _joined(found.get(name), value)
            if self._kind == ",":
                self._advance()
        if end != _END:
            self._advance()
        return found

    def _names(self) -> list[str]:
        names = []
        while self._kind in ("word", "text"):
            names.append(self._value() if self._kind == "text" else self._match["word"])
            self._advance()
        return names

    def _any(self) -> Any:
        if self._kind in _VALUES or self._match["word"] in ("true", "false"):
            value = self._value()
            self._advance()
            return value
        if self._kind == "{":
            self._advance()
            return self.members("}")
        if self._kind != "[":
            self._fail("a value was expected; texts stand in double quotes")
        self._advance()
        items = []
        while self._kind != "]":
            items.append(self._any())
            if self._kind != "]":
                self._take(",", "a comma or ] was expected")
        self._advance()
        return items

    def _value(self) -> Any:
        """The value of the token ahead."""
        match self._kind:
            case "text":
                text = self._match["text"][1:-1]
                return _PIECE.sub(self._unescaped, text) if "\\" in text else text
            case "heredoc":
                body, indent = self._match["body"], self._match["indent"]
                lines = body.split("\n")
                if self._match["dash"] and all(line.startswith(indent) for line in lines[:-1]):
                    return "\n".join(line[len(indent) :] for line in lines)
                return body
            case "number":
                return _number(self._match["number"])
            case _:
                return self._match["word"] == "true"

    def _unescaped(self, piece: re.Match[str]) -> str:
        octal, *hexadecimal, letter = piece.groups()
        if octal:
            return chr(int(octal, 8))
        if code := next(filter(None, hexadecimal), None):
            return chr(int(code, 16))
        if letter is not None and letter not in _ESCAPES:
            self._fail(f"\\{letter} is no escape; a backslash is written \\\\")
        return piece[0] if letter is None else _ESCAPES[letter]

    def _take(self, sign: str, otherwise: str) -> None:
        if self._kind != sign:
            self._fail(otherwise)
        self._advance()

    def _advance(self) -> None:
        match = self._match = next(self._tokens)
        kind = match.lastgroup
        self._kind = match["sign"] if kind == "sign" else kind
        if kind == "unreadable":
            self._fail(_UNREADABLE.get(self._text[match.end() :][:2], _UNREADABLE_TEXT))

    def _fail(self, why: str) -> NoReturn:
        start = self._match.start(self._match.lastindex or 0)
        line = self._text.count("\n", 0, start) + 1
        column = start - self._text.rfind("\n", 0, start)
        raise ValueError(f"{why}: line {line} column {column}")


def _joined(before: Any, value: Any) -> Any:
    if isinstance(before, list) and isinstance(value, list | dict):
        before += value if isinstance(value, list) else [value]  # a copy for each would be slow
        return before
    return [before, value] if isinstance(before, dict) and isinstance(value, dict) else value


_UNREADABLE: Final = {
    "/*": "a comment is not closed",
    "<<": "a <<MARK is not closed by a line MARK",
}
_UNREADABLE_TEXT: Final = "this is no HCL, or a text that is not closed on its line"


def _number(text: str) -> int | float:
    digits = text.lstrip("-")
    if digits[:2] in ("0x", "0X"):
        return int(text, 16)
    if not digits.isdigit():
        return float(text)
    return int(text, 8 if digits[0] == "0" else 10)  # as in Go, 010 is eight
