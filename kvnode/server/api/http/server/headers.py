"""Parses the request line and the header lines of every request, with ``httptools`` (llhttp).

Both servers use the result, so they cannot disagree about a request. As in Go's server, the target may
contain raw UTF-8, and the first value of a repeated header applies. Unlike there, a bare line feed is
rejected, because a proxy in front of the node may not treat it as the end of a line.

Clients repeat their headers and often their request line, so each of the two is cached. A cached line also
retains its parsed read (``RouteMatch.read``). Decision 0029 describes how the caches work together.
"""

import re
from collections.abc import Mapping
from sys import intern
from typing import Final, final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser
from multidict import CIMultiDict, CIMultiDictProxy, istr

from kvnode.common.repeat_cache import RepeatCache
from kvnode.server.api.http.key_parameters import ACQUIRE, QUEUE
from kvnode.server.api.http.messages import TEXT_TYPE, Response
from kvnode.server.api.http.parameters import HASH
from kvnode.server.api.http.query_options import QueryOptions, names_namespace, parse_options
from kvnode.server.api.http.router import Router
from kvnode.server.api.http.unimplemented_options import IF_MATCH, IF_NONE_MATCH

LINES_MAX: Final = 1000
"""The limit on the header lines of a request."""
PART_OF_END: Final = len(b"\r\n\r")
"""The length of an incomplete CRLF CRLF terminator. That many bytes do not count toward the size limits."""
SLOW: Final = Response(408, TEXT_TYPE, b"the request did not arrive in time; nothing was stored\n")
URL_TOO_LONG: Final = Response(
    414, TEXT_TYPE, b"the request line is too long; the setting is url_bytes_max\n"
)
HEADERS_TOO_LARGE: Final = Response(431, TEXT_TYPE, b"the request headers are too large\n")

LINES_BYTES_MAX: Final = 5632 * 1024
"""The memory of the cached request lines."""
_BLOCKING_LINES_BYTES_MAX: Final = 256 * 1024
"""The lines of blocking queries have their own small cache, because the next change outdates their index."""
_BLOCKS_BYTES_MAX: Final = 1024 * 1024
_TRACE_LINES: Final = re.compile(
    rb"\r\n(?i:traceparent|tracestate|baggage|b3|sentry-trace|uber-trace-id|x-amzn-trace-id"
    rb"|x-cloud-trace-context|x-b3-[a-z]+|x-datadog-[a-z-]+):[ -~]*(?=\r\n[^ \t])"
)
"""Valid header lines that differ in each request and never affect its response."""
_ASCII: Final = bytes([byte if byte < 128 else ord("x") for byte in range(256)])
"""A translation table that hides non-ASCII bytes from llhttp, which rejects them in a target."""
_REQUEST_ID: Final = re.compile(r"[ -~]{1,128}")
_SCHEME_AND_AUTHORITY: Final = re.compile(rb"https?://[^/?#]*", re.IGNORECASE)
_TLS_HANDSHAKE: Final = b"\x16\x03"

# An ``istr`` is looked up without converting its case first.
_AUTHORIZATION: Final = istr("Authorization")
_CONNECTION: Final = istr("Connection")
_CONTENT_LENGTH: Final = istr("Content-Length")
_CONTENT_TYPE: Final = istr("Content-Type")
_EXPECT: Final = istr("Expect")
_HOST: Final = istr("Host")
_ORIGIN: Final = istr("Origin")
_PROXY_CONNECTION: Final = istr("Proxy-Connection")
"""llhttp treats it like ``Connection``."""
_SITE: Final = istr("Sec-Fetch-Site")
_TOKEN: Final = istr("X-Consul-Token")
_TRANSFER_ENCODING: Final = istr("Transfer-Encoding")
_UPGRADE: Final = istr("Upgrade")
_X_REQUEST_ID: Final = istr("X-Request-Id")


def bad_request(reason: str) -> Response:
    """Build the response to a request that is not valid HTTP."""
    return Response(400, TEXT_TYPE, f"400 Bad Request: {reason}".encode())


