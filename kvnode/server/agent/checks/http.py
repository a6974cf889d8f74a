"""HTTP probes, which send the same requests as Consul's and accept the same responses.

They use the HTTP parser directly. A general client adds headers, normalizes URLs, and fails on a response
whose status is fine but whose body is not, such as one that exceeds its ``Content-Length``.
"""

import asyncio
import re
import zlib
from base64 import b64encode
from contextlib import suppress
from string import punctuation
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes, urljoin, urlsplit

import httptools

from kvnode.common.net.addresses import Address, parse_address
from kvnode.server.agent.checks.dialer import ProbeDialer
from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.core.catalog.definitions import OUTPUT_MAX
from kvnode.server.core.store.encoding.catalog import CRITICAL, PASSING, WARNING, CheckDefinition

HEAD_BYTES_MAX: Final = 256 * 1024
"""A probe fails if the status line and the headers of a response are larger than this."""
BODY_BYTES_MAX: Final = 1024 * 1024
"""Reading stops after this much of a response body, before or after decompression."""
REQUESTS_MAX: Final = 10
"""The number of requests of one probe, including redirects."""
_READ_BYTES: Final = 16 * 1024
_PORTS: Final = {"http": 80, "https": 443}
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_CREDENTIAL_HEADERS: Final = ("authorization", "proxy-authorization", "cookie")
_FRAMING_HEADERS: Final = ("content-length", "transfer-encoding")
_PASSWORD: Final = re.compile(r"^([^/?#]*//[^/?#:]*:)[^/?#]*@")
_UNESCAPED_PASSWORD: Final = re.compile(r"^([^/?#]*//[^/?#:\[]*:)(?![0-9]*[/?#])(?![^/?#]*@).*@")
"""A password with ``/``, ``?`` or ``#``, whose start the URL parser would take for an invalid port."""
_STATUS_LINE: Final = re.compile(rb"HTTP/\d\.\d +(\d{3})(?: (.*))?\r?\n")
_END_OF_HEAD: Final = re.compile(rb"\n\r?\n")
_LINE_WITHOUT_COLON: Final = re.compile(rb"\n[^\s:][^:\n]*+\n")
_RELEVANT_HEADER: Final = re.compile(
    rb"\n(location|content-encoding|content-length|transfer-encoding):(.*(?:\n[ \t].*)*)",
    re.IGNORECASE,
)
_is_token: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII).fullmatch
_has_control_character: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]").search


def describe(definition: CheckDefinition) -> str:
    """Return the start of a check's output. It hides the URL's password, because outputs are public."""
    url = _UNESCAPED_PASSWORD.sub(r"\1***@", _PASSWORD.sub(r"\1***@", definition.http))
    return f"HTTP {(definition.method or 'GET').upper()} {url}"


class HttpProbe:
    """Runs one check repeatedly. The request is encoded only once, to save CPU time."""

    def __init__(self, definition: CheckDefinition) -> None:
        """Raises ``ValueError`` if the URL, the method or a header is invalid."""
        self.definition = definition
        self._description = describe(definition)
        headers = [(name, value) for name, values in definition.header for value in values]
        method = (definition.method or "GET").upper()
        self._request = _Request(method, definition.http, headers, definition.body.encode())
        self._encoded = self._request.encode()

    async def run(self, dialer: ProbeDialer, deadline: asyncio.Timeout) -> ProbeResult:
        """Send the request. The status code decides the result, even if the body is incomplete.

        Args:
            dialer: Opens the connections.
            deadline: The caller's timeout. It is taken over once the final status code has arrived.

        Raises:
            OSError, ValueError: There was no valid response.
        """
        definition, request = self.definition, self._request
        for _ in range(REQUESTS_MAX):
            address, use_tls, data = self._encoded if request is self._request else request.encode()
            async with dialer.connect(address, definition, use_tls=use_tls) as (reader, writer):
                writer.write(data)
                response = _Response(decompress=request.accepts_gzip)
                with response:
                    await response.read_head(reader)
                    if response.location and not definition.disable_redirects:
                        request = request.redirected(response.code, response.location)
                        continue
                    until = deadline.when()
                    deadline.reschedule(None)
                    if request.method == "HEAD":
                        response.tail = b""  # some servers send a body anyway
                    else:
                        await response.read_body(reader, until)
            return self._result(response)
        raise ValueError(f"stopped after {REQUESTS_MAX} redirects")

    def _result(self, response: _Response) -> ProbeResult:
        status = PASSING if 200 <= response.code < 300 else CRITICAL
        reason = f"{response.code} {response.reason.decode(errors='replace')}".strip()
        output = f"{self._description}: {reason} Output: {response.tail.decode(errors='replace')}"
        return ProbeResult(WARNING if response.code == 429 else status, output)


