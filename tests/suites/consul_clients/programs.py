"""Runs third-party clients, and provides a cluster for them."""

import asyncio
import os
import subprocess
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.http.wire import Response
from tests.support.processes import LONG_TIMEOUTS, Node, cluster_nodes
from tests.support.waiting import block_until


class Trio:
    """A cluster, of three nodes by default, with synchronous request helpers."""

    def __init__(self, directory: Path, count: int = 3, flags: tuple[str, ...] = ()) -> None:
        self.nodes = cluster_nodes(directory, count, flags=[*LONG_TIMEOUTS, *flags])

    def __enter__(self) -> Trio:
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            block_until(partial(self._is_complete, node), node.tail)
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.kill()

    def _is_complete(self, node: Node) -> bool:
        """Return whether a node is ready and its catalog lists all servers as healthy."""
        with suppress(OSError, EOFError):
            if self.request(node, "GET", "/health/ready").status == 200:
                return len(self.json(node, "/v1/health/service/consul?passing")) == len(self.nodes)
        return False

    def request(self, node: Node, method: str, path: str, body: bytes = b"") -> Response:
        return asyncio.run(node.request(method, path, body))

    def json(self, node: Node, path: str) -> Any:
        return asyncio.run(node.request_json("GET", path))

    @property
    def leader(self) -> Node:
        """The current leader. Waits for an election if necessary."""
        running = next(node for node in self.nodes if node.is_running)

        def found() -> Node | None:
            servers = self.json(running, "/v1/operator/raft/configuration")["Servers"]
            names = [server["Node"] for server in servers if server["Leader"]]
            return next((node for node in self.nodes if node.name in names), None)

        return block_until(found, "there is a leader")

    @property
    def followers(self) -> list[Node]:
        leader = self.leader
        return [node for node in self.nodes if node is not leader and node.is_running]


class Program:
    """A command-line client that is pointed at one node."""

    def __init__(self, executable: list[str], node: Node, directory: Path) -> None:
        self._executable = executable
        self._directory = directory
        self._environment = {
            name: value for name, value in os.environ.items()
            if not name.startswith(("CONSUL_", "KVNODE_"))
        } | {"CONSUL_HTTP_ADDR": node.url, "KVNODE_HTTP_ADDR": node.url}  # fmt: skip
        self.node = node

    def __call__(
        self, *words: str, stdin: bytes = b"", code: int | None = 0, timeout_s: float = 60.0
    ) -> str:
        """Run a command and return its output. Check the exit code unless ``code`` is None."""
        done = subprocess.run(
            [*self._executable, *words], input=stdin, capture_output=True, timeout=timeout_s,
            env=self._environment, cwd=self._directory, check=False,
        )  # fmt: skip
        text = done.stdout.decode(errors="replace") + done.stderr.decode(errors="replace")
        assert code is None or done.returncode == code, f"{words}: {done.returncode}\n{text}"
        return text

    def start(self, *words: str, output: Path) -> subprocess.Popen[bytes]:
        """Start a command in the background, with stdout and stderr redirected to ``output``."""
        with output.open("wb") as file:
            return subprocess.Popen(
                [*self._executable, *words], stdin=subprocess.DEVNULL, stdout=file, stderr=file,
                env=self._environment, cwd=self._directory,
            )  # fmt: skip
