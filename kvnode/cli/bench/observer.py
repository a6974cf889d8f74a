"""Records the server's version, each change of the leader, and other runs' writes during a benchmark."""

import asyncio
import re
from contextlib import closing
from dataclasses import replace
from itertools import cycle
from time import monotonic
from typing import Final
from urllib.parse import quote

from kvnode.cli.bench.connection import BenchConnection
from kvnode.cli.bench.keys import KeyTracker
from kvnode.cli.bench.plan import BenchPlan
from kvnode.cli.bench.results import Results

_POLL_S: Final = 0.25
_VERSION_PATHS: Final = ("/v1/agent/version", "/v1/agent/self")
"""The first needs no permission, but older versions of Consul lack it."""
_KVNODE_VERSION: Final = re.compile(rb'"(?:SHA|Revision)":\s*"([^"]+)"')
_CONSUL_VERSION: Final = re.compile(rb'"(?:Human)?Version":\s*"([^"]+)"')


class _Observer:
    """Combines the leaders and the versions that the addresses report."""

    def __init__(self, plan: BenchPlan, results: Results) -> None:
        self._plan = plan
        self._results = results
        self._leader = b""
        self._known_leaders: set[bytes] = set()
        self._servers: dict[int, str] = {}

    async def poll(self, number: int) -> None:
        """Poll the address with that number until cancelled."""
        plan = replace(self._plan, addresses=[self._plan.addresses[number]])
        unmeasured = Results(plan, monotonic)
        with closing(BenchConnection(plan, unmeasured, 0)) as connection:
            paths, previous = list(_VERSION_PATHS), b""
            while True:
                if not await connection.is_open():
                    continue
                response = await connection.request("GET", "/v1/status/leader")
                if response.status == 200 and (current := response.body.strip(b'"\r\n')):
                    self._note_leader(previous, current)
                    previous = current
                while response.status and paths and number not in self._servers:
                    response = await connection.request("GET", paths.pop(0))
                    if server := _server(response.body, is_kvnode=bool(unmeasured.nodes)):
                        self._servers[number] = server
                        self._results.server = self._servers[min(self._servers)]
                await asyncio.sleep(_POLL_S)

    def _note_leader(self, previous: bytes, current: bytes) -> None:
        """Record a change, unless it is an address's first response or a lagging node that catches up."""
        self._leader = self._leader or current
        is_news = previous == self._leader or current not in self._known_leaders
        if previous and is_news and current != self._leader:
            self._leader = current
            self._results.leader_changes.append(round(self._results.seconds, 1))
        self._known_leaders.add(current)


async def observe(plan: BenchPlan, results: Results) -> None:
    """Poll the leader until cancelled. These requests and their failures are not measured.

    Each address is polled separately, because a partitioned node is silent or knows no new leader.
    """
    observer = _Observer(plan, results)
    async with asyncio.TaskGroup() as group:
        for number in range(len(plan.addresses)):
            group.create_task(observer.poll(number))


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
