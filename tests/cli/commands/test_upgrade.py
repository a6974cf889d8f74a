"""``kvnode operator upgrade`` and the versions that ``kvnode members`` shows."""

from __future__ import annotations

import json
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from typing import Any

import pytest
from typer.testing import CliRunner

from kvnode import __version__
from kvnode.cli.app import app
from kvnode.cli.commands.upgrade import _sentence
from kvnode.feature_levels import LEVEL


def run(address: str, *words: str) -> Any:
    result = CliRunner().invoke(app, [*words, "--http-addr", address])
    assert result.exit_code == 0, result.output
    return result


def test_a_new_cluster_waits_for_nothing(cluster_of_one: str) -> None:
    found = run(cluster_of_one, "operator", "upgrade", "status")
    assert found.stdout.splitlines()[1].split() == [
        "solo", __version__, str(LEVEL), "alive", "leader",
    ]  # fmt: skip
    assert f"feature level is {LEVEL}: nothing is waited for" in found.stderr
    found = run(cluster_of_one, "operator", "upgrade", "status", "-o", "json")
    assert json.loads(found.stdout)["level"] == LEVEL
    assert str(LEVEL) in run(cluster_of_one, "operator", "upgrade", "finalize").stderr
    told = run(cluster_of_one, "operator", "upgrade", "finalize", "-o", "json")
    assert json.loads(told.stdout) == {"success": True, "level": LEVEL}


def test_members_show_the_version_of_kvnode(cluster_of_one: str) -> None:
    header, row = run(cluster_of_one, "members").stdout.splitlines()[:2]
    assert header.split()[-1] == "version"
    assert row.split()[-1] == __version__
    (member,) = json.loads(run(cluster_of_one, "members", "-o", "json").stdout)
    assert (member["version"], member["build"]) == (__version__, "1.22.0")


@pytest.mark.parametrize(
    ("found", "said"),
    [
        ((1, 1, "", None), "nothing is waited for"),
        ((0, 1, "n2 runs kvnode 0.1.0", None), "waiting for: n2 runs kvnode 0.1.0"),
        ((0, 1, "the time in which to go back", 75), "in 1 min 15 s. Until then every member can"),
    ],
)
def test_what_is_waited_for_in_a_sentence(found: tuple[Any, ...], said: str) -> None:
    names = ("level", "next_level", "waiting_for", "remaining_s")
    assert said in _sentence(dict(zip(names, found, strict=True)))


class _Answer(BaseHTTPRequestHandler):
    """What a node answers that cannot do as it is asked."""

    def do_GET(self) -> None:
        self._say(
            404, "Invalid URL path: if attempting to use the HTTP API, ensure the path starts"
        )

    def do_POST(self) -> None:
        self._say(409, "n2 runs kvnode 0.1.0")

    def _say(self, status: int, text: str) -> None:
        self.send_response(status)
        self.send_header("X-Kvnode-Node", "n0")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.mark.parametrize(
    ("word", "said"), [("status", "too old to know of upgrades"), ("finalize", "n2 runs kvnode")]
)
def test_a_refusal_is_an_answer(word: str, said: str) -> None:
    with HTTPServer(("127.0.0.1", 0), _Answer) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{server.server_port}"
        found = CliRunner().invoke(app, ["operator", "upgrade", word, "--http-addr", address])
        server.shutdown()
    assert found.exit_code == 1
    assert said in found.stderr
