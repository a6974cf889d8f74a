"""HTTP probes against real sockets."""

import asyncio
import gzip

import pytest

from kvnode.server.agent.checks.http import BODY_BYTES_MAX, HEAD_BYTES_MAX, _Request, _Response
from kvnode.server.agent.checks.prober import Prober
from kvnode.server.agent.checks.results import ProbeResult
from tests.server.agent.checks.targets import FAILED, OK, Target, check


@pytest.mark.parametrize(
    ("code", "status"),
    [(200, "passing"), (204, "passing"), (429, "warning"), (404, "critical"), (503, "critical")],
)
async def test_status_code_determines_the_check_status(
    prober: Prober, target: Target, code: int, status: str
) -> None:
    target.response = b"HTTP/1.1 %d X\r\n\r\n" % code
    result = await prober.probe(check("http", target.url))
    assert result == ProbeResult(status, f"HTTP GET {target.url}: {code} X Output: ")


async def test_request_is_the_one_that_consul_sends(prober: Prober, target: Target) -> None:
    url = f"http://:{target.port}/a%2Fb/../é?q=%7E+x#fragment"
    await prober.probe(check("http", url, method="put", body="hi", header=(("X-A", ("1", "2")),)))
    line, *headers = target.requests[0].decode().strip().split("\r\n")
    assert line == "PUT /a%2Fb/../%C3%A9?q=%7E+x HTTP/1.1"
    assert sorted(headers) == [
        "Accept-Encoding: gzip",
        "Accept: text/plain, text/*, */*",
        "Connection: close",
        "Content-Length: 2",
        f"Host: localhost:{target.port}",
        "User-Agent: Consul Health Check",
        "X-A: 1",
        "X-A: 2",
    ]


@pytest.mark.parametrize(
    ("header", "sent"),
    [((), b"Basic dTpwQHNz"), ((("authorization", ("Bearer t",)),), b"Bearer t")],
)
async def test_url_password_is_hidden_and_yields_to_a_header(
    prober: Prober, target: Target, header: object, sent: bytes
) -> None:
    result = await prober.probe(
        check("http", target.url.replace("//", "//u:p%40ss@"), header=header)
    )
    assert result == ProbeResult(
        "passing",
        f"HTTP GET http://u:***@127.0.0.1:{target.port}/: 200 OK Output: ok",
    )
    assert target.requests[0].count(b"uthorization: ") == 1
    assert sent in target.requests[0]


@pytest.mark.parametrize("password", ["top/secret", "top?secret", "top#secret"])
async def test_unescaped_password_is_hidden_and_reported(
    prober: Prober, target: Target, password: str
) -> None:
    result = await prober.probe(check("http", target.url.replace("//", f"//u:{password}@")))
    assert result == ProbeResult(
        "critical",
        f"HTTP GET http://u:***@127.0.0.1:{target.port}/: "
        "write /, ? and # in the URL's password as %2F, %3F and %23",
    )


async def test_at_sign_in_the_path_is_not_a_password(prober: Prober, target: Target) -> None:
    url = f"http://127.0.0.1:{target.port}/users/@me"
    assert await prober.probe(check("http", url)) == ProbeResult(
        "passing",
        f"HTTP GET {url}: 200 OK Output: ok",
    )


@pytest.mark.parametrize(
    ("headers", "first", "rest", "output"),
    [
        (b"Content-Encoding: gzip\r\n", gzip.compress(b"fine"), b"", "fine"),
        (b"Content-Encoding: gzip\r\n", b"corrupt", b"", ""),
        (b"Content-Encoding: br\r\n", b"raw", b"", "raw"),
        (b"", b"first ", b"second", "first second"),
        (b"X-Large: %b\r\n" % (b"x" * 60_000), b"ok", b"", "ok"),
        (b"Content-Length: 2\r\n", b"ok\nexcess", b"", "ok"),
        (b"Transfer-Encoding: chunked\r\n", b"2\r\nok\r\n", b"0\r\n\r\n", "ok"),
        (b"Content-Length: 9\r\n", b"short", b"", "short"),
        (b"", b"x" * 99_999, b"end", "x" * 4093 + "end"),
        (
            b"Content-Encoding: gzip\r\n",
            gzip.compress(b"x" * BODY_BYTES_MAX + b"y"),
            b"",
            "x" * 4096,
        ),
    ],
    ids=[
        "gzip",
        "corrupt",
        "unknown",
        "two-writes",
        "header",
        "excess",
        "chunked",
        "incomplete",
        "tail",
        "limit",
    ],
)
async def test_output_is_the_end_of_the_decoded_body(
    prober: Prober, target: Target, headers: bytes, first: bytes, rest: bytes, output: str
) -> None:
    target.response, target.rest = b"HTTP/1.1 200 OK\r\n%b\r\n%b" % (headers, first), rest
    result = await prober.probe(check("http", target.url))
    assert result == ProbeResult("passing", f"HTTP GET {target.url}: 200 OK Output: {output}")


async def test_invalid_bytes_in_the_status_line_are_replaced(
    prober: Prober, target: Target
) -> None:
    target.response = b"HTTP/1.1 200 \xe9\r\n\r\n"
    assert (await prober.probe(check("http", target.url))).output.endswith(": 200 \ufffd Output: ")


