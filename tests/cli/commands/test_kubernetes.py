"""``kvnode kubernetes scale-down``: when it blocks a Helm upgrade and when it does nothing."""

import asyncio
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from tests.support.deployment import api_server


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[api_server.ApiServer]:
    async with api_server.ApiServer(tmp_path) as server:
        yield server


async def scaled_down(server: api_server.ApiServer, to: int) -> tuple[int, str]:
    """Run the command against an unreachable cluster."""
    folder = server.account("job", ("get", "statefulsets", "kv"))
    with socket.socket() as closed:  # bound but not listening
        closed.bind(("127.0.0.1", 0))
        words = [
            "kubernetes", "scale-down", "--statefulset=kv", f"--to={to}", "--timeout=0.2",
            f"--http-addr=http://127.0.0.1:{closed.getsockname()[1]}",
            f"--kubernetes-api={server.url}", f"--kubernetes-credentials={folder}",
        ]  # fmt: skip
        done = await asyncio.to_thread(CliRunner().invoke, app, words)
    return done.exit_code, done.output


async def test_missing_statefulset_is_a_no_op(server: api_server.ApiServer) -> None:
    """Argo CD runs the hook before the first install, too."""
    assert await scaled_down(server, 3) == (0, "nothing to do: there is no StatefulSet kv yet\n")


async def test_only_a_shrinking_statefulset_requires_the_cluster(
    server: api_server.ApiServer,
) -> None:
    """A stopped cluster must be able to start again, but one that shrinks unprepared loses its quorum."""
    server.statefulset("kv", 0)
    assert await scaled_down(server, 3) == (0, "nothing to do: kv has 0 pods\n")
    server.statefulset("kv", 5)
    assert (await scaled_down(server, 3))[0] == 1
    server.fault = 503
    assert (await scaled_down(server, 5))[0] == 1
