"""The level check's Job stops an upgrade only if a pod proves that the cluster is below the floor."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from kvnode import __version__
from kvnode.feature_levels import LEVEL_FLOOR
from kvnode.features import RELEASES
from tests.support.deployment.charts import CHART, render, the

pytestmark = pytest.mark.integration

Response = tuple[int, Any]
OLD, PREVIOUS = ("0.7.0-dev", LEVEL_FLOOR - 1), ("0.9.0-dev", LEVEL_FLOOR)
CURRENT = (__version__, LEVEL_FLOOR)
UNKNOWN = ("", 0)
BELOW = LEVEL_FLOOR - 1


def status(level: int, *builds: tuple[str, int], leader: int | None = 0) -> Response:
    """Return a response to ``GET /upgrade`` with a connected member for each version and level."""
    members = [
        {"name": f"kv-{n}", "version": version, "level": own, "connected": True, "leader": n == leader}
        for n, (version, own) in enumerate(builds)
    ]  # fmt: skip
    return 200, {"level": level, "members": members}


@contextmanager
def pod(number: int, port: int, response: Response, tokens: list[str]) -> Iterator[None]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            tokens.append(self.headers.get("X-Consul-Token", ""))
            self.send_response(response[0])
            if response[1] != "not kvnode":
                self.send_header("X-Kvnode-Node", f"kv-{number}")
            self.end_headers()
            self.wfile.write(json.dumps(response[1]).encode())

        def log_message(self, *_: Any) -> None:
            pass

    with HTTPServer((f"127.0.0.{number + 2}", port), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def check(
    pods: Sequence[Response | None],
    values: dict[str, Any] | None = None,
    tokens: list[str] | None = None,
    **variables: str,
) -> tuple[int, str]:
    """Run the Job's command against pods with these responses. A pod with None does not listen."""
    job = the(render("helm-4", values or {}), "Job", "kvnode-level-check")
    *_, script, release = job["spec"]["template"]["spec"]["containers"][0]["command"]
    assert "$" not in script, "the kubelet would expand it"
    with ExitStack() as stack:
        reserved = stack.enter_context(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        for number, response in enumerate(pods):
            if response:
                stack.enter_context(pod(number, port, response, [] if tokens is None else tokens))
        addresses = [f"127.0.0.{number + 2}" for number in range(len(pods))]
        release = json.dumps(json.loads(release) | {"headless_services": addresses, "port": port})
        done = subprocess.run(
            [sys.executable, "-c", script, release], capture_output=True, text=True, check=False,
            env=os.environ | variables,
        )  # fmt: skip
    assert "Traceback" not in done.stderr, done.stderr
    return done.returncode, done.stderr


def test_floor_is_that_of_the_nodes() -> None:
    script = (CHART / "files/level_check.py").read_text()
    major, minor, _ = RELEASES[LEVEL_FLOOR].split(".")
    assert f"LEVEL_FLOOR = {LEVEL_FLOOR}\nFLOOR_VERSION = ({major}, {minor})\n" in script


@pytest.mark.parametrize(
    "pods",
    [
        [status(BELOW, OLD, OLD)] * 2,
        [None, status(BELOW, UNKNOWN, OLD, leader=None)],
        [status(BELOW, PREVIOUS, OLD), None],
        [(404, "Invalid URL path")],
    ],
    ids=["healthy", "no leader", "half upgraded", "0.1.0"],
)
def test_older_pods_are_told_to_stop(pods: list[Response | None]) -> None:
    code, output = check(pods, {"replicas": 5})
    assert code == 3
    assert output.index("--set replicas=0") < output.index("--set replicas=5")
    assert "upgrades.md#upgrade-from-an-older-release" in output
    assert "snapshot restore" not in output
    assert ("TMPDIR=/data" in output) is ("0.1.0" in output)


def test_ephemeral_release_is_told_to_restore_a_snapshot() -> None:
    code, output = check([status(BELOW, OLD)], {"persistence": {"mode": "ephemeral"}})
    assert code == 3
    assert "DELETES THE DATA" in output
    assert "snapshot restore" in output


def test_unfinalized_cluster_is_told_to_finalize() -> None:
    code, output = check([status(BELOW, PREVIOUS, CURRENT)] * 2)
    assert code == 3
    assert "kvnode operator upgrade finalize" in output
    assert "replicas=0" not in output


@pytest.mark.parametrize(
    "pods",
    [
        [],
        [None, None],
        [status(LEVEL_FLOOR, PREVIOUS, PREVIOUS)] * 2,
        [status(LEVEL_FLOOR, CURRENT), status(0, CURRENT, OLD, leader=None)],
        [status(0, PREVIOUS, UNKNOWN, leader=None)],
        [None, status(0, PREVIOUS, PREVIOUS)],
        [status(BELOW, CURRENT, CURRENT)],
        [(403, "Permission denied"), (503, "starting"), (404, "not kvnode")],
    ],
    ids=[
        "no pods", "down", "previous release", "rejected old pod", "no leader", "follower that lags",
        "leader that raises the level", "errors",
    ],
)  # fmt: skip
def test_upgrade_proceeds_without_proof(pods: list[Response | None]) -> None:
    assert check(pods)[0] == 0


def test_older_pods_may_be_stopped() -> None:
    assert check([status(BELOW, OLD)], {"replicas": 0})[0] == 0


def test_token_is_sent_unless_tls_is_expected_but_missing(tmp_path: Path) -> None:
    tokens: list[str] = []
    variables = {"CONSUL_HTTP_TOKEN": "secret"}
    assert check([status(BELOW, OLD)], None, tokens, **variables)[0] == 3
    variables["CONSUL_CACERT"] = str(tmp_path / "not-generated-yet.crt")
    assert check([status(BELOW, OLD)], None, tokens, **variables)[0] == 3
    assert tokens == ["secret", ""]


@pytest.mark.parametrize(("version", "code"), [("0.1.0", 3), ("0.7.0-dev", 3), ("0.8.0-dev", 0)])
def test_image_below_the_floor_is_rejected(tmp_path: Path, version: str, code: int) -> None:
    (tmp_path / "kvnode.py").write_text(f"__version__ = {version!r}\n")
    result = check([], {"replicas": 0}, PYTHONPATH=str(tmp_path), PYTHONSAFEPATH="1")
    assert (result[0], "image.tag" in result[1]) == (code, bool(code))
