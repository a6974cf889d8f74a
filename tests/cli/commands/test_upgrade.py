"""``kvnode operator upgrade`` and the versions that ``kvnode members`` shows."""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from typing import Any

import pytest
from typer.testing import CliRunner

from kvnode import __version__
from kvnode.cli.app import app
from kvnode.cli.commands.upgrade import _summary
from kvnode.server.core.feature_levels import LEVEL


def run(address: str, *words: str) -> Any:
    result = CliRunner().invoke(app, [*words, "--http-addr", address])
    assert result.exit_code == 0, result.output
    return result


def test_new_cluster_has_no_pending_upgrade(cluster_of_one: str) -> None:
    found = run(cluster_of_one, "operator", "upgrade", "status")
    assert found.stdout.splitlines()[1].split() == [
        "solo", __version__, str(LEVEL), "alive", "leader",
    ]  # fmt: skip
    assert f"feature level is {LEVEL}; no upgrade is pending" in found.stderr
    found = run(cluster_of_one, "operator", "upgrade", "status", "-o", "json")
    assert json.loads(found.stdout)["level"] == LEVEL
    assert str(LEVEL) in run(cluster_of_one, "operator", "upgrade", "finalize").stderr
    result = run(cluster_of_one, "operator", "upgrade", "finalize", "-o", "json")
    assert json.loads(result.stdout) == {"success": True, "level": LEVEL, "modified": False}


def test_members_show_the_version_of_kvnode(cluster_of_one: str) -> None:
    header, row = run(cluster_of_one, "members").stdout.splitlines()[:2]
    assert header.split()[-1] == "version"
    assert row.split()[-1] == __version__
    (member,) = json.loads(run(cluster_of_one, "members", "-o", "json").stdout)
    assert (member["version"], member["build"]) == (__version__, "1.22.0")


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        ((1, 1, "", None), "no upgrade is pending"),
        ((0, 1, "n2 runs kvnode 0.1.0", None), "waiting for: n2 runs kvnode 0.1.0"),
        ((0, 1, "the rollback window", 75), "in 1 min 15 s. Until then every member can"),
    ],
)
def test_summary_describes_the_upgrade_state(found: tuple[Any, ...], expected: str) -> None:
    names = ("level", "next_level", "waiting_for", "remaining_s")
    assert expected in _summary(
        dict(zip(names, found, strict=True), members=[{"version": "1.0"}] * 2)
    )


def test_summary_names_differing_versions_of_one_level() -> None:
    members = [{"version": "1.1"}, {"version": "1.0"}]
    summary = _summary({"level": 8, "next_level": 8, "members": members})
    assert summary.endswith("; the members run 1.0 and 1.1")


class _FailingNode(BaseHTTPRequestHandler):
    """Responds like a server without the route to GET, and like a cluster with an old member to POST."""

    def do_GET(self) -> None:
        self._respond(
            404, "Invalid URL path: if attempting to use the HTTP API, ensure the path starts"
        )

    def do_POST(self) -> None:
        self._respond(409, "n2 runs kvnode 0.1.0")

    def _respond(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("X-Kvnode-Node", "n0")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.mark.parametrize(
    ("word", "expected"), [("status", "requires a kvnode server"), ("finalize", "n2 runs kvnode")]
)
def test_server_error_is_printed_and_exits_with_1(word: str, expected: str) -> None:
    with HTTPServer(("127.0.0.1", 0), _FailingNode) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{server.server_port}"
        found = CliRunner().invoke(app, ["operator", "upgrade", word, "--http-addr", address])
        server.shutdown()
    assert found.exit_code == 1
    assert expected in found.stderr
