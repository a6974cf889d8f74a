"""Measures what a fleet of applications costs at rest, and how soon its watchers see a deployment."""

import asyncio
import gc
import math
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial

from benchmarks.application import ADDRESS, Application, Fleet
from benchmarks.processes import HarnessError
from benchmarks.stats import Figures, percentile
from benchmarks.systems import Cluster
from benchmarks.tasks import run_tasks, sleep_until
from benchmarks.usage import UsageMeter
from tests.support.listener import Listener

_SERVICES = 30
_REPLACEMENTS_PER_S = 5
_INSTANCES_PER_SERVICE = 10
_REPLACED_SHARE_PER_S = 0.005
_CONCURRENT_INSTALLS = 8
_EMPTY_S = 5.0
"""How long the empty cluster is measured, at most."""
_TIMEOUT_S = 60.0
_POLL_S = 0.05
_HEALTHY = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nUP"


def direct_fleet(applications: int) -> Fleet:
    """Return a fleet that uses the servers directly. A larger one has larger services."""
    return Fleet(applications, min(_SERVICES, applications), _REPLACEMENTS_PER_S)


def address_fleet(applications: int) -> Fleet:
    """Return a fleet that uses the cluster's address.

    The number of services and the deployment rate are proportional to the size, so that a change has
    as many health watchers, and an application sees as many changes, at every size.
    """
    services = math.ceil(applications / _INSTANCES_PER_SERVICE)
    replacements_per_s = applications * _REPLACED_SHARE_PER_S
    return Fleet(applications, services, replacements_per_s, uses_cluster_address=True)


def measure_fleet(cluster: Cluster, fleet: Fleet, seconds: float) -> Figures:
    """Run a fleet on an empty cluster, for ``seconds`` at rest and for ``seconds`` of deployment.

    Raises:
        HarnessError: A request failed, an instance was not passing, or a watcher missed a new instance.
        OSError: A connection failed.
    """
    try:
        return run_tasks(_FleetRun(cluster, fleet).measure(seconds))
    finally:
        gc.unfreeze()


def measure_per_thousand(cluster: Cluster, fleet: Fleet, seconds: float) -> Figures:
    """Measure the empty cluster and then the fleet, and add the costs of a thousand applications."""
    empty_s = min(_EMPTY_S, seconds)
    time.sleep(empty_s / 2)  # the work that follows an election is not part of the idle cost
    meter = UsageMeter(cluster)
    time.sleep(empty_s)
    usage = meter.read()
    figures = {
        "empty_millicores": usage.millicores,
        "empty_kib_per_s": usage.written_kib_per_s,
        "empty_mib": _largest_node_mib(cluster),
    }
    figures |= measure_fleet(cluster, fleet, seconds)
    return figures | per_thousand(figures, fleet.applications)


def per_thousand(figures: Figures, applications: int) -> Figures:
    """Return the costs that a thousand applications add to an empty cluster.

    The fixed cost is subtracted, because it would make a small fleet look expensive and so hide growth.
    """
    baselines = {
        "rest_millicores": "empty_millicores",
        "rest_kib_per_s": "empty_kib_per_s",
        "deployment_millicores": "empty_millicores",
        "memory_mib": "empty_mib",
    }
    return {
        f"{name}_per_thousand": max(0.0, figures[name] - figures[empty]) * 1000 / applications
        for name, empty in baselines.items()
    }


def _largest_node_mib(cluster: Cluster) -> float:
    return max(process.memory().resident for process in cluster.processes) / 1024


