"""Hosts the lived-in cluster in the simulator, with the real HTTP server, ACLs and probes.

The simulator checks Raft's invariants meanwhile.
"""

import asyncio
import random
import uuid
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest import mock

from kvnode.server.agent.checks import runner
from kvnode.server.agent.settings import fit_to_size
from kvnode.server.agent.tasks.cluster_address import Handover
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.dns.server import DnsServer
from kvnode.server.api.dns.settings import DnsSettings
from kvnode.server.api.http.context import HttpContext, HttpSettings
from kvnode.server.api.http.server import server as http_server
from kvnode.server.core.catalog.ownership import Ownership
from kvnode.server.replication.replica.settings import ReplicaSettings
from tests.suites.lived_in import hosting
from tests.suites.lived_in.application import Application, Timing
from tests.suites.lived_in.hosting import CLUSTER_HOST, SERVERS, SLOW_SYNC_S, Fault, Streams
from tests.suites.lived_in.neighbors import Inventory
from tests.suites.lived_in.ordinary import PyConsulInstance
from tests.suites.lived_in.workload import PROGRAMS, LivedIn, lived_in
from tests.suites.simulation.cluster import Simulation
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.swarm import draw
from tests.support.clock import NodeClock, derive
from tests.support.network import NetworkConditions
from tests.support.simulated_loop import AsyncWorld, SimulatedListener, SimulatedLoop

HTTP_PORT = 8500
VOLUME_BYTES = 32 << 20
_PROGRAMS = [program for program in PROGRAMS if program not in (PyConsulInstance, Inventory)]
"""py-consul needs real sockets. The import has its own test, because its flood is slow to simulate."""


class _Server(SimNode):
    """A simulated node that also runs the agent's HTTP server and checks."""

    cluster: SimulatedHosting
    loop: SimulatedLoop | None = None
    is_disk_slow = False

    def __init__(self, cluster: SimulatedHosting, ordinal: int) -> None:
        super().__init__(cluster, ordinal)
        self.ip = f"192.0.2.{ordinal + 1}"
        self.settings = replace(self.settings, node_name=self.name)
        self._capacity = self.disk.capacity = VOLUME_BYTES

    def wipe(self) -> None:
        super().wipe()
        self.disk.capacity = VOLUME_BYTES

    def disk_latency(self) -> float:
        return SLOW_SYNC_S if self.is_disk_slow else super().disk_latency()

    def _start_replica(self) -> None:
        self.loop = SimulatedLoop(self.cluster.world, self.cluster.network, self.clock, self.ip)
        super()._start_replica()
        self.loop.create_task(self._serve()).add_done_callback(asyncio.Task.result)

    def _end_of_life(self, *, power_lost: bool) -> None:
        super()._end_of_life(power_lost=power_lost)
        if self.loop is not None:
            self.loop.end()

    async def _serve(self) -> None:
        replica = self.replica
        # Lists measure their budget in real time, which would make runs differ.
        settings = HttpSettings.of(self.settings, list_budget_s=3600.0)
        checks = runner.CheckRunner(replica, self.name, 100)
        ownership = Ownership(settings)
        context = HttpContext(
            replica=replica,
            settings=settings,
            access=AccessControl(replica, settings, self.loop.time),
            local_health=checks.local,
            ownership=ownership,
        )
        self.dns = DnsServer(replica, DnsSettings.of(self.settings), context.access.dns_store)
        await http_server.HttpServer(context).start(self.ip, HTTP_PORT)
        checks.start()
        await Handover(replica, self.name, ownership, set).run()


