"""The cluster's one address. Like the chart's Service, it spreads connections over the ready servers."""

from __future__ import annotations

import asyncio
from contextlib import closing
from functools import partial
from random import Random

from tests.suites.lived_in.hosting import CLUSTER_HOST, SERVERS, Hosting
from tests.support.http.plain_http import NeverSent, NoResponse, StreamConnection

# The chart's readiness probe.
PERIOD_S = 5.0
TIMEOUT_S = 3.0
FAILURES = 2


class Balancer:
    """Probes the servers. Open connections stay with a server that is no longer ready."""

    def __init__(self, hosting: Hosting, rng: Random) -> None:
        self._hosting = hosting
        self._rng = rng
        self._failures = dict.fromkeys(SERVERS, FAILURES)

    @property
    def ready(self) -> list[int]:
        return [server for server in SERVERS if self._failures[server] < FAILURES]

    def choose(self, avoided: int | None = None) -> int:
        """Return a ready server, if possible another one than ``avoided``."""
        if not self.ready:
            raise ConnectionRefusedError("no server is ready")
        return self._rng.choice([each for each in self.ready if each != avoided] or self.ready)

    async def follow(self, server: int) -> None:
        """Probe one server until the task is cancelled."""
        while True:
            self._failures[server] = 0 if await self._probe(server) else self._failures[server] + 1
            await asyncio.sleep(PERIOD_S if server in self.ready else 0.5)

    async def _probe(self, server: int) -> bool:
        connection = StreamConnection(partial(self._hosting.connect, server), CLUSTER_HOST)
        with closing(connection):
            try:
                response = await connection.request(
                    "GET", "/health/ready?stale", timeout_s=TIMEOUT_S
                )
            except (NeverSent, NoResponse):
                return False
        return response.status == 200
