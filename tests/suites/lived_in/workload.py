"""The lived-in cluster: half-full volumes, a wrapped history, and teams that work with scoped tokens.

The applications check one invariant: while two of three servers are healthy, they notice only a bounded
delay, and nothing is lost for good.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, closing
from typing import Any

from tests.suites.lived_in.application import (
    Application,
    Client,
    Environment,
    Timing,
    now,
)
from tests.suites.lived_in.balancer import Balancer
from tests.suites.lived_in.hosting import (
    MANAGEMENT_TOKEN,
    SERVERS,
    TEAMS,
    Fault,
    Hosting,
    token_of,
)
from tests.suites.lived_in.keys import Archive, Configuration, Heartbeat, JobQueue, Presence
from tests.suites.lived_in.locks import Election, Semaphore
from tests.suites.lived_in.neighbors import RIVAL_TEAM, ContestedCheck, Inventory
from tests.suites.lived_in.ordinary import OrdinaryInstance, PyConsulInstance
from tests.suites.lived_in.services import WebService, WorkerService
from tests.suites.lived_in.stale_readers import DIRECTORY_TEAM, DnsReader, StaleReader, publish
from tests.support.clock import derive

ARCHIVE_TEAM = "archive"
BASIC_PROGRAMS = (
    Heartbeat,
    Configuration,
    Presence,
    JobQueue,
    Election,
    Semaphore,
    WebService,
    WorkerService,
)
"""The programs whose checks also hold on earlier releases."""
STRICT_PROGRAMS = (
    Inventory,
    ContestedCheck,
    OrdinaryInstance,
    PyConsulInstance,
    DnsReader,
    StaleReader,
)
"""The programs that rely on guarantees of 0.7.0."""
PROGRAMS = (*BASIC_PROGRAMS, *STRICT_PROGRAMS)
RULES = """
key_prefix "{{.Name}}/" { policy = "write" }
service "{{.Name}}-web" { policy = "write" }
service "{{.Name}}-worker" { policy = "write" }
service "{{.Name}}-api" { policy = "write" }
service "{{.Name}}-cron" { policy = "write" }
session_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
"""
ROLES = ("leader", "follower")
FAULT_S = dict.fromkeys(Fault, 75.0) | {Fault.NO_NETWORK: 2.0, Fault.LOST_VOLUME: 10.0}
"""The usual duration of each fault. The long ones outlast ``DeregisterCriticalServiceAfter``."""
RECOVERY_S = 180.0
"""The time limit for a repaired server to become ready. It may need a snapshot."""


class LivedIn:
    """The running applications."""

    def __init__(self, hosting: Hosting, seed: int, timing: Timing) -> None:
        self.hosting = hosting
        self.rng = derive(seed, "faults")
        self.balancer = Balancer(hosting, derive(seed, "balancer"))
        self.environment = Environment(hosting, self.balancer, timing, seed)
        self.archive = Archive(self.environment, ARCHIVE_TEAM)
        self.applications: list[Application] = [self.archive]
        self.tasks = asyncio.TaskGroup()
        self.running: list[asyncio.Task[None]] = []

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        self.running.append(self.tasks.create_task(work))

    async def launch(self, programs: Sequence[type[Application]]) -> None:
        """Start programs for their teams, and wait until all applications work."""
        for program in programs:
            for team in program.teams:
                self.applications.append(program(self.environment, team))
                self.start(self.applications[-1].run())
        await self.wait_for_applications()

    async def move_in(self) -> None:
        """Create the teams' tokens, and fill the volumes and the history."""
        await self.wait_for_servers()
        with closing(Client(self.environment, MANAGEMENT_TOKEN)) as operator:
            await operator.put("/v1/acl/templated-policy/name/team", {"Template": RULES})
            for team in (*TEAMS, *Inventory.teams, ARCHIVE_TEAM, DIRECTORY_TEAM, RIVAL_TEAM):
                link = {"TemplateName": "team", "TemplateVariables": {"Name": team}}
                token = {
                    "SecretID": token_of(team),
                    "Description": team,
                    "TemplatedPolicies": [link],
                }
                await operator.put("/v1/acl/token", token)
            await publish(operator)
            first = await operator.send("PUT", "/v1/kv/moved-in", b"yes")
            await self.archive.fill()

            async with asyncio.timeout(RECOVERY_S):  # the leader trims the history periodically
                target = f"/log/?limit=0&since={first.kvnode_index}"
                while (await operator.get(target))["IsComplete"]:  # noqa: ASYNC110
                    await asyncio.sleep(0.2)

    async def suffer(self, fault: Fault, role: str, seconds: float) -> None:
        """Break the leader or a follower for some time, and wait until the cluster has recovered."""
        server = await self.hosting.find_leader()
        if role == "follower":
            server = self.rng.choice([other for other in SERVERS if other != server])
        with self.hosting.broken(server, fault):
            await asyncio.sleep(seconds)
        await self.wait_for_applications()
        await self.wait_for_servers()
        await self._wait_for_voters()

    async def _wait_for_voters(self) -> None:
        """Wait until a new server has replaced its predecessor. An earlier fault could cost the quorum."""
        with closing(Client(self.environment, MANAGEMENT_TOKEN)) as operator:
            async with asyncio.timeout(RECOVERY_S):
                while True:
                    servers = (await operator.get("/v1/operator/raft/configuration"))["Servers"]
                    if [server["Voter"] for server in servers] == [True] * len(SERVERS):
                        return
                    await asyncio.sleep(0.2)

    async def wait_for_servers(self) -> None:
        """Wait until all servers are ready."""
        await _wait_for(
            lambda: [f"server {each}" for each in SERVERS if each not in self.balancer.ready]
        )

    async def wait_for_applications(self) -> None:
        """Wait until every application has checked its data, and has seen all of its changes so far."""
        moment = now()
        goals = {each: each.steps + 2 for each in self.applications}
        await _wait_for(
            lambda: [
                f"{type(each).__name__} of {each.team} ({each.steps} steps done)"
                for each, goal in goals.items()
                if each.steps < goal or not each.is_settled(moment)
            ]
        )


@asynccontextmanager
async def lived_in(
    hosting: Hosting, seed: int, timing: Timing, programs: Sequence[type[Application]] = PROGRAMS
) -> AsyncIterator[LivedIn]:
    """Run the applications during a ``with`` block. A failed check cancels the block and is raised."""
    cluster = LivedIn(hosting, seed, timing)
    try:
        async with cluster.tasks:
            for server in SERVERS:
                cluster.start(cluster.balancer.follow(server))
            await cluster.move_in()
            cluster.start(cluster.archive.run())
            await cluster.launch(programs)
            yield cluster
            await cluster.archive.verify()
            for task in cluster.running:
                task.cancel()
    except ExceptionGroup as group:
        failure: Exception = group
        while isinstance(failure, ExceptionGroup):
            failure = failure.exceptions[0]
        raise failure from None
    finally:
        cluster.archive.close()
        for _ in range(4):  # the iterations that asyncio needs to accept and close a last probe
            await asyncio.sleep(0)


async def _wait_for(pending: Callable[[], list[str]]) -> None:
    """Wait until ``pending`` returns no names. On timeout, fail and list them."""
    deadline = now() + RECOVERY_S
    while names := pending():
        assert now() < deadline, f"after {RECOVERY_S:.0f} s, still waiting for {', '.join(names)}"
        await asyncio.sleep(0.2)