class SimulatedHosting(Simulation):
    """Implements ``Hosting``. The seed chooses the latencies of the disks and the network."""

    volume_bytes = VOLUME_BYTES
    history_entries_max = hosting.history_entries(VOLUME_BYTES)
    instance_ip = "192.0.2.20"

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        swarm = draw(seed, mixed=False, by_lease=False)
        weather = NetworkConditions(delay_max=swarm.weather.delay_max)
        swarm = replace(
            swarm, machines=0, faults={}, workloads={}, dns=0.0, disk_stall=0.0, weather=weather
        )
        super().__init__(seed, swarm=swarm, trace=trace, world=AsyncWorld())
        settings = ReplicaSettings(
            **hosting.settings(VOLUME_BYTES),
            retry_join=("kv-0", "kv-1", "kv-2"),
            cluster_hosts=(CLUSTER_HOST,),
        )
        self.settings = fit_to_size(settings, VOLUME_BYTES)
        self.machines += [_Server(self, ordinal) for ordinal in SERVERS]
        self.clients = self._add_host("clients", "192.0.2.10")
        self._instances = self._add_host("instances", self.instance_ip)

    def _add_host(self, name: str, ip: str) -> SimulatedLoop:
        return SimulatedLoop(self.world, self.network, NodeClock(self.world, name), ip)

    async def connect(self, server: int) -> Streams:
        if not self.machines[server].is_up:
            raise ConnectionRefusedError
        return await asyncio.open_connection(self.machines[server].ip, HTTP_PORT, limit=16 << 20)

    async def query_dns(self, server: int, query: bytes) -> bytes:
        node = self.machines[server]
        if (node.ip, HTTP_PORT) not in self.world.listeners:
            raise ConnectionRefusedError
        response = node.dns.answer(query, is_tcp=False)
        return response if isinstance(response, bytes) else await response

    async def listen(
        self, port: int, make_protocol: Callable[[], asyncio.Protocol]
    ) -> SimulatedListener:
        return SimulatedListener(self._instances, port, make_protocol)

    async def find_leader(self) -> int:
        while (leader := self.leader()) is None:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        return leader.ordinal

    def fullness(self, server: int) -> float:
        return 1 - self.machines[server].free_bytes() / VOLUME_BYTES

    @contextmanager
    def broken(self, server: int, fault: Fault) -> Iterator[None]:
        node = self.machines[server]
        self.trace(f"{node.name} has the fault {fault}")
        self.note(f"fault {fault}")
        peers = [other.name for other in self.machines if other is not node]
        match fault:
            case Fault.SHORT_DISK | Fault.FULL_DISK:
                node.leave_free(hosting.free_bytes_during(fault, node.thresholds.reserve))
            case Fault.SLOW_DISK:
                node.is_disk_slow = True
            case Fault.HUNG_DISK:
                node.is_disk_hung = True
            case Fault.NO_NETWORK:
                self._cut(node, [loop.host for loop in self.world.loops.values()])
            case Fault.NO_APPLICATIONS:
                self._cut(node, [self._instances.host])
            case Fault.NO_PEERS:
                self._cut(node, peers)
            case Fault.LOST_VOLUME:
                node.kill()
                node.wipe()
                self._cut(node, peers)
                self.world.after(0.0, self.start, node)
        yield
        self.trace(f"{node.name} is repaired")
        node.ballast_bytes = 0
        node.is_disk_slow = False
        node.is_disk_hung = False
        self.network.cuts.clear()
        self.network.resume()

    def _cut(self, node: _Server, hosts: list[str]) -> None:
        for host in hosts:
            self.network.cuts |= {(node.name, host), (host, node.name)}

    def live(
        self,
        scenario: Callable[[LivedIn], Awaitable[None]],
        programs: Sequence[type[Application]] = _PROGRAMS,
    ) -> LivedIn:
        """Start the servers and the applications, run a scenario, and stop them."""

        async def run() -> LivedIn:
            async with lived_in(self, self.seed, Timing(), programs) as cluster:
                await scenario(cluster)
            return cluster

        async def listen(
            _host: str, port: int, make_protocol: Any, *_: Any, **__: Any
        ) -> SimulatedListener:
            return SimulatedListener(asyncio.get_running_loop(), port, make_protocol)

        def seeded_uuid() -> uuid.UUID:
            return uuid.UUID(int=rng.getrandbits(128), version=4)

        rng = derive(self.seed, "agents")
        with (
            mock.patch.object(http_server, "listen", listen),
            mock.patch.object(random, "uniform", rng.uniform),
            mock.patch.object(uuid, "uuid4", seeded_uuid),
        ):
            try:
                for node in self.machines:
                    self.start(node)
                return self.clients.run(run())
            except Exception as error:
                error.add_note(f"seed {self.seed} at {self.world.now:.3f} s")
                raise
            finally:
                for node in self.machines:
                    node.retired = True
                    node.kill()
                self.clients.end()
                self._instances.end()
                self.run(2.0)
