"""Parses the request line and the header lines of every request, with ``httptools`` (llhttp).

Both servers use the result, so they cannot disagree about a request. As in Go's server, the target may
contain raw UTF-8, and the first value of a repeated header applies. Unlike there, a bare line feed is
rejected, because a proxy in front of the node may not treat it as the end of a line.

Clients repeat their headers on a keep-alive connection, so most header blocks cost one cache lookup.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser
from multidict import CIMultiDict, CIMultiDictProxy

from kvnode.http.messages import TEXT_TYPE, Response

LINES_MAX: Final = 1000
"""The limit on the header lines of a request."""
PART_OF_END: Final = len(b"\r\n\r")
"""The length of an incomplete CRLF CRLF terminator. That many bytes do not count toward the size limits."""
SLOW: Final = Response(408, TEXT_TYPE, b"the request did not arrive in time; nothing was stored\n")
URL_TOO_LONG: Final = Response(
    414, TEXT_TYPE, b"the request line is too long; the setting is url_bytes_max\n"
)
HEADERS_TOO_LARGE: Final = Response(431, TEXT_TYPE, b"the request headers are too large\n")

_CACHED_BLOCK_BYTES_MAX: Final = 768
_CACHED_BLOCKS_MAX: Final = 256
_ASCII: Final = bytes([byte if byte < 128 else ord("x") for byte in range(256)])
"""A translation table that hides non-ASCII bytes from llhttp, which rejects them in a target."""
_REQUEST_ID: Final = re.compile(r"[ -~]{1,128}")
_TLS_HANDSHAKE: Final = b"\x16\x03"


def bad_request(reason: str) -> Response:
    """Build the response to a request that is not valid HTTP."""
    return Response(400, TEXT_TYPE, f"400 Bad Request: {reason}".encode())


@final
class ParsedHeaders:
    """The header lines of a request. Requests with equal lines share an instance."""

    def __init__(self, fields: Mapping[str, str], *, close: bool) -> None:
        """Interpret the header fields, which llhttp has validated."""
        self.fields: Final = fields
        """The values by case-insensitive name."""
        self.close: Final = close
        """Whether the client closes the connection after this request."""
        self.length: Final = int(fields.get("Content-Length", "0").lstrip("0") or "0")
        """The length of the body in bytes, unless it is chunked."""
        self.is_chunked: Final = "Transfer-Encoding" in fields
        self.is_plain: Final = not self.is_chunked and "Expect" not in fields
        """Whether a body of known length follows without an interim response."""
        self.is_from_browser: Final = "Origin" in fields or "Sec-Fetch-Site" in fields
        self.secret: Final = fields.get("X-Consul-Token", "").strip() or bearer_of(
            fields.get("Authorization", "")
        )
        """The ACL token secret, or empty."""
        request_id = fields.get("X-Request-Id", "")
        self.request_id: Final = (
            request_id if request_id and _REQUEST_ID.fullmatch(request_id) else ""
        )
        """The client's ``X-Request-Id`` if it is safe to return and to log, otherwise empty."""


@final
class RequestHead:
    """A valid request line with its header lines."""

    def __init__(self, method: str, target: bytes, is_http10: bool, headers: ParsedHeaders) -> None:
        """Split ``target`` into the path and the query, which both remain encoded."""
        path, _, query = target.partition(b"?")
        self.method: Final = method
        self.path: Final = path
        self.query: Final = query
        self.is_http10: Final = is_http10
        self.headers: Final = headers


class _Fields:
    """Collects the header lines that llhttp reports."""

    def __init__(self) -> None:
        self.pairs: list[tuple[str, str]] = []

    def on_header(self, name: bytes, value: bytes) -> None:
        self.pairs.append((name.decode(), value.decode("utf-8", "surrogateescape").rstrip(" \t")))


