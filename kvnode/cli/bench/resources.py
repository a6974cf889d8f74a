"""Measures the use of each node's core and disk, and of the load generator's machine, during a load.

The nodes' metrics are read just before and after the load, so that reading them adds no latency.
"""

import asyncio
import json
import os
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path
from typing import Any, Final

from kvnode.cli.bench.connection import BenchConnection
from kvnode.cli.bench.plan import BenchPlan
from kvnode.cli.bench.results import Results

_TIMEOUT_S: Final = 2.0
_SYNCS: Final = "kvnode_log_sync_duration_seconds"
_FAMILIES: Final = ("kvnode_info", "kvnode_loop_cpu", "kvnode_raft_members", _SYNCS, "process_")


@dataclass(frozen=True, slots=True)
class Scrape:
    """A node's metrics at one time."""

    at: float
    labels: dict[str, str]
    """The labels of ``kvnode_info``."""
    values: dict[str, float]
    syncs: dict[float, float]
    """The cumulative number of syncs, by the upper limit of their duration in seconds."""

    @classmethod
    def parse(cls, text: str, at: float) -> Scrape:
        """Parse Prometheus' text format.

        Raises:
            ValueError: The text has another format.
        """
        from prometheus_client.parser import text_string_to_metric_families

        scrape = cls(at, {}, {}, {})
        lines = [line for line in text.splitlines() if line.startswith(_FAMILIES)]
        for family in text_string_to_metric_families("\n".join(lines)):
            for sample in family.samples:
                if sample.name == "kvnode_info":
                    scrape.labels.update(sample.labels)
                elif sample.name == f"{_SYNCS}_bucket":
                    scrape.syncs[float(sample.labels["le"])] = sample.value
                else:
                    scrape.values[sample.name] = sample.value
        return scrape

    @property
    def process(self) -> tuple[str, float]:
        """The node and its start time. Counters of different processes cannot be subtracted."""
        return self.labels["node"], self.values.get("process_start_time_seconds", 0.0)

    def usage_since(self, before: Scrape) -> dict[str, Any]:
        """Return the node's usage as shares of the time. A figure that the node lacks is None."""

        def share(name: str) -> float | None:
            if name not in self.values:
                return None
            return round((self.values[name] - before.values[name]) / (self.at - before.at), 2)

        syncs = {limit: count - before.syncs[limit] for limit, count in self.syncs.items()}
        count = syncs.get(inf)
        total_s = self.values[f"{_SYNCS}_sum"] - before.values[f"{_SYNCS}_sum"] if count else 0.0
        exceeded = [limit for limit in syncs if syncs[limit] != count]
        return {
            "name": self.labels["node"],
            "leader": self.labels["role"] == "leader",
            "members": int(self.values["kvnode_raft_members"]),
            "cpu": share("kvnode_loop_cpu_seconds_total"),
            "cpu_wait": share("kvnode_loop_cpu_wait_seconds_total"),
            "process_cpu": share("process_cpu_seconds_total"),
            "disk_busy": share(f"{_SYNCS}_sum"),
            "sync_ms": round(1000 * total_s / count, 2) if count else None,
            "longest_sync_above_ms": 1000 * max(exceeded, default=0.0),
        }


class _Address:
    """One connection for all measurements, so that a load balancer does not switch to another node."""

    def __init__(self, plan: BenchPlan) -> None:
        self.connection = BenchConnection(plan, Results(plan, time.monotonic), 0)
        self.is_compiled: bool | None = None
        """None unless a kvnode server has just permitted reading its details."""
        self.is_local = False

    async def identify(self) -> None:
        self.is_compiled = None
        with suppress(ValueError, LookupError, TypeError):
            config = json.loads(await self._get("/v1/agent/self"))["DebugConfig"]
            self.is_compiled = config["KvnodeCompiled"]

    async def scrape(self) -> Scrape | None:
        if self.is_compiled is not None:
            with suppress(ValueError):
                text = await self._get("/v1/agent/metrics?format=prometheus")
                scrape = Scrape.parse(text.decode(), time.monotonic())
                return scrape if scrape.labels else None
        return None

    async def _get(self, path: str) -> bytes:
        if not await self.connection.is_open():
            return b""
        self.is_local = self.connection.is_local
        response = await self.connection.request("GET", path, whole_body=True)
        return response.body if response.status == 200 else b""


class ResourceMeter:
    """For each load, call ``prepare``, ``begin``, and afterwards ``machine`` and ``servers``."""

    def __init__(self, plan: BenchPlan) -> None:
        """Create the meter without connecting. Call ``close`` at the end."""
        self._plan = replace(plan, timeout_s=_TIMEOUT_S)
        self._addresses: list[_Address] = []
        self._before: dict[tuple[str, float], Scrape] = {}
        self._began = self._own_cpu_s = 0.0
        self._busy_s: float | None = None

    async def prepare(self) -> None:
        """Find the addresses that report their usage, so that a silent one does not delay ``begin``."""
        self._addresses = self._addresses or [
            _Address(replace(self._plan, addresses=[url])) for url in self._plan.addresses
        ]
        await asyncio.gather(*(address.identify() for address in self._addresses))

    async def begin(self) -> None:
        """Read the counters before the load."""
        self._before = {scrape.process: scrape for _, scrape in await self._scrape()}
        self._began, self._own_cpu_s = time.monotonic(), time.process_time()
        self._busy_s = _machine_busy_s()

    def machine(self, child_cores: float) -> dict[str, Any] | None:
        """Return the use of this machine in cores, or None if the system does not report it.

        ``child_cores`` is the usage of the generator's other processes.
        """
        busy_s, seconds = _machine_busy_s(), time.monotonic() - self._began
        if busy_s is None or self._busy_s is None:
            return None
        own_cores = (time.process_time() - self._own_cpu_s) / seconds
        return {
            "cores": os.cpu_count(),
            "busy_cores": round((busy_s - self._busy_s) / seconds, 2),
            "generator_cores": round(own_cores + child_cores, 2),
            "has_servers": any(address.is_local for address in self._addresses),
        }

    async def servers(self) -> list[dict[str, Any]]:
        """Return the usage of each node that responded before and after the load, and did not restart."""
        usage = {
            scrape.process: scrape.usage_since(self._before[scrape.process])
            | {"compiled": address.is_compiled, "local": address.is_local}
            for address, scrape in await self._scrape()
            if scrape.process in self._before
        }
        return [usage[process] for process in sorted(usage)]

    def close(self) -> None:
        """Close the connections."""
        for address in self._addresses:
            address.connection.close()

    async def _scrape(self) -> list[tuple[_Address, Scrape]]:
        scrapes = await asyncio.gather(*(address.scrape() for address in self._addresses))
        pairs = zip(self._addresses, scrapes, strict=True)
        return [(address, scrape) for address, scrape in pairs if scrape]


def _machine_busy_s() -> float | None:
    """Return the CPU time of all programs on this machine: the columns user, nice and system."""
    try:
        ticks = Path("/proc/stat").read_text().split(maxsplit=4)[1:4]
    except OSError:
        return None
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
