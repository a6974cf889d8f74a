"""The commands for one node, and ``kvnode event``."""

import asyncio
import socket
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from tests.cli.shared_nodes import Run
from tests.support.processes import LONG_TIMEOUTS, running_cluster


@pytest.mark.integration
def test_node_commands_report_their_results(admin: Run) -> None:
    assert "\tstate = Leader\n" in admin("info").stdout
    assert admin("reload").stdout == "Configuration reload triggered\n"
    assert admin("event -name deploy v1").stdout.startswith("Event ID: ")
    assert "is alive" in admin("force-leave solo", 1).stderr
    assert "Permission denied" in admin("monitor", 2, token="").stderr


@pytest.mark.parametrize(
    "line",
    [
        "leave",
        "maint --enable",
        "maint --disable --service web",
        "services register --name web",
        "services deregister --id web",
        "acl set-agent-token dns secret",
    ],
)
def test_change_to_one_node_does_not_fail_over_to_another(line: str) -> None:
    with socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{down.getsockname()[1]}"
        done = CliRunner().invoke(app, [*line.split(), "--http-addr", f"{address},{address}"])
    assert done.exit_code == 2
    assert "one node" in done.stderr


@pytest.mark.integration
async def test_leadership_moves_to_the_named_voter_or_to_any_other(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()

        async def transfer(*flags: str) -> str:
            words = ["operator", "raft", "transfer-leader", "--http-addr", first.url, *flags]
            done = await asyncio.to_thread(CliRunner().invoke, app, words)
            assert done.exit_code == 0, done.output
            return done.stderr

        first = await cluster.leader()
        await cluster.write(first, "key", "1")
        reported = await transfer()
        second = await cluster.leader()
        assert reported == f"transferred leadership to {second.name}\n"
        assert second is not first
        (third,) = [node for node in cluster.others(first) if node is not second]
        third.kill()  # the next write then shows that the first node has caught up
        await cluster.write(second, "key", "2")
        await transfer("--to", first.name)
        assert await cluster.leader() is first


def test_join_reports_an_unreachable_address(admin: Run, refusing: str) -> None:
    result = admin(f"join --timeout 0.2 {refusing}", 1)
    assert result.stderr.startswith(f"kvnode: {refusing}: ")
    assert not result.stdout
