"""Hosts the lived-in cluster on real processes, each with its own network, volume and memory limit."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import aiohttp

from kvnode.agent.settings import volume_bytes
from kvnode.space.thresholds import Thresholds
from tests.suites.chaos import full_cluster
from tests.suites.chaos.machines import DEVICE, lacks_strace, lacks_volumes, open_sandbox
from tests.suites.chaos.plain_http import open_streams
from tests.suites.chaos.sandbox_cluster import HTTP_PORT, PEER_PORT, SandboxCluster, node_on
from tests.suites.lived_in import hosting
from tests.suites.lived_in.hosting import (
    CLUSTER_HOST,
    MANAGEMENT_TOKEN,
    SERVERS,
    SLOW_SYNC_S,
    Fault,
    Streams,
)

CHART_VOLUME_MIB = 1024
_MTU = 60_000
"""The switch handles each packet in Python, and would take minutes to fill the volumes with small ones."""
_HUNG_SYNC_S = 1800


def lacks_hosting() -> str:
    """Return why the cluster cannot run on this host, or an empty string if it can."""
    return lacks_volumes() or lacks_strace()


class _Listener:
    """Stops accepting before it closes, because asyncio would leak a connection that it has just accepted."""

    def __init__(self, server: asyncio.Server) -> None:
        self._server = server

    def close(self) -> None:
        loop = self._server.get_loop()
        loop.remove_reader(self._server.sockets[0].fileno())
        loop.call_soon(self._server.close)


class RealHosting(SandboxCluster):
    """Implements ``Hosting``. The instances of services listen on the sandbox's last machine."""

    @property
    def volume_bytes(self) -> int:
        return self.nodes[0].volume.size

    @property
    def instance_ip(self) -> str:
        return self.sandbox.machines[-1].address

    async def connect(self, server: int) -> Streams:
        return await open_streams(self.socket, self.nodes[server].host, HTTP_PORT)

    async def listen(self, port: int, make_protocol: Callable[[], asyncio.Protocol]) -> _Listener:
        sock = self.sandbox.machines[-1].socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((self.instance_ip, port))
        return _Listener(await asyncio.get_running_loop().create_server(make_protocol, sock=sock))

    async def find_leader(self) -> int:
        return self.nodes.index(await self.leader())

    def fullness(self, server: int) -> float:
        return full_cluster.fullness(self.nodes[server])

    @contextmanager
    def broken(self, server: int, fault: Fault) -> Iterator[None]:
        node = self.nodes[server]
        machines = self.sandbox.machines
        with ExitStack() as repairs:
            repairs.callback(node.volume.relieve)
            repairs.callback(self.network.heal)
            match fault:
                case Fault.SHORT_DISK | Fault.FULL_DISK:
                    size = volume_bytes(str(node.volume.seen))
                    reserve = Thresholds.of_volume(size).reserve
                    node.volume.fill(hosting.free_bytes_during(fault, reserve))
                case Fault.SLOW_DISK | Fault.HUNG_DISK:
                    delay_s = SLOW_SYNC_S if fault is Fault.SLOW_DISK else _HUNG_SYNC_S
                    inject = f"inject=fsync,fdatasync:delay_enter={round(delay_s * 1e6)}"
                    repairs.enter_context(node.traced("-e", "trace=fsync,fdatasync", "-e", inject))
                case Fault.NO_NETWORK:
                    self.network.cut([node.machine], [*machines, self.sandbox.clients])
                case Fault.NO_APPLICATIONS:
                    self.network.cut([node.machine], machines[-1:])
            yield
        if fault is Fault.FULL_DISK and not node.is_running:
            # A write that meets a full volume ends the process (RC-8), and the kubelet restarts it.
            assert "No space left" in node.tail(), node.tail()
            full_cluster.start(node)
        for each in self.nodes:
            assert each.peak_mib << 20 < full_cluster.MEMORY_BYTES


@asynccontextmanager
async def real_hosting(
    directory: Path, volume_mib: int, flags: Sequence[str] = ()
) -> AsyncIterator[RealHosting]:
    """Start the servers. On exit, kill them and delete their volumes, but keep their logs."""
    async with AsyncExitStack() as stack:
        sandbox = stack.enter_context(open_sandbox(directory, len(SERVERS) + 1))
        for machine in (*sandbox.machines, sandbox.clients):
            machine.run("ip", "link", "set", DEVICE, "mtu", str(_MTU))
        servers = sandbox.machines[:-1]
        settings = hosting.settings(volume_mib << 20) | {"cluster_hosts": CLUSTER_HOST}
        all_flags = [
            *(f"--{name.replace('_', '-')}={value}" for name, value in settings.items()),
            *(f"--retry-join={machine.address}:{PEER_PORT}" for machine in servers),
            *flags,
        ]
        nodes = []
        for number, machine in enumerate(servers):
            name = f"kvnode-{number}"
            node = node_on(machine, name, all_flags, volume_mib=volume_mib, fake_clock=False)
            stack.callback(node.volume.delete)
            stack.callback(node.kill)
            full_cluster.start(node)
            nodes.append(node)
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(socket_factory=sandbox.clients.socket),
            headers={"X-Consul-Token": MANAGEMENT_TOKEN},
        )
        yield RealHosting(sandbox, nodes, await stack.enter_async_context(session))
