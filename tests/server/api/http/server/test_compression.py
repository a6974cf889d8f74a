"""Large JSON responses are compressed for the clients that accept gzip, and for no others."""

import asyncio
import gzip
import struct
import threading
from socket import SO_LINGER, SOL_SOCKET

import pytest

from kvnode.server.api.http.server import compression
from kvnode.server.api.http.server.compression import INLINE_BYTES_MAX, accepts_gzip
from tests.support.http.wire import Wire
from tests.support.server import HttpNode, Start
from tests.support.waiting import HANG_S, until

GZIP = {"Accept-Encoding": "gzip"}
LIST = "/v1/kv/?recurse"
SIZES = [20_000, INLINE_BYTES_MAX]

pytestmark = pytest.mark.real_time


class Compressions:
    """Counts the compressed bodies, and holds the work while ``may_run`` is clear."""

    def __init__(self) -> None:
        self.count = 0
        self.may_run = threading.Event()
        self.may_run.set()

    def __call__(self, body: bytes) -> bytes:
        self.count += 1
        assert self.may_run.wait(HANG_S)
        return gzip.compress(body, 1)


@pytest.fixture
def compressions(monkeypatch: pytest.MonkeyPatch) -> Compressions:
    monkeypatch.setattr(compression, "_gzip", counter := Compressions())
    return counter


@pytest.mark.parametrize("header", ["gzip", "br, GZip", "deflate,gzip;q=0.5", "gzip; q=1.0"])
def test_header_accepts_gzip(header: str) -> None:
    assert accepts_gzip(header)


@pytest.mark.parametrize("header", ["", "identity", "*", "br", "gzip;q=0", "br, gzip; q=0.00"])
def test_header_does_not_accept_gzip(header: str) -> None:
    assert not accepts_gzip(header)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("fast_path", [True, False])
async def test_large_response_is_compressed(start: Start, fast_path: bool, size: int) -> None:
    node = await start(fast_path=fast_path)
    await node.request("PUT", "/v1/kv/a", b"v" * size)
    plain, packed = await node.request("GET", LIST), await node.request("GET", LIST, headers=GZIP)
    assert "content-encoding" not in plain.headers
    assert (packed.headers["content-encoding"], packed.index) == ("gzip", plain.index)
    assert gzip.decompress(packed.body) == plain.body
    await until(lambda: node.server.admission_control.response_bytes == 0)


@pytest.mark.parametrize("target", ["/v1/kv/small", "/v1/kv/a?raw", "/v1/kv/a?pretty", "/metrics"])
async def test_other_responses_are_not_compressed(node: HttpNode, target: str) -> None:
    await node.request("PUT", "/v1/kv/a", b"v" * SIZES[0])
    await node.request("PUT", "/v1/kv/small", b"v" * 1000)
    response = await node.request("GET", target, headers=GZIP)
    assert response.status == 200
    assert "content-encoding" not in response.headers


@pytest.mark.parametrize("size", SIZES)
async def test_list_is_compressed_once_per_change(
    node: HttpNode, compressions: Compressions, size: int
) -> None:
    for number in (1, 2):
        await node.request("PUT", "/v1/kv/a", b"%d" % number * size)
        wires = [Wire("127.0.0.1", node.server.port) for _ in range(3)]
        responses = await asyncio.gather(*[wire("GET", LIST, headers=GZIP) for wire in wires])
        responses.append(await node.request("GET", LIST, headers=GZIP))
        await asyncio.gather(*[wire.close() for wire in wires])
        expected = (await node.request("GET", LIST)).body
        assert {gzip.decompress(response.body) for response in responses} == {expected}
        assert compressions.count == number


@pytest.mark.parametrize("fast_path", [True, False])
async def test_watcher_may_disconnect_during_the_compression(
    start: Start, compressions: Compressions, fast_path: bool
) -> None:
    node = await start(fast_path=fast_path)
    admission = node.server.admission_control
    await node.request("PUT", "/v1/kv/a", b"v")
    index = (await node.request("GET", LIST)).index
    _, writer = await node.connect()
    writer.write(f"GET {LIST}&index={index} HTTP/1.1\r\nHost: a\r\n".encode())
    writer.write(b"Accept-Encoding: gzip\r\n\r\n")
    await until(lambda: admission.parked)
    compressions.may_run.clear()
    await node.request("PUT", "/v1/kv/a", b"v" * INLINE_BYTES_MAX)
    await until(lambda: compressions.count)
    writer.get_extra_info("socket").setsockopt(SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()
    await until(lambda: admission.connections == 1)
    compressions.may_run.set()
    await until(lambda: (admission.requests, admission.response_bytes) == (0, 0))
