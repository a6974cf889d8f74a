"""Hosts the lived-in cluster on real processes, each with its own network, volume and memory limit."""

import asyncio
import json
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, contextmanager
from functools import partial
from pathlib import Path

import aiohttp

from kvnode.server.agent.settings import volume_bytes
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.replication.space.thresholds import Thresholds
from tests.suites.lived_in import hosting
from tests.suites.lived_in.application import Timing
from tests.suites.lived_in.hosting import (
    CLUSTER_HOST,
    DNS_PORT,
    MANAGEMENT_TOKEN,
    SERVERS,
    SLOW_SYNC_S,
    Fault,
    Streams,
)
from tests.support import released
from tests.support.chaos import full_cluster, rotation
from tests.support.chaos.machines import DEVICE, lacks_strace, lacks_volumes, open_sandbox
from tests.support.chaos.sandbox_cluster import HTTP_PORT, PEER_PORT, SandboxCluster, node_on
from tests.support.http.plain_http import open_streams
from tests.support.listener import Listener
from tests.support.waiting import HANG_S

CHART_VOLUME_MIB = 1024
PATIENT = Timing(delay_max_s=60 + HANG_S, request_timeout_s=10, ttl_s=60, probe_timeout_s=10)
"""A busy machine may pause all processes for seconds. A new leader restarts the TTL of a dead instance."""
_MTU = 60_000
"""The switch handles each packet in Python, and would take minutes to fill the volumes with small ones."""
_HUNG_SYNC_S = 1800


def lacks_hosting() -> str:
    """Return why the cluster cannot run on this host, or an empty string if it can."""
    return lacks_volumes() or lacks_strace()


class RealHosting(SandboxCluster):
    """Implements ``Hosting``. The instances of services listen on the sandbox's last machine."""

    tls: ssl.SSLContext | None = None
    """The context of the applications' new connections."""
    materials: Sequence[rotation.Material] = ()

    @property
    def history_entries_max(self) -> int:
        """The servers' limit. The last of several flags applies."""
        flags = [flag for flag in self.nodes[0].flags if flag.startswith("--history-entries-max=")]
        return int(flags[-1].partition("=")[2])

    @property
    def volume_bytes(self) -> int:
        return self.nodes[0].volume.size

    @property
    def instance_ip(self) -> str:
        return self.sandbox.machines[-1].address

    async def connect(self, server: int) -> Streams:
        return await open_streams(self.socket, self.nodes[server].host, HTTP_PORT, self.tls)

    async def query_dns(self, server: int, query: bytes) -> bytes:
        reader, writer = await open_streams(self.socket, self.nodes[server].host, DNS_PORT)
        with closing(writer):
            writer.write(len(query).to_bytes(2) + query)
            return await reader.readexactly(int.from_bytes(await reader.readexactly(2)))

    async def listen(self, port: int, make_protocol: Callable[[], asyncio.Protocol]) -> Listener:
        sock = self.sandbox.machines[-1].socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((self.instance_ip, port))
        return Listener(await asyncio.get_running_loop().create_server(make_protocol, sock=sock))

    async def find_leader(self) -> int:
        return self.nodes.index(await self.leader())

    def fullness(self, server: int) -> float:
        return full_cluster.fullness(self.nodes[server])

    def boot(self, server: int) -> int:
        """Return the number of a server's starts. Its process ID stays when it restarts itself."""
        file = self.nodes[server].seen_data / "identity.json"
        return json.loads(file.read_text())["identity"]["boot"]

    async def check_upgrade(self, server: int) -> str:
        """Run the upgrade check on a server's machine, require that it passes, and return its output."""
        node = self.nodes[server]
        check = [
            "operator",
            "upgrade",
            "check",
            f"--token={MANAGEMENT_TOKEN}",
            "--",
            *node.arguments,
        ]
        command = [*node.machine.wrapper(), sys.executable, "-m", "kvnode", *check]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    async def replace(self, server: int) -> None:
        """Stop a server gracefully, start the current version, and wait until it is ready."""
        node = self.nodes[server]
        assert await asyncio.to_thread(node.stop) == 0, node.tail()
        node.environment = {}
        # The first start of a version imports it. Meanwhile, this loop must respond to health checks.
        await asyncio.to_thread(full_cluster.start, node)
        await self.until(partial(self.is_ready, node), f"{node.name} is ready")

    async def finalize(self) -> None:
        """Raise the feature level. The leader rejects that until it knows every member's version."""

        async def is_finalized() -> bool:
            async with self.session.post(f"{self.nodes[0].url}/upgrade/finalize") as response:
                return response.ok and (await response.json())["level"] == LEVEL

        await self.until(is_finalized, "the upgrade is finalized")

    async def rotate(self) -> None:
        """Replace the CA, the certificates and the peer secret. Applications then reject the old CA."""
        await rotation.rotate(self, self.materials)
        self.tls = rotation.trusting("second")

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
                case Fault.NO_PEERS:
                    self.network.cut([node.machine], machines[:-1])
                case Fault.LOST_VOLUME:
                    node.kill()
                    node.wipe()
                    self.network.cut([node.machine], machines[:-1])
                    full_cluster.start(node)
            yield
        if fault is Fault.FULL_DISK and not node.is_running:
            # A write that meets a full volume ends the process (RC-8), and the kubelet restarts it.
            assert "No space left" in node.tail(), node.tail()
            full_cluster.start(node)
        for each in self.nodes:
            assert each.peak_mib << 20 < full_cluster.MEMORY_BYTES


@asynccontextmanager
async def real_hosting(
    directory: Path,
    volume_mib: int,
    flags: Sequence[str] = (),
    *,
    release: str | None = None,
    with_tls: bool = False,
) -> AsyncIterator[RealHosting]:
    """Start the servers. On exit, kill them and delete their volumes, but keep their logs.

    The servers run ``release`` until they are replaced. ``with_tls`` also gives them a peer secret.
    """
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
        materials = []
        for number, machine in enumerate(servers):
            name = f"kvnode-{number}"
            own_flags = list(all_flags)
            if with_tls:
                materials.append(rotation.Material(machine.directory, (machine.address,)))
                own_flags += materials[-1].flags
            else:
                own_flags.append(f"--peer-secret={rotation.ONE}")
            node = node_on(machine, name, own_flags, volume_mib=volume_mib, fake_clock=False)
            if release:
                node.environment = released.environment(release)
            node.scheme = "https" if with_tls else "http"
            stack.callback(node.volume.delete)
            stack.callback(node.kill)
            full_cluster.start(node)
            nodes.append(node)
        tls = rotation.trusting(*rotation.BOTH_CAS) if with_tls else None
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(socket_factory=sandbox.clients.socket, ssl=tls or True),
            headers={"X-Consul-Token": MANAGEMENT_TOKEN},
        )
        cluster = RealHosting(sandbox, nodes, await stack.enter_async_context(session))
        cluster.tls = tls
        cluster.materials = materials
        yield cluster
