"""Starts, kills, pauses and wipes real node processes on loopback, and records writes to them."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

import aiohttp

from tests.support.launcher import Launched, launch
from tests.support.ports import free_ports

START_TIMEOUT_S = 60.0
POLL_S = 0.05
PACE_S = 0.04
LONG_TIMEOUTS = ["--request-timeout-s=60", "--leader-wait-s=60", "--election-timeout-ms=3000"]
"""Flags for a cluster that suffers no faults, so that a busy machine causes no timeout or election."""
_ENVIRONMENT = {
    **{name: os.environ[name] for name in os.environ if not name.startswith("KVNODE_")},
    "PYTHONFAULTHANDLER": "1",  # after a crash in C code the log shows where each thread was
}
"""Omits the ``KVNODE_`` variables that configure tests, because a node would read them as settings."""


@dataclass
class Node:
    """A node process that can be stopped and restarted."""

    name: str
    directory: Path
    http_port: int
    peer_port: int
    flags: list[str]
    host: str = "127.0.0.1"
    environment: dict[str, str] = field(default_factory=dict)
    wrapper: list[str] = field(default_factory=list)
    """Command prefix before the interpreter, such as nsenter or strace."""
    module: tuple[str, ...] = ("kvnode",)
    """The module to run, and its arguments. ``planted`` is an alternative to ``kvnode``."""
    process: subprocess.Popen[bytes] | Launched | None = None
    scheme: str = "http"
    machine_pid: int | None = None
    """ID of a process whose network and mount namespaces the node joins."""

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.host}:{self.http_port}"

    @property
    def data(self) -> Path:
        return self.directory / "data"

    @property
    def log(self) -> Path:
        return self.directory / "log"

    def start(self) -> None:
        """Start the process without waiting for it to become ready."""
        assert not self.is_running
        self.directory.mkdir(parents=True, exist_ok=True)
        words = [
            "agent",
            "--node-name", self.name,
            "--data-dir", str(self.data),
            "--bind", self.host,
            "--client", self.host,
            "--http-port", str(self.http_port),
            "--peer-port", str(self.peer_port),
            "--log-format", "json",
            *self.flags,
        ]  # fmt: skip
        environment = {**_ENVIRONMENT, **self.environment}
        with self.log.open("ab") as log:
            if self.module == ("kvnode",) and not self.wrapper:
                self.process = launch(words, log.fileno(), environment, self.machine_pid)
                return
            self.process = subprocess.Popen(
                [*self.wrapper, sys.executable, "-m", *self.module, *words],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                start_new_session=True,
            )

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def signal(self, number: int) -> None:
        """Send a signal to the node's process only, not to its process group."""
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def stop(self, timeout_s: float = 30.0) -> int:
        """Send SIGTERM and return the exit code."""
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(timeout_s)

    def wipe(self) -> None:
        """Delete the data directory, as if the volume were lost."""
        assert not self.is_running
        shutil.rmtree(self.data)

    @property
    def log_end(self) -> int:
        """The current size of the log file, for use as ``since`` in ``events``."""
        return self.log.stat().st_size if self.log.exists() else 0

    def events(self, *names: str, since: int = 0) -> list[dict[str, Any]]:
        """Return the log events with the given names, or all events if no name is given.

        The log spans restarts. ``since`` is an offset from ``log_end``.
        """
        found = []
        for line in self.log.read_bytes()[since:].decode(errors="replace").splitlines():
            try:
                event = json.loads(line)
            except ValueError:
                continue
            if isinstance(event, dict) and (not names or event.get("event") in names):
                found.append(event)
        return found


