"""Measures the latency and the CPU time of the mix at a fixed rate, far below saturation."""

import asyncio
import selectors
import time
from collections.abc import Sequence
from concurrent.futures import Executor
from contextlib import ExitStack, closing
from random import Random
from typing import NamedTuple

from benchmarks.background import BACKGROUNDS, Background
from benchmarks.loader import verify_contains
from benchmarks.loads import LOADS, Request
from benchmarks.stats import Figures, percentile
from benchmarks.systems import Cluster
from benchmarks.tasks import run_tasks, sleep_until
from benchmarks.usage import UsageMeter
from benchmarks.watchers import Client

_MIX = LOADS["mix"]
_CONNECTIONS_PER_NODE = 32
"""A request that finds them all busy waits for one, and the wait is part of its latency."""


class Pace(NamedTuple):
    """The rate of the mix, and the operation that runs alongside it."""

    per_s: int
    background: Background | None = None

    @property
    def title(self) -> str:
        if self.background is None:
            return f"{self.per_s:,} requests/s"
        return f"{self.per_s:,}/s with {self.background.title}"


class Arrival(NamedTuple):
    """A request, the node that gets it, and its time since the start of the load."""

    due_s: float
    node: int
    request: Request


def paces(rates: Sequence[int]) -> list[Pace]:
    """Return each rate alone, and then the highest one with each background operation."""
    return [*map(Pace, rates), *(Pace(max(rates), background) for background in BACKGROUNDS)]


def schedule(per_s: float, seconds: float, nodes: int, serial: int) -> list[Arrival]:
    """Return Poisson arrivals of the mix. All systems get the same ones in round ``serial``."""
    random = Random(serial)
    arrivals = []
    due_s = random.expovariate(per_s)
    while due_s < seconds:
        request = _MIX.request(random.randrange(10**7), serial)
        arrivals.append(Arrival(due_s, random.randrange(nodes), request))
        due_s += random.expovariate(per_s)
    return arrivals


def measure_latency(
    cluster: Cluster, pace: Pace, seconds: float, serial: int, executor: Executor
) -> Figures:
    """Load a seeded cluster for ``seconds``. ``executor`` runs the background operation.

    Raises:
        HarnessError: A response was wrong, or the load was too short to contain a read and a write.
        OSError: A connection failed.
    """
    arrivals = schedule(pace.per_s, seconds, cluster.nodes, serial)
    if pace.background is None:
        return run_tasks(_send_all(cluster, arrivals), _precise_loop)
    url = cluster.url((cluster.leader() + pace.background.to_follower) % cluster.nodes)
    executor.submit(pace.background.repeat, url, 0).result()  # starts the worker process
    background = executor.submit(pace.background.repeat, url, seconds)
    try:
        return run_tasks(_send_all(cluster, arrivals), _precise_loop)
    finally:
        background.result()


def _precise_loop() -> asyncio.AbstractEventLoop:
    """Return a loop with precise timers. epoll would send each request up to a millisecond late."""
    return asyncio.SelectorEventLoop(selectors.SelectSelector())


async def _send_all(cluster: Cluster, arrivals: Sequence[Arrival]) -> Figures:
    pools: list[asyncio.Queue[Client]] = [asyncio.Queue() for _ in cluster.http_ports]
    reads_s: list[float] = []
    writes_s: list[float] = []

    async def send(arrival: Arrival, due: float) -> None:
        request = arrival.request
        path = request.path.replace("{session}", cluster.session)
        client = await pools[arrival.node].get()
        _, body = await client.request(request.method, path, request.body)
        latencies_s = writes_s if request.body else reads_s
        latencies_s.append(time.perf_counter() - due)
        pools[arrival.node].put_nowait(client)
        verify_contains(_MIX.proof, body)

    with ExitStack() as stack:
        for port, pool in zip(cluster.http_ports, pools, strict=True):
            for _ in range(_CONNECTIONS_PER_NODE):
                client = stack.enter_context(closing(await Client(port).open()))
                await client.request("GET", "/v1/status/leader")  # the node has accepted it
                pool.put_nowait(client)
        meter = UsageMeter(cluster)
        started = time.perf_counter()
        async with asyncio.TaskGroup() as group:
            for arrival in arrivals:
                due = started + arrival.due_s
                await sleep_until(due)
                group.create_task(send(arrival, due))
        usage = meter.read()
    return {
        "read_p50_ms": percentile(reads_s, 0.5) * 1e3,
        "read_p99_ms": percentile(reads_s, 0.99) * 1e3,
        "write_p50_ms": percentile(writes_s, 0.5) * 1e3,
        "write_p99_ms": percentile(writes_s, 0.99) * 1e3,
        "millicores": usage.millicores,
        "other_cores": usage.other_cores,
    }
