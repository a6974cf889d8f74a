"""Answers as plain values, and the JSON that Consul's clients expect.

Nothing here knows a server library. A ``Response`` carries its header lines as ready bytes, so that
the lean path only joins them, and the other shell splits them again (``header_pairs``).
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final, final

from kvnode.net.error_codes import ERROR_HEADER, ErrorCode, default_code

VARY: Final = b"Vary: Accept-Encoding\r\nX-Consul-Default-ACL-Policy: allow\r\n"
"""On every answer under ``/v1``."""

JSON_TYPE: Final = b"Content-Type: application/json\r\n"
TEXT_TYPE: Final = b"Content-Type: text/plain; charset=utf-8\r\n"
HTML_TYPE: Final = b"Content-Type: text/html; charset=utf-8\r\n"
RETRY_AFTER: Final = b"Retry-After: 1\r\n"
"""Seconds. A leader is usually elected within one or two."""

_ERROR_NAME: Final = ERROR_HEADER.encode() + b": "
_ERROR_HEADS: Final = {code: b"%b%b\r\n" % (_ERROR_NAME, code.encode()) for code in ErrorCode}
_DEFAULT_ERROR_HEADS: Final = {
    status: _ERROR_HEADS[default_code(status)] for status in range(400, 600)
}


def error_head(code: ErrorCode) -> bytes:
    """Return the ``X-Kvnode-Error`` header line for a code."""
    return _ERROR_HEADS[code]


@final
class Response:
    """One answer; never changed. No named tuple: compiled, one of those takes seven times as long to make."""

    __slots__ = ("body", "head", "status")

    def __init__(self, status: int, head: bytes = b"", body: bytes = b"") -> None:
        """``head``: header lines, each ended by CRLF. Without Content-Length, Connection, Date, Server and
        X-Kvnode-Node: the shell adds those.
        """
        if status >= 400 and _ERROR_NAME not in head:
            head += _DEFAULT_ERROR_HEADS[status]
        self.status: Final = status
        self.head: Final = head
        self.body: Final = body


_STATUS_LINES: Final = {
    status.value: b"HTTP/1.1 %d %b\r\n" % (status.value, status.phrase.encode())
    for status in HTTPStatus
}


def encode(response: Response, more: bytes) -> bytes:
    """Put an answer into bytes, with ``more`` header lines."""
    line, head, body = _STATUS_LINES[response.status], response.head, response.body
    return b"%b%b%bContent-Length: %d\r\n\r\n%b" % (line, head, more, len(body), body)


def encode_head(response: Response, more: bytes) -> bytes:
    """Do so without the body: a large one is better sent as it is than copied."""
    line = _STATUS_LINES[response.status]
    return b"%b%b%bContent-Length: %d\r\n\r\n" % (line, response.head, more, len(response.body))


def denying(head: bytes) -> bytes:
    """Return header lines for a node whose access rules deny what they do not name."""
    return head.replace(b"-ACL-Policy: allow\r", b"-ACL-Policy: deny\r", 1)


Respond = Callable[[Response], None]
"""Takes the answer; called exactly once."""


def header_pairs(head: bytes) -> list[tuple[str, str]]:
    """Split ready header lines into names and values."""
    lines = head.decode("latin-1").split("\r\n")
    return [(name, value) for name, _, value in (line.partition(": ") for line in lines) if name]


def text(status: int, body: str, *, head: bytes = b"", v1: bool = True) -> Response:
    """Make a plain text answer, without a newline at the end."""
    prefix = VARY if v1 else b""
    return Response(status, prefix + TEXT_TYPE + head, body.encode("utf-8", "replace"))


def own_text(status: int, body: str, *, head: bytes = b"") -> Response:
    """Make a plain text answer of our own routes: one line for people, ended by a newline."""
    return text(status, body + "\n", head=head, v1=False)


def json_answer(value: Any, *, status: int = 200, head: bytes = b"") -> Response:
    """Make a JSON answer under ``/v1``; members keep the order of ``value``."""
    return Response(status, VARY + JSON_TYPE + head, dump_json(value))


_ESCAPES = {
    "<": "\\u003c",
    ">": "\\u003e",
    "&": "\\u0026",
    "\u2028": "\\u2028",
    "\u2029": "\\u2029",
}
_TO_ESCAPE = re.compile(r"[<>&\u2028\u2029\ud800-\udfff]")
_PLAIN: Final = bytes(
    [byte if 32 <= byte < 127 and byte not in b'"\\<>&' else 32 for byte in range(256)]
)
"""Changes all but ASCII without control characters, quote, backslash and the three that Go escapes."""


_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def _escape(match: re.Match[str]) -> str:
    # A lone surrogate stands for a byte that is no UTF-8; Go writes the replacement character.
    return _ESCAPES.get(match.group(), "\\ufffd")


def html_safe(document: str) -> str:
    """Escape what Go's encoder escapes inside strings."""
    return _TO_ESCAPE.sub(_escape, document)


def dump_json(value: Any) -> bytes:
    """Encode as Go does: compact, UTF-8, ``<``, ``>``, ``&`` and U+2028/9 escaped."""
    return html_safe(_encode(value)).encode()


def json_string(value: bytes) -> bytes:
    r"""Encode bytes as a JSON string; a byte that is no UTF-8 becomes ``\\ufffd``, as in Go."""
    if value.translate(_PLAIN) == value:
        return b'"%b"' % value
    return dump_json(value.decode("utf-8", "surrogateescape"))


def indented(item: bytes, newline: bytes, *, is_member: bool) -> bytes:
    """Indent one item of an array, or one member of an object, without the indent of its first line.

    ``newline``: what its lines begin with.
    """
    around = prettify(b"{%b}" % item if is_member else b"[%b]" % item)
    return around[6:-3].replace(b"\n    ", newline)


def prettify(document: bytes) -> bytes:
    """Indent by four spaces and end with a newline."""
    text = json.dumps(json.loads(document), ensure_ascii=False, indent=4)
    return html_safe(text).encode() + b"\n"


def prettified(response: Response) -> Response:
    """Answer ``?pretty``: indent JSON, unless it was made so, as long lists are."""
    if JSON_TYPE not in response.head or response.body[1:2] == b"\n":
        return response
    return Response(response.status, response.head, prettify(response.body))