class Cluster:
    """A set of nodes and an HTTP session for sending requests to them."""

    def __init__(self, nodes: list[Node], session: aiohttp.ClientSession) -> None:
        self.nodes = nodes
        self.session = session

    def socket(self) -> socket.socket:
        """Create an unconnected client socket that can reach the nodes."""
        sock = socket.socket()
        sock.setblocking(False)
        return sock

    async def status(self, node: Node) -> dict[str, Any] | None:
        """Return a node's Raft statistics from ``/v1/agent/self``, or None if it does not respond."""
        try:
            async with self.session.get(f"{node.url}/v1/agent/self") as response:
                body = await response.json()
                return dict(body["Stats"]["raft"])
        except (aiohttp.ClientError, TimeoutError, OSError):
            return None

    def events(self, *names: str) -> list[dict[str, Any]]:
        """Return ``Node.events`` of all nodes, concatenated in node order."""
        return [event for node in self.nodes for event in node.events(*names)]

    async def highest_term(self) -> int:
        """Return the highest term of any running node."""
        facts = [await self.status(node) for node in self.nodes if node.is_running]
        return max(int(found["term"]) for found in facts if found is not None)

    async def leader(self, timeout_s: float = START_TIMEOUT_S) -> Node:
        """Wait until a running node reports that it is the leader, and return that node."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            for node in self.nodes:
                if node.is_running:
                    facts = await self.status(node)
                    if facts is not None and facts["state"].lower() == "leader":
                        return node
            await asyncio.sleep(POLL_S)
        raise AssertionError(f"no leader within {timeout_s} s\n{self.tails()}")

    async def ready(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until every running node is ready."""

        async def all_ready() -> bool:
            for node in self.nodes:
                if node.is_running and not await self.is_ready(node):
                    return False
            return True

        await self.until(all_ready, "every node is ready", timeout_s)

    async def is_ready(self, node: Node) -> bool:
        try:
            async with self.session.get(f"{node.url}/health/ready") as response:
                return response.status == 200
        except (aiohttp.ClientError, TimeoutError, OSError):
            return False

    async def until(
        self, condition: Callable[[], Any], what: str, timeout_s: float = START_TIMEOUT_S
    ) -> None:
        """Poll an asynchronous condition."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            if await condition():
                return
            await asyncio.sleep(POLL_S)
        raise AssertionError(f"timed out after {timeout_s} s waiting until: {what}\n{self.tails()}")

    async def put(self, node: Node, key: str, value: str, timeout_s: float = 15.0) -> bool:
        """Write a key and return whether the write was acknowledged. If not, its outcome is unknown.

        Even a refused connection does not prove that the write failed, because aiohttp resends a
        request when a keep-alive connection breaks.
        """
        try:
            return await self.put_once(node, key, value, timeout_s)
        except (aiohttp.ClientError, TimeoutError, OSError):
            return False

    async def put_once(self, node: Node, key: str, value: str, timeout_s: float) -> bool:
        """Write a key like ``put``, but raise connection errors and timeouts."""
        limit = aiohttp.ClientTimeout(total=timeout_s)
        async with self.session.put(
            f"{node.url}/v1/kv/{key}", data=value, timeout=limit
        ) as response:
            body = await response.text()
            return response.status == 200 and body == "true"

    async def write(
        self, node: Node, key: str, value: str, timeout_s: float = START_TIMEOUT_S
    ) -> None:
        """Retry a write until it is acknowledged.

        A leader that loses leadership may leave the outcome unknown, and repeating the write is
        harmless.
        """
        await self.until(lambda: self.put(node, key, value), f"{key} is written", timeout_s)

    async def get(self, node: Node, key: str, query: str = "") -> str | None:
        async with self.session.get(f"{node.url}/v1/kv/{key}?raw{query}") as response:
            if response.status == 404:
                return None
            assert response.status == 200, (response.status, await response.text())
            return await response.text()

    async def dump(self, node: Node, prefix: str = "") -> dict[str, bytes]:
        """Return all keys and values under a prefix, using a linearizable read."""
        import base64

        async with self.session.get(f"{node.url}/v1/kv/{prefix}?recurse") as response:
            if response.status == 404:
                return {}
            assert response.status == 200, (response.status, await response.text())
            return {
                item["Key"]: base64.b64decode(item["Value"] or "") for item in await response.json()
            }

    async def members(self, node: Node) -> list[dict[str, Any]]:
        async with self.session.get(f"{node.url}/v1/operator/raft/configuration") as response:
            if response.status != 200:
                return []
            return list((await response.json())["Servers"])

    async def pods(self, node: Node) -> list[dict[str, Any]]:
        headers = {"Accept": "application/json"}
        async with self.session.get(f"{node.url}/pods", headers=headers) as response:
            body = await response.json()
            return list(body["pods"] if isinstance(body, dict) else body)

    def tails(self) -> str:
        """Return the last lines of every node's log, for use in a failure message."""
        parts = []
        for node in self.nodes:
            if node.log.exists():
                lines = node.log.read_text(errors="replace").splitlines()[-15:]
                parts.append(f"--- {node.name}\n" + "\n".join(line[:300] for line in lines))
        return "\n".join(parts)


