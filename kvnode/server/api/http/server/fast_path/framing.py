"""Cuts request heads out of received bytes, and enforces their size limits."""

import re
from typing import Final

from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.server.fast_path.context import FastPathContext
from kvnode.server.api.http.server.headers import (
    HEADERS_TOO_LARGE,
    PART_OF_END,
    URL_TOO_LONG,
    RequestHead,
    check_start,
)

_NOT_LINE_END: Final = re.compile(rb"[^\r\n]|\Z")


def piece(data: bytes | bytearray, start: int, stop: int) -> bytes:
    """Return a slice as ``bytes``."""
    return data[start:stop] if isinstance(data, bytes) else bytes(memoryview(data)[start:stop])


def count_line_ends(data: bytes | bytearray, at: int) -> int:
    """Return the number of consecutive CR and LF bytes at offset ``at``."""
    start = _NOT_LINE_END.search(data, at)
    assert start is not None, "the pattern matches at the end"
    return start.start() - at


def parse_head(
    context: FastPathContext, data: bytes | bytearray, at: int, end: int
) -> RequestHead | Response:
    """Parse the head from offset ``at`` to the CRLF CRLF at ``end``, or return an error response."""
    line_end = data.find(b"\r\n", at)
    if line_end - at > context.url_bytes_max:
        return URL_TOO_LONG
    if end - line_end > context.header_bytes_max:
        return HEADERS_TOO_LARGE
    return context.parser.parse(piece(data, at, line_end), piece(data, line_end + 2, end + 4))


def may_be_v1(data: bytes | bytearray, at: int) -> bool:
    """Whether the incomplete request at offset ``at`` may be for one of Consul's routes.

    In doubt it is, because a 429 makes Consul's clients give up their locks.
    """
    _, _, target = bytes(data[at : at + len(b"OPTIONS /v1/")]).partition(b" ")
    return not target.startswith(b"/") or b"/v1/".startswith(target[:4])


def check_partial_head(settings: HttpSettings, data: bytes | bytearray, at: int) -> Response | None:
    """Return the error for the incomplete head at offset ``at`` if it is already too long or malformed."""
    size = len(data)
    line_end = data.find(b"\r\n", at)
    if line_end < 0:
        line_end = size - data.endswith(b"\r")
    if line_end - at > settings.url_bytes_max:
        return URL_TOO_LONG
    if size - line_end > settings.header_bytes_max + PART_OF_END:
        return HEADERS_TOO_LARGE
    return check_start(piece(data, at, size))
