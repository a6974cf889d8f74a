"""``kvnode bench`` reports wrong TLS options immediately, but waits for a cluster that is starting."""

import asyncio

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.bench.terminal.preflight import check_tls_options
from kvnode.cli.connection import ClusterAccess
from kvnode.client.tls import ClientTls
from tests.support.certificates import Files, files
from tests.support.ports import free_ports
from tests.support.server import HttpNode
from tests.support.waiting import HANG_S

__all__ = ["files"]
pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("scheme", "advice"), [("https://", "not trusted"), ("", "https://")])
async def test_wrong_tls_option_gets_one_line(
    files: Files, scheme: str, advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.cli.bench.terminal.preflight._TIMEOUT_S", HANG_S)
    async with HttpNode(tls=files) as node:
        words = ["bench", "--http-addr", node.url.replace("https://", scheme)]
        done = await asyncio.to_thread(CliRunner().invoke, app, words)
    assert done.exit_code == 1
    assert advice in done.stderr
    assert "writing" not in done.stderr


async def test_closed_port_and_empty_balancer_are_left_to_the_retries() -> None:
    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(65536)
        writer.close()

    ports = free_ports(2)
    async with await asyncio.start_server(close, "127.0.0.1", ports[0]):
        for port in ports:
            cluster = ClusterAccess(
                addresses=[f"https://127.0.0.1:{port}"], timeout_s=HANG_S, tls=ClientTls()
            )
            await asyncio.to_thread(check_tls_options, cluster)
