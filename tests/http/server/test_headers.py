"""Tests of the fast path's strict header parser."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.http.server.headers import ParsedHeaders, parse_header_block


@pytest.mark.parametrize(
    ("block", "facts"),
    [
        (b"Host: a\r\n", ParsedHeaders(0, False)),
        (b"host:a\r\ncontent-length: 7 \r\n", ParsedHeaders(7, False)),
        (b"Host: a\r\nConnection: Close\r\n", ParsedHeaders(0, True)),
        (b"Host: a\r\nConnection: keep-alive\r\nX: \xff\r\n", ParsedHeaders(0, False)),
        (b"", None),
        (b"Accept: */*\r\n", None),
        (b"Host: a\r\nHost: b\r\n", None),
        (b"Host: a\r\nContent-Length: 7\r\nContent-Length: 7\r\n", None),
        (b"Host: a\r\nContent-Length: +7\r\n", None),
        (b"Host: a\r\nContent-Length: 7, 7\r\n", None),
        (b"Host: a\r\nContent-Length: 0x7\r\n", None),
        (b"Host: a\r\nContent-Length:\r\n", None),
        (b"Host: a\r\nContent-Length : 7\r\n", None),
        (b"Host: a\r\nTransfer-Encoding: chunked\r\n", None),
        (b"Host: a\r\ntransfer-encoding: xchunked\r\nContent-Length: 3\r\n", None),
        (b"Host: a\r\nExpect: 100-continue\r\n", None),
        (b"Host: a\r\nConnection: Upgrade\r\n", None),
        (b"Host: a\r\nUpgrade: h2c\r\n", None),
        (b"Host: a\r\n folded\r\n", None),
        (b"Host: a\nX: b\r\n", None),
        (b"Host: a\rX: b\r\n", None),
        (b"Host: a\x00\r\n", None),
        (b"Host: a\r\nno colon\r\n", None),
        (b"Host: a\r\n: empty\r\n", None),
    ],
)
def test_only_unambiguous_headers_are_parsed(block: bytes, facts: ParsedHeaders | None) -> None:
    """Request smuggling exploits parsers that disagree (RFC 9112 §6 and §11)."""
    assert parse_header_block(block) == facts


@given(st.binary(max_size=80))
def test_arbitrary_bytes_are_parsed_or_declined(block: bytes) -> None:
    facts = parse_header_block(block)
    assert facts is None or block.endswith(b"\r\n")


def test_headers_too_long_for_the_cache_are_parsed() -> None:
    assert parse_header_block(b"Host: a\r\nX: " + b"y" * 5000 + b"\r\n") == ParsedHeaders(0, False)