class _Request(NamedTuple):
    method: str
    url: str
    headers: list[tuple[str, str]]
    """The headers that the check defines."""
    body: bytes

    @property
    def accepts_gzip(self) -> bool:
        """Whether the probe requests a compressed body by itself, and therefore decompresses it."""
        names = {name.lower() for name, _ in self.headers}
        return self.method != "HEAD" and names.isdisjoint(("accept-encoding", "range"))

    def encode(self) -> tuple[Address, bool, bytes]:
        """Return the server's address, whether it uses TLS, and the request.

        Raises:
            ValueError: The URL, the method or a header is invalid.
        """
        if _UNESCAPED_PASSWORD.match(self.url):
            raise ValueError("write /, ? and # in the URL's password as %2F, %3F and %23")
        url = urlsplit(self.url)
        user_info, _, host = url.netloc.rpartition("@")
        if url.scheme not in _PORTS or not host:
            raise ValueError("the URL must start with http:// or https:// and a host")
        host = f"localhost{host}" if host.startswith(":") else host
        defaults = {
            "Host": host if host.isascii() else host.encode("idna").decode(),
            "User-Agent": "Consul Health Check",
            "Accept": "text/plain, text/*, */*",
            "Connection": "close",
        }
        if self.accepts_gzip:
            defaults["Accept-Encoding"] = "gzip"
        if user_info:
            credentials = unquote_to_bytes(user_info if ":" in user_info else f"{user_info}:")
            defaults["Authorization"] = f"Basic {b64encode(credentials).decode()}"
        headers = [one for one in self.headers if one[0].lower() not in _FRAMING_HEADERS]
        given = {name.lower() for name, _ in headers}
        headers = [one for one in defaults.items() if one[0].lower() not in given] + headers
        if self.body or self.method in ("POST", "PUT", "PATCH"):
            headers.append(("Content-Length", str(len(self.body))))
        if not _is_token(self.method):
            raise ValueError("the method is invalid")
        for name, value in headers:
            if not _is_token(name) or _has_control_character(value):
                raise ValueError(f"the header {name!r} has an invalid name or value")
        target = quote((url.path or "/") + (f"?{url.query}" if url.query else ""), punctuation)
        lines = [f"{self.method} {target} HTTP/1.1", *map(": ".join, headers), "\r\n"]
        address = Address(url.hostname or "localhost", url.port or _PORTS[url.scheme])
        return (
            parse_address(str(address)),
            url.scheme == "https",
            "\r\n".join(lines).encode() + self.body,
        )

    def redirected(self, code: int, location: str) -> _Request:
        """Return the request that follows a redirect.

        Credentials are not passed to another host, or from HTTPS to HTTP.
        """
        url, dropped = urljoin(self.url, location), set[str]()
        if urlsplit(location).netloc:
            dropped.add("host")
        old, new = urlsplit(self.url), urlsplit(url)
        if new.hostname != old.hostname or (old.scheme, new.scheme) == ("https", "http"):
            dropped.update(_CREDENTIAL_HEADERS)
        headers = [header for header in self.headers if header[0].lower() not in dropped]
        if code in (307, 308):
            return _Request(self.method, url, headers, self.body)
        return _Request("HEAD" if self.method == "HEAD" else "GET", url, headers, b"")


