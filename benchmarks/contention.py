"""Measures one contended lock: kvnode's Python client, and etcd's lock service through its JSON gateway."""

import asyncio
import time
from bisect import bisect_right, insort
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import aiohttp

from benchmarks.processes import HarnessError
from benchmarks.stats import Figures, percentile
from benchmarks.systems import Cluster
from benchmarks.tasks import run_tasks
from benchmarks.usage import UsageMeter
from kvnode.client import KvnodeClient
from kvnode.errors import KvnodeError

_HOLD_S = 0.002
_REST_MAX_S = 0.01
_Lock = Callable[[], AbstractAsyncContextManager[object]]


@asynccontextmanager
async def _kvnode_client(url: str) -> AsyncIterator[_Lock]:
    async with KvnodeClient([url]) as client:
        yield partial(client.lock, "bench")


@asynccontextmanager
async def _etcd_client(url: str) -> AsyncIterator[_Lock]:
    async def post(path: str, **document: object) -> Any:
        async with http.post(f"/v3/{path}", json=document) as response:
            return await response.json()

    @asynccontextmanager
    async def lock() -> AsyncIterator[None]:
        lease = (await post("lease/grant", TTL=60))["ID"]
        await post("lock/lock", name="YmVuY2g=", lease=lease)
        yield
        await post("lease/revoke", ID=lease)

    async with aiohttp.ClientSession(url, raise_for_status=True) as http:
        yield lock


CLIENTS = {"kvnode": _kvnode_client, "etcd": _etcd_client}


def most_overtakers(calls: Sequence[float]) -> int:
    """Return the most later callers that preceded any one, given the calls' times in order of service."""
    served: list[float] = []
    most = 0
    for called in calls:
        most = max(most, len(served) - bisect_right(served, called))
        insort(served, called)
    return most


def measure_contention(cluster: Cluster, clients: int, seconds: float) -> Figures:
    """Let clients request the lock for ``seconds``, and wait until all have had their last turn.

    Raises:
        HarnessError: A request failed, or the lock had two holders.
    """
    return run_tasks(_contend(cluster, clients, seconds))


async def _contend(cluster: Cluster, clients: int, seconds: float) -> Figures:
    calls: list[float] = []
    waits_s: list[float] = []
    holders: set[int] = set()

    async def take_turn(lock: _Lock, number: int) -> None:
        called = time.monotonic()
        async with lock():
            if holders:
                raise HarnessError("the lock has two holders")
            holders.add(number)
            calls.append(called)
            waits_s.append(time.monotonic() - called)
            await asyncio.sleep(_HOLD_S)
            holders.remove(number)

    async def take_turns(number: int) -> None:
        random = Random(number)
        try:
            async with CLIENTS[cluster.name](cluster.url(number % cluster.nodes)) as lock:
                while time.monotonic() < started + seconds:
                    await take_turn(lock, number)
                    await asyncio.sleep(random.uniform(0, _REST_MAX_S))
        except (KvnodeError, aiohttp.ClientError) as error:
            raise HarnessError(str(error)) from error

    meter, started = UsageMeter(cluster), time.monotonic()
    async with asyncio.TaskGroup() as group:
        for number in range(clients):
            group.create_task(take_turns(number))
    usage, turns_per_s = meter.read(), len(calls) / (time.monotonic() - started)
    return {
        "turns_per_s": turns_per_s,
        "wait_p50_ms": percentile(waits_s, 0.5) * 1e3,
        "wait_max_ms": max(waits_s) * 1e3,
        "overtakers": most_overtakers(calls),
        "cpu_ms_per_turn": usage.millicores / turns_per_s,
        "other_cores": usage.other_cores,
    }