@final
class ParsedHeaders:
    """The header lines of a request. Requests with equal lines share an instance."""

    def __init__(self, fields: Mapping[str, str], *, close: bool) -> None:
        """Interpret the header fields, which llhttp has validated."""
        self.fields: Final = fields
        """The values by case-insensitive name, without the headers of distributed tracing."""
        self.close: Final = close
        """Whether the client closes the connection after this request."""
        length = fields[_CONTENT_LENGTH].lstrip("0") if _CONTENT_LENGTH in fields else ""
        self.length: Final = int(length) if length else 0
        """The length of the body in bytes, unless it is chunked."""
        self.is_chunked: Final = _TRANSFER_ENCODING in fields
        self.is_plain: Final = not self.is_chunked and _EXPECT not in fields
        """Whether a body of known length follows without an interim response."""
        self.host: Final = fields.get(_HOST, "")
        self.is_from_browser: Final = _ORIGIN in fields or _SITE in fields
        self.names_namespace: Final = names_namespace(fields)
        self.is_conditional: Final = IF_MATCH in fields or IF_NONE_MATCH in fields
        self.is_form: Final = fields.get(_CONTENT_TYPE, "").startswith("multipart/form-data")
        secret = fields[_TOKEN].strip() if _TOKEN in fields else ""
        if not secret and _AUTHORIZATION in fields:
            secret = bearer_of(fields[_AUTHORIZATION])
        self.secret: Final = secret
        """The ACL token secret, or empty."""
        request_id = fields.get(_X_REQUEST_ID, "")
        self.request_id: Final = (
            request_id if request_id and _REQUEST_ID.fullmatch(request_id) else ""
        )
        """The client's ``X-Request-Id`` if it is safe to return and to log, otherwise empty."""


@final
class RequestLine:
    """A valid request line and its route."""

    __slots__ = (
        "found", "is_blocking", "is_cached", "is_http10", "is_pretty", "method", "path", "query", "raw",
        "secret",
    )  # fmt: skip

    def __init__(self, raw: bytes, method: str, target: bytes, router: Router) -> None:
        path, _, query = target.partition(b"?")
        options = parse_options(query)
        tokens = options.values.get("token")
        self.raw: Final = raw
        self.method: Final = method
        self.path: Final = path
        self.query: Final = query
        self.is_http10: Final = raw.endswith(b" HTTP/1.0")
        self.found: Final = router.find(method, path, query)
        self.secret: Final = tokens[0] if tokens else ""
        self.is_blocking: Final = bool(query) and _is_blocking(method, options)
        """Whether it asks to wait for a change or a lock. With ``index=0`` it is an ordinary read."""
        self.is_pretty: Final = options.pretty
        self.is_cached = False


def _is_blocking(method: str, options: QueryOptions) -> bool:
    if method != "GET":
        return QUEUE.is_given(options) and ACQUIRE.is_given(options)
    return options.index > 0 or bool(HASH.text(options))


@final
class RequestHead:
    """A valid request line with its header lines. The path and the query are still encoded."""

    __slots__ = ("block", "found", "headers", "line", "method", "secret")

    def __init__(self, line: RequestLine, headers: ParsedHeaders, block: bytes) -> None:
        self.line: Final = line
        self.method: Final = line.method
        self.found: Final = line.found
        self.headers: Final = headers
        self.block: Final = block
        """The header lines as received."""
        self.secret: Final = line.secret or headers.secret
        """The token secret, or empty. The query parameter takes precedence over headers, as in Consul."""


def _line_size(raw: bytes, line: RequestLine) -> int:
    found = line.found
    size = 380 + 2 * (len(raw) + len(found.rest)) + 4 * len(line.secret) + len(found.advice_head)
    return size if found.read is None else size + found.read.reusable_bytes


def _block_size(block: bytes, headers: ParsedHeaders) -> int:
    # One wide character makes a string use 4 bytes for each, and the secret is a second string.
    return 600 + (3 if block.isascii() else 9) * len(block) + 160 * len(headers.fields)


class _Fields:
    """Collects the header lines that llhttp reports."""

    def __init__(self) -> None:
        self.pairs: list[tuple[str, str]] = []

    def on_header(self, name: bytes, value: bytes) -> None:
        self.pairs.append((name.decode(), value.decode("utf-8", "surrogateescape").rstrip(" \t")))


