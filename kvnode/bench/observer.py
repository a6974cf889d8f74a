"""Records the server's version, each change of the leader, and other runs' writes during a benchmark."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from itertools import cycle
from time import monotonic
from typing import Final
from urllib.parse import quote

from kvnode.bench.connection import BenchConnection
from kvnode.bench.keys import KeyTracker
from kvnode.bench.plan import BenchPlan
from kvnode.bench.results import Results

_POLL_S: Final = 0.25
_VERSION_PATHS: Final = ("/v1/agent/version", "/v1/agent/self")
"""The first needs no permission, but older versions of Consul lack it."""
_KVNODE_VERSION: Final = re.compile(rb'"(?:SHA|Revision)":\s*"([^"]+)"')
_CONSUL_VERSION: Final = re.compile(rb'"(?:Human)?Version":\s*"([^"]+)"')


async def observe(plan: BenchPlan, results: Results) -> None:
    """Poll the leader until cancelled. These requests and their failures are not measured.

    Each address is polled separately, because a partitioned node is silent or knows no new leader.
    """
    latest = b""

    def note_leader(leader: bytes) -> None:
        nonlocal latest
        if latest and leader != latest:
            results.leader_changes.append(round(results.seconds, 1))
        latest = leader

    async with asyncio.TaskGroup() as group:
        for address in plan.addresses:
            group.create_task(_poll(replace(plan, addresses=[address]), results, note_leader))


async def _poll(plan: BenchPlan, results: Results, note_leader: Callable[[bytes], None]) -> None:
    """Report each leader that an address newly names, and record its version if none is known."""
    unmeasured = Results(plan, monotonic)
    with closing(BenchConnection(plan, unmeasured, 0)) as connection:
        paths, leader = list(_VERSION_PATHS), b""
        while True:
            if not await connection.is_open():
                continue
            response = await connection.request("GET", "/v1/status/leader")
            current = response.body.strip(b'"\r\n')
            if response.status == 200 and current not in (b"", leader):
                leader = current
                note_leader(leader)
            while response.status and paths and not results.server:
                response = await connection.request("GET", paths.pop(0))
                server = _server(response.body, is_kvnode=bool(unmeasured.nodes))
                results.server = results.server or server
            await asyncio.sleep(_POLL_S)


async def detect_other_runs(plan: BenchPlan, keys: KeyTracker) -> None:
    """Sample the keys until cancelled. A mix without gets would see only another run's cleanup, as a loss."""
    with closing(BenchConnection(plan, Results(plan, monotonic), 0)) as connection:
        for name in cycle(keys.names):
            if await connection.is_open():
                path = f"/v1/kv/{quote(name)}?raw"
                keys.note_writer((await connection.request("GET", path)).body)
                await asyncio.sleep(_POLL_S)


def _server(body: bytes, *, is_kvnode: bool) -> str:
    """Return the product and its version from the beginning of a response, or an empty string."""
    name, pattern = ("kvnode", _KVNODE_VERSION) if is_kvnode else ("Consul", _CONSUL_VERSION)
    found = pattern.search(body)
    return f"{name} {found[1].decode(errors='replace')}" if found else ""
