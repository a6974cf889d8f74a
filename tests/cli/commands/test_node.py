"""The commands for one node, and ``kvnode event``."""

from __future__ import annotations

import socket

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from tests.cli.conftest import Run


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