class HeadParser:
    """Parses and routes request heads. It keeps no state of a connection, so one instance serves all."""

    def __init__(self, router: Router) -> None:
        self.router = router
        self._lines = RepeatCache(LINES_BYTES_MAX, _line_size)
        self._blocking_lines = RepeatCache(_BLOCKING_LINES_BYTES_MAX, _line_size)
        self._blocks = RepeatCache(_BLOCKS_BYTES_MAX, _block_size)
        self._http10_blocks = RepeatCache(_BLOCKS_BYTES_MAX, _block_size)
        """The same lines have another meaning in HTTP/1.0."""
        self._fields = _Fields()
        # Creating a parser costs more than using it, so each is reused while it is between two requests.
        self._line_parser = HttpRequestParser(None)
        self._block_parser: HttpRequestParser | None = None

    def parse(self, line: bytes, block: bytes) -> RequestHead | Response:
        """Return the parsed request head, or the response that rejects it.

        Args:
            line: The request line, without its CRLF.
            block: The header lines and the empty line that follows them.
        """
        known = self._lines.get(line) or self._blocking_lines.get(line)
        if known is None:
            parsed = self._parse_line(line)
            if isinstance(parsed, Response):
                return parsed
            known = parsed
        else:
            known.is_cached = True
        blocks = self._http10_blocks if known.is_http10 else self._blocks
        headers = blocks.get(block)
        if headers is None:
            if len(block) > LINES_MAX and block.count(b"\n") > LINES_MAX + 1:
                return HEADERS_TOO_LARGE
            untraced = _TRACE_LINES.sub(b"", b"\r\n" + block)[2:]
            headers = blocks.get(untraced)
            if headers is None:
                fields = self._parse_block(untraced, known.is_http10)
                if isinstance(fields, Response):
                    return fields
                headers = fields
                blocks.offer(untraced, headers)
        return RequestHead(known, headers, block)

    def offer(self, line: RequestLine) -> None:
        """Cache a line if clients repeat it. Its handler must have run, which determines its size."""
        if not line.is_cached:
            (self._blocking_lines if line.is_blocking else self._lines).offer(line.raw, line)

    def _parse_line(self, line: bytes) -> RequestLine | Response:
        is_http10 = not line.endswith(b" HTTP/1.1")
        if is_http10 or 10 in line or not self._is_valid(line):  # 10 is the line feed
            error = check_start(line + b"\r\n")
            if error is not None:
                return error
            if is_http10 and not line.endswith(b" HTTP/1.0"):
                return bad_request("the protocol must be HTTP/1.1 or HTTP/1.0")
        words = line.split()
        target = words[1]
        if not target.startswith(b"/"):
            origin = _SCHEME_AND_AUTHORITY.match(target)
            if origin is None:
                return bad_request("invalid request target")
            target = b"/" + target[origin.end() :].removeprefix(b"/")
        return RequestLine(line, intern(words[0].decode()), target, self.router)

    def _is_valid(self, line: bytes) -> bool:
        """Check an HTTP/1.1 request line as a request without headers."""
        try:
            self._line_parser.feed_data(line + b"\r\n\r\n")
        except HttpParserError, HttpParserUpgrade:
            self._line_parser = HttpRequestParser(None)
            return False
        return True

    def _parse_block(self, block: bytes, is_http10: bool) -> ParsedHeaders | Response:
        parser = self._block_parser or HttpRequestParser(self._fields)
        self._block_parser = None
        self._fields.pairs.clear()
        head = b"PUT / HTTP/1.1\r\n" + block
        try:
            parser.feed_data(head)
        except HttpParserError as error:
            return check_start(head) or bad_request(str(error))
        except HttpParserUpgrade:
            pass  # a server may ignore the offer of another protocol (RFC 9110 §7.8)
        fields = CIMultiDict(self._fields.pairs)
        if _HOST in fields:
            if len(fields.getall(_HOST)) > 1:
                return bad_request("too many Host headers")
        elif not is_http10:
            return bad_request("missing required Host header")
        options = _joined(fields, _CONNECTION) if _CONNECTION in fields else ""
        close = "close" in options or (is_http10 and "keep-alive" not in options)
        headers = ParsedHeaders(CIMultiDictProxy(fields), close=close)
        if headers.is_chunked and _joined(fields, _TRANSFER_ENCODING) != "chunked":
            return bad_request("the only supported Transfer-Encoding is chunked")
        if headers.is_chunked and is_http10:  # RFC 9112 §6.1
            return bad_request("a chunked body requires HTTP/1.1")
        has_ended = not (headers.length or headers.is_chunked or _UPGRADE in fields)
        if has_ended and not close and _PROXY_CONNECTION not in fields:
            self._block_parser = parser
        return headers


def _joined(fields: CIMultiDict[str], name: str) -> str:
    return ",".join(fields.getall(name)).lower()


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


def configured_head(headers: tuple[str, ...]) -> bytes:
    """Encode ``http_response_headers`` as header lines. The last value of a repeated name is used."""
    lines = {header.partition(":")[0].lower(): header.replace(":", ": ", 1) for header in headers}
    return "".join([line + "\r\n" for line in lines.values()]).encode("ascii")


def bearer_of(authorization: str) -> str:
    """Return the bearer token in an ``Authorization`` header, or an empty string."""
    scheme, _, secret = authorization.strip().partition(" ")
    return secret.strip() if scheme.lower() == "bearer" else ""
