"""A cluster for fault injection, in which each node runs on its own simulated machine."""

import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn

import aiohttp

from tests.support.chaos.machines import (
    NamespaceMachine,
    Sandbox,
    Volume,
    faketime_library,
    open_sandbox,
    tool,
)
from tests.support.processes import Cluster, Node
from tests.support.waiting import HANG_S, until

HTTP_PORT = 8500
PEER_PORT = 8300
VOLUME_MIB = 128


@dataclass
class SandboxNode(Node):
    """A node process that runs in the namespaces of a ``NamespaceMachine``."""

    machine: NamespaceMachine = None  # type: ignore[assignment]  # follows fields with defaults
    volume: Volume | None = None
    left_behind: list[Path] = field(default_factory=list)
    life_at: int = 0
    """Offset in the log file at which the output of the current process begins."""

    @property
    def data(self) -> Path:
        """The data directory as the node sees it. The test process uses ``seen_data``."""
        base = self.volume.path if self.volume is not None else self.directory
        return base / "data"

    @property
    def seen_data(self) -> Path:
        return self.machine.inside(self.data)

    @property
    def clock(self) -> Path:
        """The file that holds libfaketime's offset to the wall clock."""
        return self.directory / "clock"

    def start(self, *strace: str) -> None:
        """Start the process, under strace if strace arguments are given.

        strace runs as the node's grandchild (``-D``), so the process ID is that of the node.
        """
        inside: list[str] = []
        if strace:
            trace = self.directory / "strace"
            # --seccomp-bpf would be faster, but injected signals are not delivered with it.
            inside = [str(tool("strace")), "-D", "-f", "-y", "-o", str(trace), *strace]
        # Tracing, a fake clock and a planted bug need a new interpreter instead of the launcher.
        is_fresh = strace or "LD_PRELOAD" in self.environment or self.module != ("kvnode",)
        self.wrapper = self.machine.wrapper(*inside) if is_fresh else []
        self.machine_pid = self.machine.pid
        self.host = self.machine.address
        self.life_at = self.log_end
        super().start()
        if "LD_PRELOAD" in self.environment:
            assert self.process is not None
            self.left_behind += [
                Path(f"/dev/shm/{name}_{self.process.pid}")
                for name in ("faketime_shm", "sem.faketime_sem")
            ]

    async def request(self, *_: object, **__: object) -> NoReturn:
        raise TypeError("the node is in another network namespace; use the cluster's session")

    async def started(self) -> None:
        """Wait until the process has logged its start, and so has installed its signal handlers."""
        await until(lambda: self.events("node_started", since=self.life_at), self.tail)

    def tidy(self) -> None:
        """Remove the shared memory files that libfaketime leaves when a process is killed."""
        for path in self.left_behind:
            path.unlink(missing_ok=True)
        self.left_behind.clear()

    def wipe(self) -> None:
        """Delete all data, as if the volume were lost."""
        assert not self.is_running
        if self.volume is None:
            super().wipe()
        else:
            self.volume.wipe()

    def set_clock(self, seconds: float) -> None:
        """Offset the wall clock of the node by ``seconds`` from the real time."""
        beside = self.clock.with_suffix(".new")
        beside.write_text(f"{seconds:+.1f}\n")
        beside.rename(self.clock)

    @contextmanager
    def traced(self, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        """Attach strace to the running process, for example to make its next syncs fail."""
        assert self.process is not None
        trace = self.directory / "strace"
        tracer = subprocess.Popen(
            [str(tool("setpriv")), "--pdeathsig", "TERM", str(tool("strace")), "-f", "-y",
             "-o", str(trace), "-p", str(self.process.pid), *arguments],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True,
            start_new_session=True,
        )  # fmt: skip
        try:
            assert tracer.stderr is not None
            line = tracer.stderr.readline()
            if "attached" not in line:
                raise OSError(f"strace: {line.strip()}")
            yield tracer
        finally:
            if tracer.poll() is None:
                tracer.send_signal(signal.SIGINT)  # detaches, and the node keeps running
                tracer.wait()
            if tracer.stderr is not None:
                tracer.stderr.close()


class SandboxCluster(Cluster):
    """A cluster of nodes on simulated machines. Requests are sent from the client machine."""

    def __init__(
        self, sandbox: Sandbox, nodes: list[SandboxNode], session: aiohttp.ClientSession
    ) -> None:
        super().__init__(list(nodes), session)
        self.sandbox = sandbox
        self.network = sandbox.network

    def socket(self) -> socket.socket:
        return self.sandbox.clients.socket()

    def machines(self, nodes: Sequence[SandboxNode]) -> list[NamespaceMachine]:
        return [node.machine for node in nodes]


def node_on(
    machine: NamespaceMachine, name: str, flags: list[str], *, volume_mib: int, fake_clock: bool
) -> SandboxNode:
    """Create a node on a machine without starting it."""
    volume = Volume(machine, volume_mib) if volume_mib else None
    node = SandboxNode(
        name,
        machine.directory,
        HTTP_PORT,
        PEER_PORT,
        flags,
        host=machine.address,
        machine=machine,
        volume=volume,
    )
    if fake_clock and faketime_library():
        node.set_clock(0)
        node.environment |= {
            "LD_PRELOAD": faketime_library(),
            "FAKETIME_TIMESTAMP_FILE": str(node.clock),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            # This workaround is meant for old C libraries. With it, timed waits on the monotonic clock
            # overrun, and the GIL uses such waits.
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        }
    return node


@asynccontextmanager
async def sandbox_cluster(
    directory: Path,
    count: int = 3,
    *,
    flags: Sequence[str] = (),
    volume_mib: int = 0,
    fake_clock: bool = False,
    seed: int = 0,
    start: bool = True,
    module: tuple[str, ...] = ("kvnode",),
) -> AsyncIterator[SandboxCluster]:
    """Create one machine per node, and tear everything down on exit. Nodes join by address.

    Args:
        directory: Holds the logs, the volume images and, without volumes, the data.
        count: Number of nodes.
        flags: Extra flags for every node.
        volume_mib: Size of each node's ext4 volume. With 0, data is stored in ``directory``.
        fake_clock: Enable ``SandboxNode.set_clock`` if libfaketime is installed.
        seed: Seed for random network faults.
        start: Whether to start the nodes.
        module: The module that the nodes run, and its arguments. See ``planted_bugs``.
    """
    with open_sandbox(directory, count, seed=seed) as sandbox:
        joins = [f"--retry-join={machine.address}:{PEER_PORT}" for machine in sandbox.machines]
        base = ["--bootstrap-expect", str(count), *joins, *flags]
        nodes = [
            node_on(machine, f"kvnode-{number}", base, volume_mib=volume_mib, fake_clock=fake_clock)
            for number, machine in enumerate(sandbox.machines)
        ]
        for node in nodes:
            node.module = module
        connector = aiohttp.TCPConnector(socket_factory=sandbox.clients.socket)
        timeout = aiohttp.ClientTimeout(total=HANG_S)
        async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
            try:
                if start:
                    for node in nodes:
                        node.start()
                yield SandboxCluster(sandbox, nodes, session)
            finally:
                for node in nodes:
                    node.kill()
                    node.tidy()
