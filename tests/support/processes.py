"""Starts, kills, pauses and wipes real node processes on loopback, and records writes to them."""

import asyncio
import base64
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import aiohttp

from tests.support.http.endpoint import MANAGEMENT, Endpoint
from tests.support.launcher import Launched, end_with_parent, launch, spawn
from tests.support.ports import free_ports
from tests.support.waiting import HANG_S, PROBE_S, block_until, fetch, until

if TYPE_CHECKING:
    from tests.support.certificates import Files

PACE_S = 0.04
_PROBE_TIMEOUT = aiohttp.ClientTimeout(total=PROBE_S)
"""Keeps a paused or partitioned node from using up the deadline of a wait."""
LONG_TIMEOUTS = ["--request-timeout-s=60", "--leader-wait-s=60", "--election-timeout-ms=5000"]
"""Flags for a cluster that suffers no faults, so that a busy machine causes no timeout or election."""
ACL_FLAGS = [
    "--acl-enabled",
    "--acl-default-policy=deny",
    f"--acl-initial-management={MANAGEMENT}",
]
ENVIRONMENT = {
    **{name: os.environ[name] for name in os.environ if not name.startswith("KVNODE_")},
    "PYTHONFAULTHANDLER": "1",  # after a crash in C code the log shows where each thread was
}
"""Omits the ``KVNODE_`` variables that configure tests, because a node would read them as settings."""


class NodeProcess(Endpoint):
    """The signals, the log and the HTTP API of a node that runs as a process."""

    name: str
    log: Path
    process: subprocess.Popen[bytes] | Launched | None

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def peak_mib(self) -> int:
        """The highest resident memory of the running process so far."""
        assert self.is_running, self.tail()
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) >> 10

    def signal(self, number: int) -> None:
        """Send a signal to the node's process only, not to its process group.

        SIGSTOP returns once it has taken effect. Each thread first finishes its system call.
        """
        assert self.process is not None
        self.process.send_signal(number)
        if number == signal.SIGSTOP:
            block_until(lambda: not self._has_active_thread(), f"{self.name} is paused")

    def _has_active_thread(self) -> bool:
        """Whether a thread has neither stopped nor exited. It is always false without ``/proc``."""
        try:
            files = list(Path(f"/proc/{self.process.pid}/task").glob("*/stat"))
            return any(file.read_text().rpartition(") ")[2][0] not in "TtZX" for file in files)
        except FileNotFoundError, ProcessLookupError:  # a thread has exited
            return self.is_running

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def stop(self, timeout_s: float = HANG_S) -> int:
        """Send SIGTERM and return the exit code."""
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(timeout_s)

    async def exited(self) -> int:
        """Wait until the process exits, and return its exit code."""
        assert self.process is not None
        await until(lambda: not self.is_running, lambda: f"the node exits\n{self.tail()}")
        return self.process.wait()

    def tail(self) -> str:
        """Return the last lines of the log, for use in a failure message."""
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        return "\n".join([f"--- {self.name}", *(line[:300] for line in lines[-15:])])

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


class Agent(NodeProcess):
    """A ``kvnode agent`` with only the given flags, for tests of the command line.

    It starts immediately. As a context manager, it is killed on exit.
    """

    def __init__(self, *flags: str, cwd: Path, python: tuple[str, ...] | None = None) -> None:
        """If ``python`` is given, start a new interpreter with these options instead of forking."""
        self.name = cwd.name
        self.log = cwd / "stderr.log"
        # Settings of the machine that runs the tests must not reach the node.
        environ = {k: v for k, v in os.environ.items() if not k.startswith(("KVNODE_", "CONSUL_"))}
        with self.log.open("wb") as log:
            if python is None:
                environ["PYTHONFAULTHANDLER"] = "1"  # lets it share a launcher with cluster nodes
                self.process = launch(["agent", *flags], log.fileno(), environ, directory=cwd)
            else:
                command = [sys.executable, *python, "-m", "kvnode", "agent", *flags]
                self.process = spawn(
                    command, log.fileno(), environ, cwd=cwd, preexec_fn=end_with_parent
                )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    @property
    def url(self) -> str:
        return f"http://{self.event('node_started')['http_address']}"

    def event(self, name: str) -> dict[str, Any]:
        """Wait for a log event. Fail if the node exits without logging it."""

        def logged() -> list[dict[str, Any]]:
            code = self.process.poll()
            events = self.events(name)
            assert events or code is None, f"no {name}; exit code {code}\n{self.tail()}"
            return events

        return block_until(logged, lambda: f"{name}\n{self.tail()}")[0]

    def ready(self) -> str:
        """Wait until the node is ready, and return its URL."""
        self.event("leader_known")
        block_until(lambda: fetch(f"{self.url}/health/ready"), lambda: f"readiness\n{self.tail()}")
        return self.url


