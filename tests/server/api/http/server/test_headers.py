"""Both servers treat every request head alike, because one parser decides."""

import tracemalloc

import pytest

from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.router import Route, Router
from kvnode.server.api.http.server.headers import HeadParser, RequestHead
from tests.server.api.http.server.raw_http import request, talk
from tests.support.http.wire import read_response
from tests.support.server import HttpNode

LINE = b"PUT /v1/kv/a HTTP/1.1"


def parse(lines: bytes, line: bytes = LINE) -> RequestHead | Response:
    return HeadParser(Router(())).parse(line, lines + b"\r\n")


@pytest.mark.parametrize(
    ("lines", "length", "close", "secret"),
    [
        (b"Host: a\r\n", 0, False, ""),
        (b"host:a\r\ncontent-length: 7 \r\n", 7, False, ""),
        (b"Host: a\r\nContent-Length: " + b"0" * 5000 + b"7\r\n", 7, False, ""),
        (b"Host: a\r\nConnection: TE, Close\r\n", 0, True, ""),
        (b"Host: a\r\nConnection: keep-alive\r\nX: \xff\r\nY:\r\n", 0, False, ""),
        (b"Host: a\r\nX-Consul-Token: one\r\nx-consul-token: two\r\n", 0, False, "one"),
        (b"Host: a\r\nX-Consul-Token:\r\nAuthorization: bearer two\r\n", 0, False, "two"),
    ],
    ids=lambda value: repr(value)[:40],
)
def test_headers_are_interpreted(lines: bytes, length: int, close: bool, secret: str) -> None:
    head = parse(lines)
    assert isinstance(head, RequestHead)
    assert (head.headers.length, head.headers.close, head.headers.secret) == (length, close, secret)


@pytest.mark.parametrize(
    "lines",
    [
        b"",
        b"Host: a\r\nHost: b\r\n",
        b"Host: a\r\nContent-Length: 7\r\nContent-Length: 7\r\n",
        b"Host: a\r\nContent-Length: +7\r\n",
        b"Host: a\r\nContent-Length: 7, 7\r\n",
        b"Host: a\r\nContent-Length: 0x7\r\n",
        b"Host: a\r\nContent-Length:\r\n",
        b"Host: a\r\nContent-Length : 7\r\n",
        b"Host: a\r\nContent-Length: 7\r\nTransfer-Encoding: chunked\r\n",
        b"Host: a\r\nTransfer-Encoding: xchunked\r\n",
        b"Host: a\r\nTransfer-Encoding: gzip, chunked\r\n",
        b"Host: a\r\nTransfer-Encoding:\r\nContent-Length: 7\r\n",
        b"Host: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
        b"Host: a\r\n folded\r\n",
        b"Host: a\nX: b\r\n",
        b"Host: a\rX: b\r\n",
        b"Host: a\x00\r\n",
        b"Host: a\r\nno colon\r\n",
        b"Host: a\r\n: empty\r\n",
    ],
)
def test_ambiguous_headers_are_rejected(lines: bytes) -> None:
    """Request smuggling exploits parsers that disagree (RFC 9112 §6 and §11)."""
    response = parse(lines)
    assert isinstance(response, Response)
    assert response.status == 400


def test_chunked_body_is_rejected_in_http_10() -> None:
    """A proxy that speaks HTTP/1.0 would take the chunks for the next request (RFC 9112 §6.1)."""
    lines = b"Connection: keep-alive\r\nTransfer-Encoding: chunked\r\n"
    response = parse(lines, b"PUT /v1/kv/a HTTP/1.0")
    assert isinstance(response, Response)
    assert b"HTTP/1.1" in response.body


@pytest.mark.parametrize(
    ("target", "path", "query"),
    [
        (b"HTTP://h:1/v1/kv/a?raw", b"/v1/kv/a", b"raw"),
        (b"https://h/v1/kv/a", b"/v1/kv/a", b""),
        (b"http://h", b"/", b""),
        (b"http://h?x=/v1/kv/a", b"/", b"x=/v1/kv/a"),
    ],
)
def test_absolute_target_has_the_path_that_a_proxy_sees(
    target: bytes, path: bytes, query: bytes
) -> None:
    head = parse(b"Host: a\r\n", b"GET %b HTTP/1.1" % target)
    assert isinstance(head, RequestHead)
    assert (head.line.path, head.line.query) == (path, query)


def test_parser_recovers_from_an_invalid_line() -> None:
    parser = HeadParser(Router(()))
    for line in (
        b"GET /\x01 HTTP/1.1",
        b"GET /a\n\nGET /b HTTP/1.1",
        b"GET /a RTSP/1.0",
        b"GET /a",
    ):
        assert isinstance(parser.parse(line, b"Host: a\r\n\r\n"), Response)
        assert isinstance(parser.parse(LINE, b"Host: a\r\n\r\n"), RequestHead)


