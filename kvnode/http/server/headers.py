"""A strict parser for request headers, used by the fast path.

Request smuggling exploits two parsers that disagree about where a message ends. This parser accepts a
strict subset of HTTP/1.1, which one regular expression checks. Anything ambiguous (folded lines, two
lengths, ``Transfer-Encoding``, ``Expect``, ``Upgrade``, bare line feeds) is left to aiohttp.

``httptools`` is not used because it invokes a callback per header line and does not report the offset
at which a message ends, which a handover needs. Clients repeat their headers on a keep-alive
connection, so most header blocks cost one cache lookup.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final, NamedTuple

from kvnode.http.messages import TEXT_TYPE, Response

_BLOCK = re.compile(
    rb"(?:[!#$%&'*+\-.^_`|~0-9A-Za-z]+:[\t\x20-\x7e\x80-\xff]*\r\n)*", re.DOTALL
).fullmatch
_LINE = re.compile(rb"(?:GET|PUT|POST|DELETE) /[!-~]* HTTP/1\.1\r\n").match
UNKNOWN: Final = -1
_LENGTH = re.compile(rb"[0-9]{1,10}").fullmatch
_AIOHTTP_HEADERS = frozenset(
    b"transfer-encoding expect upgrade idempotency-key x-consul-namespace x-consul-partition origin "
    b"sec-fetch-site".split()
)
"""Headers that only the aiohttp server evaluates. The last two mark a browser
(``kvnode.http.server.perimeter``).
"""
_IDEMPOTENCY_KEY = re.compile(rb"(?im)^idempotency-key:[ \t]*([^\r\n]+)\r\n")
_CACHED_BLOCK_BYTES_MAX: Final = 768
LINES_MAX = 1000
"""The limit on the header lines of a request. Both servers respond with 431 above it."""
PART_OF_END: Final = len(b"\r\n\r")
"""The length of an incomplete CRLF CRLF terminator. That many bytes do not count toward the size limits."""
SLOW = Response(408, TEXT_TYPE, b"the request did not arrive in time; nothing was stored\n")
URL_TOO_LONG = Response(
    414, TEXT_TYPE, b"the request line is too long; the setting is url_bytes_max\n"
)
HEADERS_TOO_LARGE = Response(431, TEXT_TYPE, b"the request headers are too large\n")


class ParsedHeaders(NamedTuple):
    """The values of the request headers that the fast path needs."""

    length: int
    """The length of the body in bytes."""
    close: bool
    """Whether the client sent ``Connection: close``."""
    once: bytes = b""
    """The value of ``Idempotency-Key`` as received, or empty."""
    secret: str = ""
    """The ACL token secret from the headers, or empty."""


def parse_header_block(block: bytes) -> ParsedHeaders | None:
    """Parse header lines that each end with CRLF. Return None if aiohttp must handle the request."""
    if b"potency-" in block:  # other capitalizations are left to aiohttp
        return _read_with_idempotency_key(block)
    if len(block) <= _CACHED_BLOCK_BYTES_MAX:
        return _read_cached(block)
    return _read_block(block)


def missing_after(data: bytes, missing: int) -> int:
    """Track request boundaries on a connection that aiohttp parses, because it does not report them.

    Args:
        data: The bytes that have just arrived.
        missing: The result of the previous call, or 0 at the start.

    Returns:
        The number of body bytes still expected; 0 means that the next byte begins a request. The result
        is permanently ``UNKNOWN`` after a request that is not simple, has its headers split across
        reads, or arrives together with another.
    """
    if not missing:
        line = _LINE(data)
        end = data.find(b"\r\n\r\n")
        headers = (
            None if line is None or end < 0 else parse_header_block(data[line.end() : end + 2])
        )
        if headers is None:
            return UNKNOWN
        missing = end + 4 + headers.length
    return max(missing - len(data), UNKNOWN)


def _read_with_idempotency_key(block: bytes) -> ParsedHeaders | None:
    """Parse headers with an ``Idempotency-Key``. The key is unique, so only the other lines are cached."""
    keys = _IDEMPOTENCY_KEY.findall(block)
    if len(keys) != 1:
        return None
    headers = parse_header_block(_IDEMPOTENCY_KEY.sub(b"", block))
    return None if headers is None else headers._replace(once=keys[0])


def configured_head(headers: tuple[str, ...]) -> bytes:
    """Encode ``http_response_headers`` as header lines. The last value of a repeated name is used."""
    lines = {header.partition(":")[0].lower(): header.replace(":", ": ", 1) for header in headers}
    return "".join([line + "\r\n" for line in lines.values()]).encode("ascii")


def bearer_of(authorization: str) -> str:
    """Return the bearer token in an ``Authorization`` header, or an empty string."""
    scheme, _, secret = authorization.strip().partition(" ")
    return secret.strip() if scheme.lower() == "bearer" else ""


def _read_block(block: bytes) -> ParsedHeaders | None:
    if not _BLOCK(block):
        return None
    length: bytes | None = None
    hosts = 0
    close = False
    token = bearer = ""
    lines = block[:-2].split(b"\r\n")
    if len(lines) > LINES_MAX:
        return None
    for line in lines:
        raw_name, _, raw_value = line.partition(b":")
        name = raw_name.lower()
        if name in _AIOHTTP_HEADERS:
            return None
        if name == b"host":
            hosts += 1
        elif name == b"content-length":
            value = raw_value.strip(b" \t")
            if length is not None or not _LENGTH(value):
                return None
            length = value
        elif name == b"x-consul-token":
            token = token or raw_value.strip(b" \t").decode("latin-1")
        elif name == b"authorization":
            bearer = bearer or bearer_of(raw_value.decode("latin-1"))
        elif name == b"connection":
            option = raw_value.strip(b" \t").lower()
            if option not in {b"close", b"keep-alive"}:
                return None
            close = close or option == b"close"
    return ParsedHeaders(int(length or 0), close, secret=token or bearer) if hosts == 1 else None


_read_cached: Final = lru_cache(maxsize=512)(_read_block)
