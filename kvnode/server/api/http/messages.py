"""HTTP responses as plain values, and JSON encoded the way Consul encodes it.

This module does not depend on a server library. A ``Response`` holds its header lines as encoded bytes:
the fast path only concatenates them, and the aiohttp server splits them with ``header_pairs``.
"""

import json
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final, final

import orjson

from kvnode.common.gocompat.go_escapes import html_safe
from kvnode.common.net.error_codes import ERROR_HEADER, REASON_HEADER, ErrorCode, default_code
from kvnode.errors import Reason

VARY: Final = b"Vary: Accept-Encoding\r\nX-Consul-Default-Acl-Policy: allow\r\n"
"""The first header lines of every response under ``/v1``."""
_VARY_DENY: Final = VARY.replace(b"allow", b"deny")

JSON_TYPE: Final = b"Content-Type: application/json\r\n"
TEXT_TYPE: Final = b"Content-Type: text/plain; charset=utf-8\r\n"
HTML_TYPE: Final = b"Content-Type: text/html; charset=utf-8\r\n"
RETRY_AFTER: Final = b"Retry-After: 1\r\n"
"""Tells clients to retry after one second, because a leader election usually takes one or two."""

_ERROR_NAME: Final = ERROR_HEADER.encode() + b": "
_ERROR_HEADS: Final = {code: b"%b%b\r\n" % (_ERROR_NAME, code.encode()) for code in ErrorCode}
_DEFAULT_ERROR_HEADS: Final = {
    status: _ERROR_HEADS[default_code(status)] for status in range(400, 600)
}


def error_head(code: ErrorCode, reason: Reason | None = None) -> bytes:
    """Return the header lines for an error's code and its reason."""
    if reason is None:
        return _ERROR_HEADS[code]
    return _ERROR_HEADS[code] + f"{REASON_HEADER}: {reason}\r\n".encode()


def warning_head(warning: str) -> bytes:
    """Return the header line for a warning, or nothing if it is empty."""
    return b"X-Kvnode-Warning: %b\r\n" % warning.encode() if warning else b""


@final
class Response:
    """An immutable HTTP response. It is not a named tuple, which is seven times slower to create when
    compiled.
    """

    __slots__ = ("body", "head", "status")

    def __init__(self, status: int, head: bytes = b"", body: bytes = b"") -> None:
        """Create a response. An error status gets a default ``X-Kvnode-Error`` unless ``head`` has one.

        ``head`` holds header lines that each end with CRLF. The server adds Content-Length, Connection,
        Date, Server and X-Kvnode-Node.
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
    """Serialize a response, with the additional header lines ``more``."""
    line, head, body = _STATUS_LINES[response.status], response.head, response.body
    if response.status == 204 or response.status == 304:  # these have no body (RFC 9110 §8.6)
        return b"%b%b%b\r\n" % (line, head, more)
    return b"%b%b%bContent-Length: %d\r\n\r\n%b" % (line, head, more, len(body), body)


def encode_head(response: Response, more: bytes) -> bytes:
    """Serialize only the status line and headers, so that a large body can be sent without a copy."""
    line = _STATUS_LINES[response.status]
    return b"%b%b%bContent-Length: %d\r\n\r\n" % (line, response.head, more, len(response.body))


def with_deny_policy(head: bytes) -> bytes:
    """Return the header lines with ``X-Consul-Default-Acl-Policy`` set to ``deny``."""
    return _VARY_DENY + head[len(VARY) :] if head.startswith(VARY) else head


Respond = Callable[[Response], None]
"""Receives the response to a request. It is called exactly once."""


def header_pairs(head: bytes) -> list[tuple[str, str]]:
    """Split encoded header lines into names and values."""
    lines = head.decode("latin-1").split("\r\n")
    return [(name, value) for name, _, value in (line.partition(": ") for line in lines) if name]


def text(status: int, body: str, *, head: bytes = b"", v1: bool = True) -> Response:
    """Build a plain-text response without a trailing newline."""
    prefix = VARY if v1 else b""
    return Response(status, prefix + TEXT_TYPE + head, body.encode("utf-8", "replace"))


def own_text(status: int, body: str, *, head: bytes = b"") -> Response:
    """Build a plain-text response for one of kvnode's own routes: one line with a trailing newline."""
    return text(status, body + "\n", head=head, v1=False)


def json_response(value: Any, *, status: int = 200, head: bytes = b"") -> Response:
    """Build a JSON response for ``/v1``. The fields keep their order in ``value``."""
    return Response(status, VARY + JSON_TYPE + head, dump_json(value))


_PLAIN: Final = bytes(
    [byte if 32 <= byte < 127 and byte not in b'"\\<>&' else 32 for byte in range(256)]
)
"""A translation table that changes every byte that is not ASCII or needs escaping in Go's JSON."""


_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def dump_json(value: Any) -> bytes:
    """Encode JSON as Go does: compact UTF-8, with ``<``, ``>``, ``&``, U+2028 and U+2029 escaped."""
    try:
        document = orjson.dumps(value)
    except TypeError:  # such as for an unpaired surrogate, a named tuple or a number above 64 bits
        return html_safe(_encode(value)).encode()
    # Three searches for one byte are faster than the regular expression.
    if document.isascii() and not (60 in document or 62 in document or 38 in document):  # < > &
        return bytes(memoryview(document))  # orjson's buffer is up to 15 times as large
    return html_safe(document.decode()).encode()


def json_string(value: bytes) -> bytes:
    """Encode bytes as a JSON string. An invalid UTF-8 byte becomes U+FFFD, as in Go."""
    if value.translate(_PLAIN) == value:
        return b'"%b"' % value
    return dump_json(value.decode("utf-8", "surrogateescape"))


def indented(item: bytes, newline: bytes, *, is_member: bool) -> bytes:
    """Indent one array item or object member, except for its first line.

    ``newline`` is the line break and indentation that precede each further line.
    """
    around = prettify(b"{%b}" % item if is_member else b"[%b]" % item)
    return around[6:-3].replace(b"\n    ", newline)


def prettify(document: bytes) -> bytes:
    """Indent a JSON document by four spaces and append a newline."""
    text = json.dumps(json.loads(document), ensure_ascii=False, indent=4)
    return html_safe(text).encode() + b"\n"


def prettified(response: Response) -> Response:
    """Apply ``?pretty`` to a JSON response, unless it is already indented, as long lists are."""
    if JSON_TYPE not in response.head or response.body[1:2] == b"\n":
        return response
    return Response(response.status, response.head, prettify(response.body))