class _FleetRun:
    """The applications of one measurement, and its phases."""

    def __init__(self, cluster: Cluster, fleet: Fleet) -> None:
        self._cluster = cluster
        self._fleet = fleet
        self._applications: list[Application] = []

    async def measure(self, seconds: float) -> Figures:
        server = await asyncio.start_server(self._serve_probe, ADDRESS, 0)
        with closing(Listener(server)):
            await self._install(health_port=server.sockets[0].getsockname()[1])
            async with asyncio.TaskGroup() as group:
                jobs = [job for application in self._applications for job in application.jobs()]
                tasks = [group.create_task(job()) for job in jobs]
                await self._warm_up()
                figures = await self._rest(seconds)
                await asyncio.to_thread(
                    verify_passing, self._cluster, self._fleet, self._applications
                )
                figures |= await self._deploy(seconds)
                for task in tasks:
                    task.cancel()
        return figures

    async def _serve_probe(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with closing(writer), suppress(OSError, EOFError):
            head = await reader.readuntil(b"\r\n\r\n")
            number = int(head.split()[1].removeprefix(b"/"))
            self._applications[number].is_checked = True
            writer.write(_HEALTHY)

    async def _install(self, health_port: int) -> None:
        create = partial(Application, fleet=self._fleet, ports=self._cluster.http_ports)
        self._applications = [
            create(number, health_port=health_port) for number in range(self._fleet.applications)
        ]
        remaining = iter(self._applications)

        async def install_remaining() -> None:
            for application in remaining:
                await application.install()

        async with asyncio.TaskGroup() as group:
            for _ in range(_CONCURRENT_INSTALLS):
                group.create_task(install_remaining())

    async def _warm_up(self) -> None:
        """Wait for the first result of every check, which changes its output and so is written."""
        await self._wait_for_all(lambda each: each.is_checked, "were never checked")
        gc.freeze()  # a full collection of thousands of tasks would delay the watchers
        await asyncio.sleep(0.2 * self._fleet.interval_s)

    async def _rest(self, seconds: float) -> Figures:
        meter = UsageMeter(self._cluster)
        await asyncio.sleep(seconds)
        usage = meter.read()
        return {
            "rest_millicores": usage.millicores,
            "rest_kib_per_s": usage.written_kib_per_s,
            "other_cores": usage.other_cores,
        }

    async def _deploy(self, seconds: float) -> Figures:
        """Replace instances one at a time. A cluster that cannot keep up slows the deployment down."""
        watchers: dict[str, list[Application]] = defaultdict(list)
        for application in self._applications:
            watchers[application.watched_service].append(application)
        meter = UsageMeter(self._cluster)
        started = time.perf_counter()
        replaced = 0
        for application in self._applications:
            for watcher in watchers[application.service]:
                watcher.awaited[application.next_instance] = time.perf_counter()
            await application.replace()
            replaced += 1
            await sleep_until(started + replaced / self._fleet.replacements_per_s)
            if time.perf_counter() - started >= seconds:
                break
        elapsed_s = time.perf_counter() - started
        usage = meter.read()
        await self._wait_for_all(lambda each: not each.awaited, "did not see a new instance")
        delays_s = [delay for each in self._applications for delay in each.delays_s]
        return {
            "deployment_millicores": usage.millicores,
            "replacements_per_s": replaced / elapsed_s,
            "watchers_p50_ms": percentile(delays_s, 0.5) * 1e3,
            "watchers_p99_ms": percentile(delays_s, 0.99) * 1e3,
            "memory_mib": _largest_node_mib(self._cluster),
        }

    async def _wait_for_all(self, is_done: Callable[[Application], bool], problem: str) -> None:
        deadline = time.monotonic() + _TIMEOUT_S
        while late := sum(not is_done(application) for application in self._applications):
            if time.monotonic() > deadline:
                raise HarnessError(f"{late} applications {problem} within {_TIMEOUT_S:.0f} s")
            await asyncio.sleep(_POLL_S)


def verify_passing(cluster: Cluster, fleet: Fleet, applications: Sequence[Application]) -> None:
    """Raise `HarnessError` unless every instance is passing, and has the owner that its address implies."""
    owners: dict[str, str] = {}
    for service in {application.service for application in applications}:
        for row in cluster.request(0, "GET", f"/v1/health/service/{service}?passing"):
            owners[row["Service"]["ID"]] = row["Node"]["Node"]
    for application in applications:
        owner = owners.get(application.instance)
        if owner is None:
            raise HarnessError(f"instance {application.instance} is not passing")
        if (owner == "_cluster") != fleet.uses_cluster_address:
            raise HarnessError(f"instance {application.instance} has the wrong owner, {owner}")
