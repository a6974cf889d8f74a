"""The header lines of a request, read only when they cannot be misread.

Request smuggling lives where two parsers disagree about where a message ends. This one accepts a strict
subset of HTTP/1.1, checked by one regular expression. Whatever is doubtful (folded lines, two lengths,
``Transfer-Encoding``, ``Expect``, ``Upgrade``, bare line feeds) is left to a full parser.

Why not ``httptools``: it calls back once per header line, and does not tell where in the bytes a message
ended, which handing a connection over needs. Clients repeat their header lines on a kept connection, so
a block seen before costs one look-up here.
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
_ODD_HEADERS = frozenset(
    b"transfer-encoding expect upgrade idempotency-key x-consul-namespace x-consul-partition origin "
    b"sec-fetch-site".split()
)
"""Headers that only the aiohttp server evaluates. The last two mark a browser
(``kvnode.http.server.perimeter``).
"""
_ONCE = re.compile(rb"(?im)^idempotency-key:[ \t]*([^\r\n]+)\r\n")
_REMEMBERED_BLOCK_BYTES_MAX: Final = 768
LINES_MAX = 1000
"""Header lines of one request; with more it is 431, in both shells."""
PART_OF_END: Final = len(b"\r\n\r")
"""Bytes of a head that has not ended yet which may count for no limit."""
SLOW = Response(408, TEXT_TYPE, b"the request did not arrive in time; nothing was stored\n")
LONG_URL = Response(414, TEXT_TYPE, b"the request line is too long; the setting is url_bytes_max\n")
LONG_HEAD = Response(431, TEXT_TYPE, b"the request's head is too long\n")


class Facts(NamedTuple):
    """What a block of header lines says that matters here."""

    length: int
    """Bytes of body that follow."""
    close: bool
    """The client wants the connection closed after the answer."""
    once: bytes = b""
    """The request's idempotency key, as it came; empty: it has none."""
    secret: str = ""
    """Of the token that it shows in a header; empty: of none."""


def read_block(block: bytes) -> Facts | None:
    """Read header lines, each ended by CRLF. None: leave this request to the full parser."""
    if b"potency-" in block:  # spelt otherwise, it is left to the full parser
        return _read_once(block)
    if len(block) <= _REMEMBERED_BLOCK_BYTES_MAX:
        return _read_remembered(block)
    return _read_block(block)


def missing_after(data: bytes, missing: int) -> int:
    """Follow where requests end while the full parser reads them, which does not tell.

    Args:
        data: What has just arrived.
        missing: What this returned for the bytes before; 0 at the start.

    Returns:
        How many bytes of a body are still to come: with 0 the next byte begins a request. ``UNKNOWN``, for
        good, unless each request is plain, has its head in one piece, and arrives by itself.
    """
    if not missing:
        line = _LINE(data)
        end = data.find(b"\r\n\r\n")
        facts = None if line is None or end < 0 else read_block(data[line.end() : end + 2])
        if facts is None:
            return UNKNOWN
        missing = end + 4 + facts.length
    return max(missing - len(data), UNKNOWN)


def _read_once(block: bytes) -> Facts | None:
    """Read the lines of a write with a key, which is another in each request, apart from the others."""
    keys = _ONCE.findall(block)
    if len(keys) != 1:
        return None
    facts = read_block(_ONCE.sub(b"", block))
    return None if facts is None else facts._replace(once=keys[0])


def configured_head(headers: tuple[str, ...]) -> bytes:
    """Encode ``http_response_headers`` as header lines. The last value of a repeated name is used."""
    lines = {header.partition(":")[0].lower(): header.replace(":", ": ", 1) for header in headers}
    return "".join([line + "\r\n" for line in lines.values()]).encode("ascii")


def bearer_of(authorization: str) -> str:
    """Return the secret in an ``Authorization`` header; empty: there is none of this kind."""
    scheme, _, secret = authorization.strip().partition(" ")
    return secret.strip() if scheme.lower() == "bearer" else ""


def _read_block(block: bytes) -> Facts | None:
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
        if name in _ODD_HEADERS:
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
    return Facts(int(length or 0), close, secret=token or bearer) if hosts == 1 else None


_read_remembered: Final = lru_cache(maxsize=512)(_read_block)