class HeadParser:
    """Parses request heads. It keeps no state of a connection, so one instance serves all of them."""

    def __init__(self) -> None:
        self._lines = HttpRequestParser(None)
        self._blocks: dict[bytes, ParsedHeaders] = {}

    def parse(self, line: bytes, block: bytes) -> RequestHead | Response:
        """Return the parsed request head, or the response that rejects it.

        Args:
            line: The request line, without its CRLF.
            block: The header lines and the empty line that follows them.
        """
        is_http10 = not line.endswith(b" HTTP/1.1")
        if is_http10 or b"\n" in line or not self._is_valid(line):
            error = check_start(line + b"\r\n")
            if error is not None:
                return error
            if is_http10 and not line.endswith(b" HTTP/1.0"):
                return bad_request("the protocol must be HTTP/1.1 or HTTP/1.0")
        headers = _parse_block(block, b"1.0") if is_http10 else self._parse_cached(block)
        if isinstance(headers, Response):
            return headers
        words = line.split()
        target = words[1]
        if not target.startswith(b"/"):
            if not target.lower().startswith(b"http://"):
                return bad_request("invalid request target")
            target = b"/" + target[7:].partition(b"/")[2]
        return RequestHead(words[0].decode(), target, is_http10, headers)

    def _is_valid(self, line: bytes) -> bool:
        """Check an HTTP/1.1 request line as a request without headers, which leaves llhttp reusable."""
        try:
            self._lines.feed_data(line + b"\r\n\r\n")
        except (HttpParserError, HttpParserUpgrade):
            self._lines = HttpRequestParser(None)
            return False
        return True

    def _parse_cached(self, block: bytes) -> ParsedHeaders | Response:
        cached = self._blocks.get(block)
        if cached is not None:
            return cached
        headers = _parse_block(block, b"1.1")
        if isinstance(headers, ParsedHeaders) and len(block) <= _CACHED_BLOCK_BYTES_MAX:
            if len(self._blocks) >= _CACHED_BLOCKS_MAX:
                self._blocks.clear()
            self._blocks[block] = headers
        return headers


def check_start(data: bytes) -> Response | None:
    """Return the error for the first bytes of a request head if no valid request begins with them."""
    if data.startswith(_TLS_HANDSHAKE):
        return bad_request("Received HTTPS traffic on an HTTP port")
    if data.count(b"\n") != data.count(b"\r\n"):
        return bad_request("lines must end with CRLF, not with a bare line feed")
    try:
        HttpRequestParser(None).feed_data(data.translate(_ASCII))
    except HttpParserError as error:
        return bad_request(str(error))
    except HttpParserUpgrade:
        pass
    return None


def _parse_block(block: bytes, version: bytes) -> ParsedHeaders | Response:
    collected = _Fields()
    parser = HttpRequestParser(collected)
    if len(block) > LINES_MAX and block.count(b"\n") > LINES_MAX + 1:
        return HEADERS_TOO_LARGE
    head = b"PUT / HTTP/%b\r\n%b" % (version, block)
    try:
        parser.feed_data(head)
    except HttpParserError as error:
        return check_start(head) or bad_request(str(error))
    except HttpParserUpgrade:
        pass  # a server may ignore the offer of another protocol (RFC 9110 §7.8)
    fields = CIMultiDict(collected.pairs)
    hosts = len(fields.getall("Host", ()))
    if hosts > 1:
        return bad_request("too many Host headers")
    if not hosts and version == b"1.1":
        return bad_request("missing required Host header")
    codings = fields.getall("Transfer-Encoding", None)
    if codings is not None and ",".join(codings).lower() != "chunked":
        return bad_request("the only supported Transfer-Encoding is chunked")
    options = ",".join(fields.getall("Connection", ())).lower()
    close = "close" in options or (version == b"1.0" and "keep-alive" not in options)
    return ParsedHeaders(CIMultiDictProxy(fields), close=close)


def configured_head(headers: tuple[str, ...]) -> bytes:
    """Encode ``http_response_headers`` as header lines. The last value of a repeated name is used."""
    lines = {header.partition(":")[0].lower(): header.replace(":", ": ", 1) for header in headers}
    return "".join([line + "\r\n" for line in lines.values()]).encode("ascii")


def bearer_of(authorization: str) -> str:
    """Return the bearer token in an ``Authorization`` header, or an empty string."""
    scheme, _, secret = authorization.strip().partition(" ")
    return secret.strip() if scheme.lower() == "bearer" else ""
