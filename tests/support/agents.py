"""A fixture that starts ``kvnode agent`` processes with the flags of a test."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.launcher import Launched, end_with_parent, launch
from tests.support.waiting import HANG_S, block_until, fetch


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
