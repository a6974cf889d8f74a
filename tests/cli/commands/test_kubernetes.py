"""``kvnode kubernetes scale-down``: what stops an upgrade, and what does not."""

from __future__ import annotations

import asyncio
import shutil
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from tests.deployment import api_server

pytestmark = pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[api_server.ApiServer]:
    async with api_server.ApiServer(tmp_path) as made:
        yield made


async def scaled_down(server: api_server.ApiServer, to: int) -> tuple[int, str]:
    """Run the command beside a cluster that does not answer."""
    folder = server.account("job", ("get", "statefulsets", "kv"))
    with socket.socket() as closed:  # bound, and nobody listens
        closed.bind(("127.0.0.1", 0))
        words = [
            "kubernetes", "scale-down", "--statefulset=kv", f"--to={to}", "--timeout=0.2",
            f"--http-addr=http://127.0.0.1:{closed.getsockname()[1]}",
            f"--kubernetes-api={server.url}", f"--kubernetes-credentials={folder}",
        ]  # fmt: skip
        done = await asyncio.to_thread(CliRunner().invoke, app, words)
    return done.exit_code, done.output


async def test_without_a_cluster_there_is_nothing_to_do(server: api_server.ApiServer) -> None:
    """Argo CD runs the hook before the first install, too."""
    assert await scaled_down(server, 3) == (0, "nothing to do: there is no StatefulSet kv yet\n")


async def test_only_a_smaller_statefulset_needs_an_answer(server: api_server.ApiServer) -> None:
    """A cluster that was stopped must be able to start again; one that shrinks unasked loses its majority."""
    server.statefulset("kv", 0)
    assert await scaled_down(server, 3) == (0, "nothing to do: kv has 0 pods\n")
    server.statefulset("kv", 5)
    assert (await scaled_down(server, 3))[0] == 1
    server.fault = 503
    assert (await scaled_down(server, 5))[0] == 1