@dataclass
class Node(NodeProcess):
    """A member of a cluster that can be stopped and restarted."""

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
    """The module to run, and its arguments. ``tests.suites.chaos.planted_bugs`` is an alternative to
    ``kvnode``.
    """
    process: subprocess.Popen[bytes] | Launched | None = None
    scheme: str = "http"
    machine_pid: int | None = None
    """ID of a process whose network and mount namespaces the node joins."""
    token: str = ""
    tls: Files | None = None

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.host}:{self.http_port}"

    @property
    def data(self) -> Path:
        return self.directory / "data"

    @property
    def log(self) -> Path:
        return self.directory / "log"

    @property
    def arguments(self) -> list[str]:
        """The words after ``kvnode agent``."""
        return [
            "--node-name", self.name,
            "--data-dir", str(self.data),
            "--bind", self.host,
            "--client", self.host,
            "--http-port", str(self.http_port),
            "--peer-port", str(self.peer_port),
            "--log-format", "json",
            *self.flags,
        ]  # fmt: skip

    def start(self) -> None:
        """Start the process without waiting for it to become ready."""
        assert not self.is_running
        self.directory.mkdir(parents=True, exist_ok=True)
        words = ["agent", *self.arguments]
        environment = {**ENVIRONMENT, **self.environment}
        with self.log.open("ab") as log:
            if self.module == ("kvnode",) and not self.wrapper:
                self.process = launch(words, log.fileno(), environment, self.machine_pid)
                return
            command = [*self.wrapper, sys.executable, "-m", *self.module, *words]
            self.process = spawn(command, log.fileno(), environment)

    @property
    def node_id(self) -> str:
        return str(json.loads((self.data / "identity.json").read_text())["identity"]["node_id"])

    def snapshot_volume(self, target: Path) -> Path:
        """Copy the data directory while the process is paused, like an atomic snapshot of its volume."""
        self.signal(signal.SIGSTOP)
        try:
            return shutil.copytree(self.data, target)
        finally:
            self.signal(signal.SIGCONT)

    def wipe(self) -> None:
        """Delete the data directory, as if the volume were lost."""
        assert not self.is_running
        shutil.rmtree(self.data)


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
            async with self.session.get(
                f"{node.url}/v1/agent/self", timeout=_PROBE_TIMEOUT
            ) as response:
                return (await response.json())["Stats"]["raft"] if response.ok else None
        except aiohttp.ClientError, TimeoutError, OSError:
            return None

    def events(self, *names: str) -> list[dict[str, Any]]:
        """Return ``Node.events`` of all nodes, concatenated in node order."""
        return [event for node in self.nodes for event in node.events(*names)]

    async def highest_term(self) -> int:
        """Return the highest term of any running node."""
        facts = [await self.status(node) for node in self.nodes if node.is_running]
        return max(int(found["term"]) for found in facts if found is not None)

    async def leader(self, *, besides: Node | None = None) -> Node:
        """Wait until a node other than ``besides`` leads. If several do, the highest term wins."""

        async def find() -> Node | None:
            by_term = {}
            for node in self.others(besides):
                facts = await self.status(node) if node.is_running else None
                if facts is not None and facts["state"].lower() == "leader":
                    by_term[int(facts["term"])] = node
            return by_term[max(by_term)] if by_term else None

        return await self.until(find, "there is a leader")

    def others(self, node: Node | None) -> list[Node]:
        return [other for other in self.nodes if other is not node]

    async def make_leader(self, node: Node) -> None:
        """Transfer leadership to a node. The leader rejects the request while that node lags."""

        async def leads() -> bool:
            if (leader := await self.leader()) is not node:
                url = f"{leader.url}/v1/operator/raft/transfer-leader?id={node.node_id}"
                async with self.session.post(url) as response:
                    await response.read()
            return leader is node

        await self.until(leads, f"{node.name} leads")

    async def compacted(self) -> None:
        """Wait until the running nodes have dropped the current log, so a stopped one needs a snapshot.

        Clients must keep writing meanwhile.
        """
        facts = await self.until(partial(self.status, await self.leader()), "the leader responds")

        def has_compacted(node: Node) -> bool:
            return any(
                e["index"] > int(facts["last_log_index"]) for e in node.events("log_compacted")
            )

        alive = [node for node in self.nodes if node.is_running]
        await self.until(lambda: all(map(has_compacted, alive)), "the logs are compacted")

    async def ready(self, timeout_s: float = HANG_S) -> None:
        """Wait until every running node is ready."""

        async def all_ready() -> bool:
            for node in self.nodes:
                if node.is_running and not await self.is_ready(node):
                    return False
            return True

        await self.until(all_ready, "every node is ready", timeout_s)

    async def handed_over(self) -> None:
        """Wait for the handover of each node that has ``cluster_hosts`` for the first time.

        It can follow readiness, and would move the records that a test restores before it.
        """
        nodes = [
            node
            for node in self.nodes
            if "KVNODE_CLUSTER_HOSTS" in node.environment
            or any(flag.startswith("--cluster-hosts") for flag in node.flags)
        ]
        await self.until(
            lambda: all(node.events("registrations_handed_over") for node in nodes),
            "the handover ends",
        )

    async def is_ready(self, node: Node) -> bool:
        try:
            async with self.session.get(
                f"{node.url}/health/ready", timeout=_PROBE_TIMEOUT
            ) as response:
                return response.status == 200
        except aiohttp.ClientError, TimeoutError, OSError:
            return False

    async def until(
        self, condition: Callable[[], Any], what: str, timeout_s: float = HANG_S
    ) -> Any:
        """Wait like ``waiting.until``, and show the nodes' logs on failure."""
        return await until(condition, lambda: f"{what}\n{self.tails()}", timeout_s)

    async def put(self, node: Node, key: str, value: str, timeout_s: float = HANG_S) -> bool:
        """Write a key and return whether the write was acknowledged. If not, its outcome is unknown.

        Even a refused connection does not prove that the write failed, because aiohttp resends a
        request when a keep-alive connection breaks.
        """
        try:
            return await self.put_once(node, key, value, timeout_s)
        except aiohttp.ClientError, TimeoutError, OSError:
            return False

    async def put_once(self, node: Node, key: str, value: str, timeout_s: float) -> bool:
        """Write a key like ``put``, but raise connection errors and timeouts."""
        limit = aiohttp.ClientTimeout(total=timeout_s)
        async with self.session.put(
            f"{node.url}/v1/kv/{key}", data=value, timeout=limit
        ) as response:
            body = await response.text()
            return response.status == 200 and body == "true"

    async def write(self, node: Node, key: str, value: str, timeout_s: float = HANG_S) -> None:
        """Retry a write until it is acknowledged.

        A leader that loses leadership may leave the outcome unknown, and repeating the write is
        harmless.
        """
        await self.until(lambda: self.put(node, key, value), f"{key} is written", timeout_s)

    async def read(self, node: Node, path: str) -> bytes | None:
        """Return the body of a GET, or None for a 404. Waits while the node cannot reach a leader."""

        async def respond() -> tuple[int, bytes] | None:
            async with self.session.get(node.url + path) as response:
                body = await response.read()
            is_leaderless = response.headers.get("X-Kvnode-Error") in {"no_leader", "unavailable"}
            return None if is_leaderless else (response.status, body)

        status, body = await self.until(respond, f"{node.name} reaches a leader")
        assert status in {200, 404}, (node.name, status, body)
        return body if status == 200 else None

    async def get(self, node: Node, key: str, query: str = "") -> str | None:
        body = await self.read(node, f"/v1/kv/{key}?raw{query}")
        return None if body is None else body.decode()

    async def dump(self, node: Node, prefix: str = "") -> dict[str, bytes]:
        """Return all keys and values under a prefix, using a linearizable read."""
        items = json.loads(await self.read(node, f"/v1/kv/{prefix}?recurse") or "[]")
        return {item["Key"]: base64.b64decode(item["Value"] or "") for item in items}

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
        return "\n".join(node.tail() for node in self.nodes)


