"""The level check's Job stops an upgrade only with evidence that the cluster is below the floor."""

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
from kvnode.server.core.feature_levels import LEVEL_FLOOR
from kvnode.server.core.features import RELEASES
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
    image: str = "",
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
        changes = {"headless_services": addresses, "port": port, "deployed_image": image}
        release = json.dumps(json.loads(release) | changes)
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


DENIED = (403, "Permission denied")


@pytest.mark.parametrize(
    ("pods", "image", "code"),
    [
        ([DENIED], "kvnode:0.7.0-dev", 3),
        ([None], "example.test:5000/kvnode:v0.4.0@sha256:00", 3),
        ([DENIED], "kvnode:0.9.0", 0),
        ([DENIED], "10.0.0.1:5000/kvnode:latest", 0),
        ([], "kvnode:0.7.0", 0),
        ([status(LEVEL_FLOOR, PREVIOUS)], "kvnode:0.1.0", 0),
    ],
    ids=["denied", "other port", "previous release", "no version", "no pods", "own numbering"],
)
def test_tag_decides_if_no_pod_reports(pods: list[Response | None], image: str, code: int) -> None:
    assert check(pods, image=image)[0] == code


def test_second_attempt_keeps_the_snapshot_of_the_first(tmp_path: Path) -> None:
    _, output = check([status(BELOW, OLD)], {"persistence": {"mode": "ephemeral"}})
    commands = "\n".join(line for line in output.splitlines() if line.startswith("    "))
    script = f"kubectl() {{ echo $CONTENT; }}; helm() {{ echo helm; false; }}\n{commands}"
    for content, printed in (("first", "helm\n"), ("second", "")):
        done = subprocess.run(
            ["/bin/sh", "-c", script], capture_output=True, text=True, check=False, cwd=tmp_path,
            env={"CONTENT": content},
        )  # fmt: skip
        assert (done.stdout, (tmp_path / "before-upgrade.snap").read_text()) == (printed, "first\n")


def test_manual_has_the_commands_of_the_log() -> None:
    _, output = check([status(BELOW, OLD)])
    job = the(render("helm-4", {}), "Job", "kvnode-level-check")
    release = json.loads(job["spec"]["template"]["spec"]["containers"][0]["command"][-1])
    commands = "\n".join(line for line in output.splitlines() if line.startswith("    "))
    for own, documented in (
        (f"-n {release['namespace']} ", "-n kv "),
        (f" {release['fullname']}-0", " kv-kvnode-0"),
        (f"upgrade {release['name']} ", "upgrade kv "),
        (f"instance={release['name']},", "instance=kv,"),
    ):
        commands = commands.replace(own, documented)
    assert commands in (CHART.parents[1] / "docs/operations/upgrades.md").read_text()


@pytest.mark.parametrize("own", [None, "jobs"])
def test_job_does_not_need_the_priority_class_of_the_nodes(own: str | None) -> None:
    values = {"priorityClassName": "nodes", "jobs": {"priorityClassName": own or ""}}
    job = the(render("helm-4", values), "Job", "kvnode-level-check")
    assert job["spec"]["template"]["spec"].get("priorityClassName") == own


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