@asynccontextmanager
async def running_cluster(
    directory: Path,
    count: int = 3,
    *,
    flags: list[str] | None = None,
    environment: Mapping[str, str] | None = None,
) -> AsyncIterator[Cluster]:
    """Start ``count`` nodes that join each other by address, and kill them on exit."""
    ports = free_ports(2 * count)
    joins = [f"--retry-join=127.0.0.1:{port}" for port in ports[count:]]
    nodes = [
        Node(
            f"kvnode-{number}",
            directory / f"kvnode-{number}",
            ports[number],
            ports[count + number],
            ["--bootstrap-expect", str(count), *joins, *(flags or [])],
            environment=dict(environment or {}),
        )
        for number in range(count)
    ]
    async with running(nodes) as cluster:
        yield cluster


@asynccontextmanager
async def running(nodes: list[Node], tls: ssl.SSLContext | None = None) -> AsyncIterator[Cluster]:
    """Start the given nodes and kill them on exit. Pass ``tls`` if they serve HTTPS."""
    timeout = aiohttp.ClientTimeout(total=15)
    connector = aiohttp.TCPConnector(ssl=tls if tls is not None else True)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector) as session:
        try:
            for node in nodes:
                node.start()
            yield Cluster(nodes, session)
        finally:
            for node in nodes:
                if node.is_running:
                    node.signal(signal.SIGCONT)
                    node.kill()


class Writers:
    """Concurrent clients that each write a sequence of new keys and record every outcome.

    By default they saturate the cluster, so that a fault always hits writes in flight. ``paced`` clients
    pause between writes, which suits tests that mostly wait for timers.
    """

    def __init__(self, cluster: Cluster, count: int, prefix: str, *, paced: bool = False) -> None:
        self._paced = paced
        self._cluster = cluster
        self._count = count
        self._prefix = prefix
        self.acknowledged: dict[str, str] = {}
        self.unknown: dict[str, str] = {}
        self.broken: list[str] = []
        """The error of each connection that broke or failed to open. Its write also counts as unknown."""
        self.timeouts = 0
        """The number of writes that got no response in time. They also count as unknown."""
        self.times: list[float] = []
        """When each acknowledgement arrived, ``time.monotonic``."""
        self._stop = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Writers:
        self._tasks = [asyncio.create_task(self._write(n)) for n in range(self._count)]
        return self

    async def __aexit__(self, *_: object) -> None:
        self._stop.set()
        await asyncio.gather(*self._tasks)

    async def _write(self, number: int) -> None:
        sequence = 0
        at = number
        while not self._stop.is_set():
            running = [node for node in self._cluster.nodes if node.is_running]
            if not running:
                await asyncio.sleep(POLL_S)
                continue
            node = running[at % len(running)]
            key, value = f"{self._prefix}/{number}/{sequence}", f"{number}-{sequence}"
            sequence += 1
            outcome = False
            try:
                outcome = await self._cluster.put_once(node, key, value, timeout_s=4.0)
            except TimeoutError:
                self.timeouts += 1
            except (aiohttp.ClientError, OSError) as error:
                self.broken.append(f"{node.name}: {error!r}")
            if outcome:
                self.acknowledged[key] = value
                self.times.append(time.monotonic())
                if self._paced:
                    await asyncio.sleep(PACE_S)
            else:
                at += 1
                self.unknown[key] = value
                await asyncio.sleep(0.01)

    async def first_after(self, moment: float, timeout_s: float) -> float:
        """Wait for the first acknowledgement after ``moment`` and return the delay in seconds.

        The timeout is counted in polls, so a pause of this process does not use it up.
        """
        for _ in range(round(timeout_s / POLL_S) + 1):
            later = [at for at in self.times[-4096:] if at > moment]
            if later:
                return later[0] - moment
            await asyncio.sleep(POLL_S)
        raise AssertionError(f"no write in {timeout_s} s\n{self._cluster.tails()}")

    def longest_gap(self, since: float) -> float:
        """Return the longest interval without an acknowledgement since ``since``, in seconds."""
        times = [since, *(at for at in self.times if at >= since), time.monotonic()]
        return max(later - at for at, later in pairwise(times))


async def retry_scenario(scenario: Callable[[], Awaitable[list[str]]]) -> None:
    """Run a scenario up to three times, until it returns no problems.

    The retries keep a stall of the test host from failing a timing-sensitive test.
    """
    for _ in range(3):
        problems = await scenario()
        if not problems:
            return
    raise AssertionError(problems)


def check_no_write_lost(writers: Writers, found: dict[str, bytes]) -> None:
    """Check that every acknowledged write is present and that no other value appeared unwritten."""
    missing = [key for key in writers.acknowledged if key not in found]
    assert not missing, f"{len(missing)} acknowledged writes are lost: {missing[:5]}"
    attempted = writers.acknowledged | writers.unknown
    for key, value in found.items():
        assert attempted.get(key, "").encode() == value, (key, value)