def cluster_nodes(
    directory: Path,
    count: int = 3,
    *,
    flags: Sequence[str] | None = None,
    environment: Mapping[str, str] | None = None,
    tls: Files | None = None,
    acls: bool = False,
) -> list[Node]:
    """Return ``count`` nodes that join each other by address once they are started.

    With ``tls``, they use these files for HTTPS and for their peers. With ``acls``, they deny by default,
    and requests have the management token.
    """
    security = [*(tls.flags if tls else []), *(ACL_FLAGS if acls else [])]
    ports = free_ports(2 * count)
    joins = [f"--retry-join=127.0.0.1:{port}" for port in ports[count:]]
    return [
        Node(
            f"kvnode-{number}",
            directory / f"kvnode-{number}",
            ports[number],
            ports[count + number],
            ["--bootstrap-expect", str(count), *joins, *security, *(flags or [])],
            environment=dict(environment or {}),
            scheme="https" if tls else "http",
            token=MANAGEMENT if acls else "",
            tls=tls,
        )
        for number in range(count)
    ]


def running_cluster(
    directory: Path, count: int = 3, **options: Any
) -> AbstractAsyncContextManager[Cluster]:
    """Start the nodes of ``cluster_nodes``, and kill them on exit."""
    return running(cluster_nodes(directory, count, **options))