def test_no_header_block_affects_the_next_one() -> None:
    parser = HeadParser(Router(()))
    earlier = (
        b"Content-Length: 99", b"Content-Length: 0", b"Transfer-Encoding: chunked", b"Transfer-Encoding:",
        b"Connection: close", b"Proxy-Connection: close", b"Connection: upgrade\r\nUpgrade: h2c",
        b"Connection: upgrade", b"X-Consul-Token: secret", b"X-Consul-Token: secret\r\nno colon",
    )  # fmt: skip
    for number, lines in enumerate(earlier):
        parser.parse(LINE, b"Host: a\r\n%b\r\n\r\n" % lines)
        head = parser.parse(LINE, b"Host: %d\r\n\r\n" % number)
        assert isinstance(head, RequestHead), lines
        assert dict(head.headers.fields) == {"Host": str(number)}


def test_requests_that_differ_in_their_trace_share_their_parsed_headers() -> None:
    parser = HeadParser(Router(()))
    block = b"Traceparent: %d\r\nHost: a\r\nX-B3-TraceId: %d\r\nx-b3-spanid: 1\r\nMy-B3: 2\r\n\r\n"
    heads = [parser.parse(LINE, block % (number, number)) for number in range(3)]
    assert heads[1].headers is heads[2].headers
    assert dict(heads[2].headers.fields) == {"Host": "a", "My-B3": "2"}


@pytest.mark.parametrize(
    "lines",
    [b"b3: 1\nContent-Length: 5", b"b3: 1\r\n folded", b"b3: \0", b"b3 : 1", b"b3: 1\rX: 2"],
)
def test_malformed_trace_header_is_rejected_like_any_other(lines: bytes) -> None:
    assert isinstance(parse(b"Host: a\r\n%b\r\n" % lines), Response)


@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("target", "header"),
    [
        (b"%41" + b"a" * 2000, b"A: b"),
        (b"a?token=%F0%9F%98%80" + b"a" * 2000, b"A: b"),
        (b"a", "Authorization: Bearer \N{GRINNING FACE}".encode() + b"a" * 1000),
    ],
    ids=["escaped path", "wide token", "wide header"],
)
def test_caches_do_not_underestimate_their_memory(target: bytes, header: bytes) -> None:
    parser = HeadParser(Router([Route("PUT", "/v1/kv/", lambda _: Response(200, b""))]))
    tracemalloc.start()
    try:
        for number in [*range(50)] * 2:
            line = b"PUT /v1/kv/%d%b HTTP/1.1" % (number, target)
            head = parser.parse(line, b"Host: %d\r\n%b\r\n\r\n" % (number, header))
            parser.offer(head.line)
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used <= 1.1 * (parser._lines.size + parser._blocks.size)


BODIES = {
    "fast path": b"Content-Length: 1\r\n\r\nv",
    "aiohttp": b"Transfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n",
}
HOST = b" HTTP/1.1\r\nHost: x\r\n"


@pytest.mark.parametrize("server", BODIES)
async def test_both_servers_accept_the_same_heads(node: HttpNode, server: str) -> None:
    """Consul accepts these too."""
    heads = {
        "café/日本": "PUT /v1/kv/café/日本?x=é".encode() + HOST,
        "agents": b"PUT /v1/kv/agents" + HOST + b"User-Agent: a\r\nUser-Agent: b\r\n",
        "types": b"PUT /v1/kv/types" + HOST + b"Content-Type: a/b\r\ncontent-type: c/d\r\n",
        "absolute": b"PUT http://x/v1/kv/absolute" + HOST,
        "after-empty-line": b"\r\nPUT /v1/kv/after-empty-line" + HOST,
        "upgrade": b"PUT /v1/kv/upgrade" + HOST + b"Connection: Upgrade\r\nUpgrade: websocket\r\n",
    }
    responses = await talk(
        node, b"".join(head + BODIES[server] for head in heads.values()), len(heads)
    )
    assert [response.body for response in responses] == [b"true"] * len(heads)
    assert node.server.recorder.fast == (len(heads) if server == "fast path" else 0)
    assert (await talk(node, request("GET", "/v1/kv/?keys")))[0].json == sorted(heads)


@pytest.mark.parametrize("server", BODIES)
async def test_both_servers_reject_the_same_heads(node: HttpNode, server: str) -> None:
    heads = {
        **{b"PUT /v1/kv/a%cb" % byte + HOST: "url" for byte in b"\x00\x01\t\x7f"},
        b"PUT /v1/kv/a?x=\x01" + HOST: "url",
        b"PUT /v1/kv/a HTTP/1.1\nHost: x\r\n": "CRLF",
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\n": "CRLF",
        b"PUT /v1/kv/a" + HOST + b"Host: y\r\n": "Host",
    }
    for head, cause in heads.items():
        (response,) = await talk(node, head + BODIES[server])
        assert (response.status, response.headers["connection"]) == (400, "close"), head
        assert cause in response.text, head
    assert node.replica.commands == []


@pytest.mark.parametrize(
    ("data", "cause"),
    [(b"GET /v1/kv/a HTTP/1.1\nHost: x\n\n", "CRLF"), (b"\x16\x03\x01\x02\x00", "HTTPS")],
)
async def test_head_that_can_never_end_is_rejected_immediately(
    node: HttpNode, data: bytes, cause: str
) -> None:
    reader, writer = await node.connect()
    writer.write(data)
    response = await read_response(reader)
    assert response.status == 400
    assert cause in response.text
