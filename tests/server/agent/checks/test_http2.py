"""gRPC and HTTP/2 ping probes against the reference implementation of gRPC."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hpack import Encoder
from hyperframe.frame import DataFrame, GoAwayFrame, HeadersFrame, SettingsFrame

from kvnode.server.agent.checks.prober import Prober
from kvnode.server.agent.checks.results import ProbeResult
from tests.server.agent.checks.targets import Target, check


@pytest.fixture(scope="module")
def addresses() -> Iterator[list[str]]:
    """The plain and the TLS address of a server. It is a process, because gRPC's threads break forks."""
    command = [sys.executable, "-m", "tests.server.agent.checks.grpc_server"]
    with subprocess.Popen(
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd=Path(__file__).parents[4],
    ) as server:
        assert server.stdout is not None
        yield [f"127.0.0.1:{port}" for port in server.stdout.readline().split()]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("service", "status", "output"),
    [
        ("", "passing", "gRPC check {}: success"),
        ("/" + "x" * 200, "passing", "gRPC check {}: success"),
        ("/down", "critical", "gRPC {} serving status: NOT_SERVING"),
        ("/new", "critical", "gRPC {} serving status: UNKNOWN"),
        ("/missing", "critical", "rpc error: code = NotFound desc = "),
    ],
    ids=["server", "service", "down", "unknown", "missing"],
)
async def test_only_a_serving_grpc_service_passes(
    prober: Prober, addresses: list[str], service: str, status: str, output: str
) -> None:
    target = addresses[0] + service
    assert await prober.probe(check("grpc", target)) == ProbeResult(status, output.format(target))


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["grpc", "h2ping"])
async def test_tls_must_match_the_server_and_is_verified(
    prober: Prober, addresses: list[str], kind: str
) -> None:
    async def passes(address: str, use_tls: bool, skip_verify: bool = True) -> bool:
        fields = {f"{kind}_use_tls": use_tls, "tls_skip_verify": skip_verify}
        return (await prober.probe(check(kind, address, **fields))).status == "passing"

    plain, secure = addresses
    assert await passes(plain, False)
    assert await passes(secure, True)
    assert not await passes(secure, True, skip_verify=False)
    assert not await passes(plain, True)
    assert not await passes(secure, False)


@pytest.mark.parametrize("kind", ["grpc", "h2ping"])
async def test_http1_server_is_critical(prober: Prober, target: Target, kind: str) -> None:
    assert (await prober.probe(check(kind, f"127.0.0.1:{target.port}"))).status == "critical"


@pytest.mark.parametrize(
    ("last_stream", "code", "status"), [(1, 0, "passing"), (0, 0, "critical"), (1, 2, "critical")]
)
async def test_graceful_goaway_lets_the_request_finish(
    prober: Prober, target: Target, last_stream: int, code: int, status: str
) -> None:
    encode = Encoder().encode
    frames = [
        SettingsFrame(),
        GoAwayFrame(last_stream_id=last_stream, error_code=code),
        HeadersFrame(1, encode({":status": "200", "connection": "close"}), flags=["END_HEADERS"]),
        DataFrame(1, b"\0\0\0\0\2\x08\1"),
        HeadersFrame(1, encode({"grpc-status": "0"}), flags=["END_HEADERS", "END_STREAM"]),
    ]
    data = b"".join(frame.serialize() for frame in frames)
    target.response, target.rest, target.hangs = data[:20], data[20:], True
    assert (await prober.probe(check("grpc", f"127.0.0.1:{target.port}"))).status == status