@asynccontextmanager
async def running(nodes: list[Node], tls: ssl.SSLContext | None = None) -> AsyncIterator[Cluster]:
    """Start the given nodes and kill them on exit. ``tls`` replaces the session's TLS context."""
    tls = tls or next((node.tls.client_context() for node in nodes if node.tls), None)
    headers = next(({"X-Consul-Token": node.token} for node in nodes if node.token), None)
    timeout = aiohttp.ClientTimeout(total=HANG_S)
    connector = aiohttp.TCPConnector(ssl=tls if tls is not None else True)
    async with aiohttp.ClientSession(
        timeout=timeout, connector=connector, headers=headers
    ) as session:
        try:
            for node in nodes:
                node.start()
            yield Cluster(nodes, session)
        finally:
            for node in nodes:
                node.kill()


class Writers:
    """Concurrent clients that each write a sequence of new keys and record every outcome.

    By default they saturate the cluster, so that a fault always hits writes in flight. ``paced`` clients
    pause between writes, which suits tests that mostly wait for timers.
    """

    def __init__(
        self,
        cluster: Cluster,
        count: int,
        prefix: str,
        *,
        paced: bool = False,
        timeout_s: float = 4.0,
        value_bytes: int = 0,
    ) -> None:
        self._timeout_s = timeout_s
        self._value_bytes = value_bytes
        self._paced = paced
        self._cluster = cluster
        self._count = count
        self._prefix = prefix
        self.acknowledged: dict[str, str] = {}
        self.unknown: dict[str, str] = {}
        self.broken: list[str] = []
        """The error of each connection that broke or failed to open. Its write also counts as unknown."""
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
                await asyncio.sleep(PACE_S)
                continue
            node = running[at % len(running)]
            key, value = f"{self._prefix}/{number}/{sequence}", f"{number}-{sequence}"
            value = value.ljust(self._value_bytes)
            sequence += 1
            outcome = False
            try:
                outcome = await self._cluster.put_once(node, key, value, self._timeout_s)
            except TimeoutError:
                pass
            except (aiohttp.ClientError, OSError) as error:
                self.broken.append(f"{node.name}: {error!r}")
            if outcome:
                self.acknowledged[key] = value
                if self._paced:
                    await asyncio.sleep(PACE_S)
            else:
                at += 1
                self.unknown[key] = value
                await asyncio.sleep(PACE_S)

    async def progress(self, count: int = 1) -> None:
        """Wait until ``count`` more writes are acknowledged, not counting those in flight."""
        goal = len(self.acknowledged) + self._count + count
        await self._cluster.until(lambda: len(self.acknowledged) >= goal, f"{count} more writes")


def check_no_write_lost(writers: Writers, found: dict[str, bytes]) -> None:
    """Check that every acknowledged write is present and that no other value appeared unwritten."""
    missing = [key for key in writers.acknowledged if key not in found]
    assert not missing, f"{len(missing)} acknowledged writes are lost: {missing[:5]}"
    attempted = writers.acknowledged | writers.unknown
    for key, value in found.items():
        assert attempted.get(key, "").encode() == value, (key, value)
