"""Real replicas and check runners on virtual time, whose probes reach simulated instances."""

import asyncio
from collections import Counter
from functools import partial

from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.agent.checks.runner import CheckRunner
from kvnode.server.core.catalog.assignment import prober_of
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.cluster_node import read_probers
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check, CheckDefinition, Service
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.replication.replica.futures import write_internal
from tests.support.clock import LoopWorld
from tests.support.cluster import SimulatedCluster
from tests.support.waiting import until

INTERVAL_S = 2
TIMEOUT_S = 1


class ProbedCluster:
    """Servers ``n0``, ``n1`` …, led by ``n0``. An instance, its check and its target have the same name."""

    def __init__(self, count=3, *, probes_max=64):
        self.cluster = SimulatedCluster(count, world=LoopWorld())
        self.machines = self.cluster.machines
        self.cluster.found().led_by(0)
        self.runners = [CheckRunner(m.replica, m.name, probes_max) for m in self.machines]
        self.faults = {}
        """``hangs``, ``refuses`` or ``errs``, by instance."""
        self.blind = {}
        """``hangs`` or ``refuses``, by the number of a server that cannot reach the instances."""
        self.probes = Counter()
        """The number of probes, by server number and instance."""
        self._serial = 0

    async def __aenter__(self):
        for number, runner in enumerate(self.runners):
            runner._prober._probe = partial(self._connect, number)
            runner.start()
        await self.write(Register(CLUSTER_NODE, service=Service(CLUSTER_NODE, "first", "first")))
        await until(lambda: len(self.probers) == len(self.machines))
        return self

    async def __aexit__(self, *_):
        for runner in self.runners:
            await runner.close()
        assert not any(machine.fatal for machine in self.machines)

    async def _connect(self, number, check, _deadline):
        target = check.definition.http or check.definition.udp
        self.probes[number, target] += 1
        fault = self.blind.get(number) or self.faults.get(target)
        if fault == "hangs":
            await asyncio.Event().wait()
        if fault == "refuses":
            raise ConnectionRefusedError
        return ProbeResult("critical" if fault else "passing", "response")

    @property
    def store(self):
        """The most advanced store."""
        return max((m.replica.store for m in self.machines), key=lambda store: store.applied_index)

    @property
    def probers(self):
        return read_probers(self.store.engine.get)

    def check(self, name, node=CLUSTER_NODE):
        return self.store.catalog().check(node, name)

    def status(self, name, node=CLUSTER_NODE):
        check = self.check(name, node)
        return check.status if check else "deregistered"

    async def write(self, command):
        return (await write_internal(self.cluster.leader().replica, command)).value

    async def register(self, number, status="passing", *, node=CLUSTER_NODE, kind="http", **fields):
        """Register an instance in the share that a server has while all are healthy, and return its name."""
        names = [machine.name for machine in self.machines]
        while True:
            self._serial += 1
            name = f"web-{self._serial}"
            if prober_of(Check(node, name, name), names) == names[number]:
                break
        definition = CheckDefinition(
            interval_ns=INTERVAL_S * 10**9, timeout_ns=TIMEOUT_S * 10**9, deregister_ns=1
        )._replace(**{kind: name}, **fields)
        check = Check(
            node,
            name,
            name,
            status,
            service_id=name,
            type=kind,
            definition=definition,
            is_local=True,
        )
        command = Register(node, service=Service(node, name, "web"), checks=(check,))
        assert await self.write(command) is True
        return name

    async def bind_session(self, name):
        """Return the ID of a new session, which ends if the instance is critical even once."""
        session = f"{name.removeprefix('web-'):0>8}-0000-4000-a000-000000000000"
        await self.write(
            SessionCreate(session, "", CLUSTER_NODE, 0, RELEASE, "", 0, (), ((name, ""),), True)
        )
        assert self.store.session(session)
        return session

    async def next_probe(self, number, name):
        """Wait until a server begins to probe an instance."""
        before = self.probes[number, name]
        await until(lambda: self.probes[number, name] > before, timeout_s=2 * INTERVAL_S)

    def break_disk(self, number, fault):
        machine = self.machines[number]
        if fault == "full":
            machine.leave_free(0)
        elif fault == "hung":
            machine.journal.hold = True
        else:
            machine.disk_latency = lambda: 8.0
