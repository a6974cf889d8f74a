"""A parser for HCL version 1, the language of Consul's configuration files.

The parsers on PyPI do not fit. ``python-hcl2`` reads version 2, which rejects quoted keys (``"zone" =
"a"``), and ``pyhcl``, last released in 2023, silently misreads escapes, octal numbers and bare words.
The language is small and frozen:

    datacenter = "dc1"              # also //, and /* … */
    ports { http = 8500, dns = -1 } # the same as ports = { … }
    key "app/" { policy = "read" }  # the same as key = { "app/" = { … } }
    retry_join = ["a", "b",]
    token = <<EOF                   # <<-EOF strips the indentation of the closing line
    text
    EOF
"""

import re
import sys
from collections.abc import Callable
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
"""One token, after any whitespace and comments. It always matches, and the last group names its kind."""
_PIECE: Final = re.compile(
    r"""\$\{[^{}]*\} | ( (?: \\[0-7]{3} | \\x[0-9a-fA-F]{2} )++ )
    | \\(?: u([0-9a-fA-F]{4}) | U([0-9a-fA-F]{8}) | (.) )""",
    re.VERBOSE,
)
_ESCAPES: Final = {
    "a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "\\": "\\", '"': '"',
}  # fmt: skip
_END: Final = "end"
_VALUES: Final = frozenset({"text", "heredoc", "number"})


Pairs = list[tuple[str, Any]]


def _merge(pairs: Pairs) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        found[name] = _joined(found[name], value) if name in found else value
    return found


def parse_hcl(text: str, object_pairs_hook: Callable[[Pairs], Any] = _merge) -> Any:
    """Parse an HCL document.

    By default each object becomes a dict, and repeated keys are merged as in Consul's configuration: the
    last scalar wins, lists are joined, and objects become a list of objects. ``object_pairs_hook`` replaces
    that step, as in ``json.loads``: it receives all pairs of an object in order.

    Raises:
        ValueError: The text is not valid HCL. The message names the line and column.
    """
    return _Parser(text, object_pairs_hook).parse_object(_END)


class _Parser:
    """A recursive-descent parser with one token of lookahead. A punctuation token is its own kind."""

    def __init__(self, text: str, build_object: Callable[[Pairs], Any]) -> None:
        self._text = text
        self._build_object = build_object
        self._tokens = _TOKEN.finditer(text)
        self._advance()

    def parse_object(self, end: str) -> Any:
        """Parse ``key = value`` and ``key "label" { … }`` up to the token ``end``."""
        pairs: Pairs = []
        while self._kind != end:
            if self._kind not in ("word", "text"):
                self._fail("expected a name")
            name, *labels = self._names()
            if self._kind == "=" and not labels:
                self._advance()
            elif self._kind != "{":
                self._fail(f"expected = or {{ after {name}")
            value = self._parse_value()
            for label in reversed(labels):
                value = self._build_object([(label, value)])
            pairs.append((name, value))
            if self._kind == ",":
                self._advance()
        if end != _END:
            self._advance()
        return self._build_object(pairs)

    def _names(self) -> list[str]:
        names = []
        while self._kind in ("word", "text"):
            names.append(self._value() if self._kind == "text" else self._match["word"])
            self._advance()
        return names

    def _parse_value(self) -> Any:
        if self._kind in _VALUES or self._match["word"] in ("true", "false"):
            value = self._value()
            self._advance()
            return value
        if self._kind == "{":
            self._advance()
            return self.parse_object("}")
        if self._kind != "[":
            self._fail("expected a value; strings need double quotes")
        self._advance()
        items = []
        while self._kind != "]":
            items.append(self._parse_value())
            if self._kind == ",":
                self._advance()
            elif self._kind != "]":
                self._fail("expected a comma or ]")
        self._advance()
        return items

    def _value(self) -> Any:
        """Return the value of the lookahead token."""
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
        """Decode one escape, or a run of byte escapes, which Go reads as UTF-8."""
        run, short, long, letter = piece.groups()
        if run:
            codes = [int(c[1:], 16) if c[0] == "x" else int(c, 8) for c in run.split("\\")[1:]]
            try:
                return bytes(codes).decode()
            except ValueError:
                return "".join(map(chr, codes))
        if short or long:
            code = int(short or long, 16)
            if code > sys.maxunicode:
                self._fail(f"{piece[0]} is not a Unicode character")
            return chr(code)
        if letter is not None and letter not in _ESCAPES:
            self._fail(f"\\{letter} is not a valid escape; write a backslash as \\\\")
        return piece[0] if letter is None else _ESCAPES[letter]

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
    if isinstance(before, dict) and isinstance(value, list):
        return [before, *value]
    if isinstance(before, list) and isinstance(value, list | dict):
        # in place, because copying for each block is quadratic
        before += value if isinstance(value, list) else [value]
        return before
    return [before, value] if isinstance(before, dict) and isinstance(value, dict) else value


_UNREADABLE: Final = {
    "/*": "a comment is not closed",
    "<<": "a heredoc (<<MARK) is not closed by a line with its MARK",
}
_UNREADABLE_TEXT: Final = "invalid HCL, or a string that is not closed on its line"


def _number(text: str) -> int | float:
    digits = text.lstrip("-")
    if digits[:2] in ("0x", "0X"):
        return int(text, 16)
    if not digits.isdigit():
        return float(text)
    return int(text, 8 if digits[0] == "0" else 10)  # as in Go, 010 is eight
