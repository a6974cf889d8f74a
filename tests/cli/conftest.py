"""Real nodes for the CLI tests, as separate processes on free ports."""

from __future__ import annotations

import functools
import itertools
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import typer.testing
from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from kvnode.client.wording import command_line_advice
from tests.support.launcher import Launched, end_with_parent, launch
from tests.support.waiting import HANG_S, block_until, fetch

Run = Callable[..., Result]

# Typer's runner rebuilds all commands for each call, which takes longer than most commands do.
typer.testing._get_command = functools.cache(typer.testing._get_command)


class Node:
    """A ``kvnode agent`` process with access to its log."""

    def __init__(self, *flags: str, cwd: Path, python: tuple[str, ...] | None = None) -> None:
        """Start the node in a new interpreter with the options ``python``, or else fork it from the
        launcher.
        """
        # Settings of the machine that runs the tests must not reach the node.
        environ = {k: v for k, v in os.environ.items() if not k.startswith(("KVNODE_", "CONSUL_"))}
        self.log = cwd / "stderr.log"
        self.process: subprocess.Popen[bytes] | Launched
        with self.log.open("wb") as sink:
            if python is None:
                environ["PYTHONFAULTHANDLER"] = "1"  # lets it share a launcher with cluster nodes
                self.process = launch(["agent", *flags], sink.fileno(), environ, directory=cwd)
                return
            self.process = subprocess.Popen(
                [sys.executable, *python, "-m", "kvnode", "agent", *flags],
                stdin=subprocess.DEVNULL,
                stderr=sink,
                cwd=cwd,
                env=environ,
                preexec_fn=end_with_parent,
            )

    def lines(self) -> list[dict[str, Any]]:
        found = []
        for line in self.log.read_text().splitlines():
            with suppress(ValueError):  # a partially written line
                found.append(json.loads(line))
        return found

    def event(self, name: str) -> dict[str, Any]:
        """Wait for a log event. Fail if the node exits without logging it."""

        def logged() -> dict[str, Any] | None:
            code = self.process.poll()
            line = next((line for line in self.lines() if line["event"] == name), None)
            assert line or code is None, f"no {name}; exit code {code}\n{self._tail()}"
            return line

        return block_until(logged, lambda: f"{name}\n{self._tail()}")

    def _tail(self) -> str:
        return self.log.read_text()[-3000:]

    @property
    def url(self) -> str:
        return f"http://{self.event('node_started')['http_address']}"

    def ready(self) -> str:
        """Wait until the node is ready, and return its URL."""
        self.event("leader_known")
        block_until(lambda: fetch(f"{self.url}/health/ready"), lambda: f"readiness\n{self._tail()}")
        return self.url

    def busy(self, address: str) -> None:
        """Wait until a request other than this method's own is in progress."""
        several = re.compile(r"^kvnode_http_requests_in_progress (?![01]\b)", re.MULTILINE)
        block_until(lambda: several.search(fetch(f"http://{address}/metrics")), "a pending request")

    def end(self, number: int = signal.SIGTERM) -> int:
        self.process.send_signal(number)
        return self.process.wait(HANG_S)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Node]]:
    """Start nodes with the given flags. Those still running after the test are killed."""
    nodes: list[Node] = []

    def start(*flags: str, python: tuple[str, ...] | None = None) -> Node:
        cwd = tmp_path / f"run-{len(nodes)}"
        cwd.mkdir()
        nodes.append(Node(*flags, cwd=cwd, python=python))
        return nodes[-1]

    yield start
    for node in nodes:
        if node.process.poll() is None:
            node.process.kill()
        node.process.wait()


@pytest.fixture(scope="session")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Address of one running node."""
    node = Node(
        "-dev", "--http-port=0", "--peer-port=0", "--node-name=solo", "--session-ttl-min-s=1",
        cwd=tmp_path_factory.mktemp("solo"),
    )  # fmt: skip
    try:
        yield node.ready()
    finally:
        node.process.kill()
        node.process.wait()


@pytest.fixture
def cluster_of_one(shared_node: str) -> str:
    """The address of the shared node, after deleting all its keys."""
    everything = urllib.request.Request(f"{shared_node}/v1/kv/?recurse", method="DELETE")
    urllib.request.urlopen(everything, timeout=HANG_S).close()
    return shared_node


@pytest.fixture
def run(cluster_of_one: str) -> Run:
    """Run a command against the shared node."""

    def run(*words: str, stdin: bytes | str = b"") -> Result:
        env = {"KVNODE_HTTP_ADDR": cluster_of_one}
        with command_line_advice():  # as in ``main``
            return CliRunner().invoke(app, words, input=stdin, env=env)

    return run


@pytest.fixture
def counted_bench(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make ``kvnode bench`` count readings of its clock as milliseconds, so that its work is fixed."""
    monkeypatch.setattr("kvnode.bench.load.monotonic", itertools.count(1, 0.001).__next__)
    monkeypatch.setattr("kvnode.cli.commands.bench._PROGRESS_INTERVAL_S", 0.002)


MANAGEMENT = "5ec2e700-0000-4000-8000-00000000c11a"
PEER_SECRET = "peer-secret-of-the-test-node"
NODE_META = "metadata-of-the-test-node"


@pytest.fixture(scope="session")
def node_with_acls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Address of one running node whose ACLs deny by default. It logs every request."""
    node = Node(
        "--dev", "--http-port=0", "--peer-port=0", "--node-name=solo", "--acl-enabled",
        "--acl-default-policy=deny", f"--acl-initial-management={MANAGEMENT}", "--acl-audit=writes",
        f"--peer-secret={PEER_SECRET}", f"--node-meta=note:{NODE_META}", "--access-log=all",
        cwd=tmp_path_factory.mktemp("acls"),
    )  # fmt: skip
    try:
        yield node.ready()
    finally:
        node.process.kill()
        node.process.wait()


@pytest.fixture
def admin(node_with_acls: str) -> Callable[..., Result]:
    """Run a command line against the node with ACLs, check its exit code, and return its result."""

    def admin(line: str, code: int = 0, *, token: str = MANAGEMENT, stdin: str = "") -> Result:
        env = {"CONSUL_HTTP_ADDR": node_with_acls, "CONSUL_HTTP_TOKEN": token}
        done = CliRunner().invoke(app, shlex.split(line), input=stdin, env=env)
        assert done.exit_code == code, (line, done.output, done.exception)
        return done

    return admin