class _Response:
    """Reads one response. The ``on_`` methods are the parser's callbacks.

    The parser rejects many heads that Go accepts, so it gets only the body and its framing.

    Attributes:
        code: The status code, or 0 until the headers of the final response have been read.
        tail: The last ``OUTPUT_MAX`` bytes of the body.
    """

    def __init__(self, *, decompress: bool) -> None:
        self.code = 0
        self.reason = self.tail = b""
        self.headers: dict[bytes, bytes] = {}
        self._decompress = decompress
        self._inflater: zlib._Decompress | None = None
        self._remaining = BODY_BYTES_MAX
        self._is_done = False

    def __enter__(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        self._parser.set_dangerous_leniencies(
            lenient_headers=True,
            lenient_optional_cr_before_lf=True,
            lenient_spaces_after_chunk_size=True,
        )

    def __exit__(self, *_: object) -> None:
        del self._parser  # it refers to this object

    @property
    def location(self) -> str:
        """The target of a redirect, or empty if the response is not one."""
        is_redirect = self.code in _REDIRECTS
        return quote(self.headers.get(b"location", b""), punctuation) if is_redirect else ""

    async def read_head(self, reader: asyncio.StreamReader) -> None:
        received, buffer = 0, b""
        while not self.code:
            if received > HEAD_BYTES_MAX:
                raise ValueError(f"the response headers are larger than {HEAD_BYTES_MAX} bytes")
            if not (data := await reader.read(_READ_BYTES)):
                raise ConnectionError("the server closed the connection without a response")
            received += len(data)
            searched, buffer = max(0, len(buffer) - 2), buffer + data
            while not self.code:
                buffer = buffer.lstrip(b"\r\n")
                if not b"HTTP/".startswith(buffer[:5]):
                    raise ValueError("the response is not valid HTTP: it has no status line")
                if not (end := _END_OF_HEAD.search(buffer, searched)):
                    break
                self._parse_head(buffer[: end.end()])
                searched, buffer = 0, buffer[end.end() :]
            await _yield_if_full(data)
        self._feed(b"HTTP/1.1 %d \r\n%b\r\n%b" % (self.code, self._framing(), buffer))

    def _parse_head(self, head: bytes) -> None:
        status = _STATUS_LINE.match(head)
        if status is None or _LINE_WITHOUT_COLON.search(head):
            raise ValueError("the response is not valid HTTP: malformed status line or header")
        code = int(status[1])
        if code < 200 and code != 101:  # an interim response
            return
        self.code, self.reason = code, status[2] or b""
        for name, value in _RELEVANT_HEADER.findall(head):
            first = self.headers.setdefault(name.lower(), value.strip())
            if name.lower() == b"content-length" and not (
                first.isdigit() and first == value.strip()
            ):
                raise ValueError(
                    "the response is not valid HTTP: invalid or conflicting Content-Length"
                )
        if self._decompress and self.headers.get(b"content-encoding", b"").lower() == b"gzip":
            self._inflater = zlib.decompressobj(16 + zlib.MAX_WBITS)

    def _framing(self) -> bytes:
        """Return the header that delimits the body, if there is one."""
        if self.headers.get(b"transfer-encoding", b"").lower().endswith(b"chunked"):
            return b"Transfer-Encoding: chunked\r\n"
        length = self.headers.get(b"content-length")
        return b"Content-Length: %b\r\n" % length if length else b""

    async def read_body(self, reader: asyncio.StreamReader, until: float | None) -> None:
        """Read as much of the body as is valid and arrives in time."""
        received = 0
        with suppress(OSError):
            async with asyncio.timeout_at(until):
                while not self._is_done and received < BODY_BYTES_MAX:
                    data = await reader.read(_READ_BYTES)
                    if not data:
                        return
                    received += len(data)
                    self._feed(data)
                    await _yield_if_full(data)

    def _feed(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError, httptools.HttpParserUpgrade:
            self._is_done = True

    def on_body(self, data: bytes) -> None:
        if self._is_done:
            return
        if self._inflater is not None:  # the parser reports an error here as its own
            data = self._inflater.decompress(data, self._remaining)
        self.tail = (self.tail + data)[-OUTPUT_MAX:]
        self._remaining -= len(data)
        self._is_done = self._remaining <= 0

    def on_message_complete(self) -> None:
        self._is_done = True


async def _yield_if_full(data: bytes) -> None:
    """Reading buffered data never yields, and tiny chunks or interim responses parse slowly."""
    if len(data) == _READ_BYTES:
        await asyncio.sleep(0)