@pytest.mark.usefixtures("virtual_time")
async def test_timeout_is_critical_only_before_the_status_code(
    prober: Prober, target: Target
) -> None:
    target.hangs, target.response = True, b"HTTP/1.1 200 OK\r\n\r\npart"
    result = await prober.probe(check("http", target.url, timeout_ns=10**10))
    assert result == ProbeResult("passing", f"HTTP GET {target.url}: 200 OK Output: part")
    target.response = b""
    result = await prober.probe(check("http", target.url, timeout_ns=50_000_000))
    assert result == ProbeResult(
        "critical", f"HTTP GET {target.url}: no response within 0.05 s", has_response=False
    )


async def test_cookies_are_not_passed_to_other_checks(prober: Prober, target: Target) -> None:
    target.response = b"HTTP/1.1 204 X\r\nSet-Cookie: session=secret; Path=/\r\n\r\n"
    url = f"http://localhost:{target.port}/"  # aiohttp stores no cookies for IP addresses
    await prober.probe(check("http", url + "a", header=(("Cookie", ("own=1",)),)))
    await prober.probe(check("http", url + "b"))
    assert b"Cookie: own=1\r\n" in target.requests[0]
    assert b"cookie" not in target.requests[1].lower()


async def test_redirects_are_followed_unless_disabled(prober: Prober, target: Target) -> None:
    target.response = b"HTTP/1.1 302 Found\r\nLocation: /x\r\nContent-Length: 0\r\n\r\n"
    result = await prober.probe(check("http", target.url, disable_redirects=True))
    assert result == ProbeResult("critical", f"HTTP GET {target.url}: 302 Found Output: ")
    result = await prober.probe(check("http", target.url))
    assert result == ProbeResult("critical", f"HTTP GET {target.url}: stopped after 10 redirects")
    assert len(target.requests) == 11


@pytest.mark.parametrize(
    ("code", "host", "method", "is_authorized"),
    [(302, "127.0.0.1", b"GET", True), (307, "localhost", b"PUT", False)],
)
async def test_redirect_adjusts_the_method_and_the_credentials(
    prober: Prober, target: Target, code: int, host: str, method: bytes, is_authorized: bool
) -> None:
    redirect = f"HTTP/1.1 {code} X\r\nLocation: http://{host}:{target.port}/x\r\n\r\n"
    target.responses = iter([redirect.encode()])
    header = (("Authorization", ("t",)),)
    result = await prober.probe(check("http", target.url, method="PUT", header=header))
    assert result.status == "passing"
    assert target.requests[1].startswith(method + b" /x ")
    assert (b"Authorization" in target.requests[1]) == is_authorized


@pytest.mark.parametrize(("location", "is_kept"), [("/x", True), ("http://h/x", False)])
def test_credentials_do_not_follow_a_redirect_out_of_tls(location: str, is_kept: bool) -> None:
    request = _Request("GET", "https://h/", [("Authorization", "t")], b"")
    assert bool(request.redirected(302, location).headers) == is_kept


async def test_buffered_body_is_parsed_in_several_event_loop_iterations() -> None:
    reader = asyncio.StreamReader()
    reader.feed_data(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    reader.feed_data(b"1\r\nx\r\n" * 6000 + b"0\r\n\r\n")
    response = _Response(decompress=False)
    other_work = asyncio.create_task(asyncio.sleep(0))
    with response:
        await response.read_head(reader)
        await response.read_body(reader, None)
    assert other_work.done()
    assert response.tail == b"x" * 4096


@pytest.mark.parametrize(
    ("method", "response", "status"),
    [
        ("HEAD", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n", "passing"),
        ("GET", b"HTTP/1.0 200 OK\nContent-Length: 0\n\n", "passing"),
        ("GET", b"HTTP/1.1 103 Early\r\n\r\n" + OK, "passing"),
        ("GET", FAILED + OK, "critical"),
        ("GET", b"SSH-2.0\r\n", "critical"),
        ("GET", b"HTTP/1.1 200 OK\r\nX: " + b"x" * 2 * HEAD_BYTES_MAX, "critical"),
    ],
    ids=["head", "line-feeds", "interim", "second-response", "not-http", "endless-header"],
)
async def test_probe_ends_without_waiting_for_the_server_to_close(
    prober: Prober, target: Target, method: str, response: bytes, status: str
) -> None:
    target.hangs, target.response = True, response
    result = await prober.probe(check("http", target.url, method=method, timeout_ns=3600 * 10**9))
    assert result.status == status


@pytest.mark.parametrize(
    "fields",
    [{"method": "GET /"}, {"header": (("X", ("a\r\nY: b",)),)}, {"header": (("X:", ("",)),)}],
)
async def test_invalid_method_or_header_is_not_sent(
    prober: Prober, target: Target, fields: dict[str, object]
) -> None:
    result = await prober.probe(check("http", target.url, **fields))
    assert (result.status, target.requests) == ("critical", [])
    assert "invalid" in result.output


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\ncontent-length:  2 ", "passing"),
        (b"HTTP/1.1 200 OK\r\nContent-Length:\r\n 2", "passing"),
        (b"HTTP/1.1 200 OK\r\nX Y : z\r\n\tfolded", "passing"),
        (b"HTTP/1.2  200", "passing"),
        (b"HTTP/1.1 103 Hints\n\nHTTP/1.0 200 OK\nA: b", "passing"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3", "critical"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: -2", "critical"),
        (b"HTTP/1.1 200 OK\r\nno colon", "critical"),
        (b"HTTP/1.1 2000 OK", "critical"),
    ],
)
async def test_head_is_accepted_if_go_accepts_it(
    prober: Prober, target: Target, head: bytes, status: str
) -> None:
    target.response, target.rest = head + b"\r\n\r", b"\nok"
    result = await prober.probe(check("http", target.url))
    assert (result.status, result.output.endswith("Output: ok")) == (status, status == "passing")
