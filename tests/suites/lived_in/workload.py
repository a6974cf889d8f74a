"""The lived-in cluster: half-full volumes, a wrapped history, and teams that work with scoped tokens.

The applications check one invariant: while two of three servers are healthy, they notice only a bounded
delay, and nothing is lost for good.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, closing
from typing import Any

from tests.suites.lived_in.application import (
    Application,
    Client,
    Environment,
    Timing,
    now,
    token_of,
)
from tests.suites.lived_in.balancer import Balancer
from tests.suites.lived_in.hosting import MANAGEMENT_TOKEN, SERVERS, Fault, Hosting
from tests.suites.lived_in.keys import Archive, Configuration, Heartbeat, JobQueue, Presence
from tests.suites.lived_in.locks import Election, Semaphore
from tests.suites.lived_in.services import WebService, WorkerService
from tests.support.clock import derive

TEAMS = ("app", "app-prod", "shop")
ARCHIVE_TEAM = "archive"
PROGRAMS = (Configuration, Presence, JobQueue, Election, Semaphore, WebService, WorkerService)
RULES = """
key_prefix "{{.Name}}/" { policy = "write" }
service "{{.Name}}-web" { policy = "write" }
service "{{.Name}}-worker" { policy = "write" }
session_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
"""
ROLES = ("leader", "follower")
FAULT_S = dict.fromkeys(Fault, 75.0) | {Fault.NO_NETWORK: 2.0}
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
        for server, team in zip(SERVERS, TEAMS, strict=True):
            self.applications.append(Heartbeat(self.environment, team, server))
            self.applications += [program(self.environment, team) for program in PROGRAMS]

    async def move_in(self) -> None:
        """Create the teams' tokens, and fill the volumes and the history."""
        await self.wait_for_servers()
        with closing(Client(self.environment, MANAGEMENT_TOKEN)) as operator:
            await operator.put("/v1/acl/templated-policy/name/team", {"Template": RULES})
            for team in (*TEAMS, ARCHIVE_TEAM):
                link = {"TemplateName": "team", "TemplateVariables": {"Name": team}}
                token = {
                    "SecretID": token_of(team),
                    "Description": team,
                    "TemplatedPolicies": [link],
                }
                await operator.put("/v1/acl/token", token)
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

    async def wait_for_servers(self) -> None:
        """Wait until all servers are ready."""
        await _until(lambda: len(self.balancer.ready) == len(SERVERS), "a server is not ready")

    async def wait_for_applications(self) -> None:
        """Wait until every application has checked its data, and has seen all of its changes so far."""
        moment = now()
        goals = {each: each.steps + 2 for each in self.applications}
        await _until(
            lambda: all(each.steps >= goals[each] and each.is_settled(moment) for each in goals),
            "an application is stuck",
        )


@asynccontextmanager
async def lived_in(hosting: Hosting, seed: int, timing: Timing) -> AsyncIterator[LivedIn]:
    """Run the applications during a ``with`` block. A failed check cancels the block and is raised."""
    cluster = LivedIn(hosting, seed, timing)
    running: list[asyncio.Task[None]] = []

    def start(work: Coroutine[Any, Any, None]) -> None:
        running.append(tasks.create_task(work))

    try:
        async with asyncio.TaskGroup() as tasks:
            for server in SERVERS:
                start(cluster.balancer.follow(server))
            await cluster.move_in()
            for application in cluster.applications:
                start(application.run())
            await cluster.wait_for_applications()
            yield cluster
            await cluster.archive.verify()
            for task in running:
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


async def _until(condition: Callable[[], bool], problem: str) -> None:
    deadline = now() + RECOVERY_S
    while not condition():
        assert now() < deadline, problem
        await asyncio.sleep(0.2)
