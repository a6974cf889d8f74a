"""The cluster's one address. Like the chart's Service, it spreads connections over the ready servers."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random

import yaml

from tests.suites.lived_in.hosting import CLUSTER_HOST, SERVERS, Hosting, Streams
from tests.support.http.plain_http import NeverSent, NoResponse, StreamConnection

_CHART_VALUES = Path(__file__).parents[3] / "helm/kvnode/values.yaml"
_PROBE = yaml.safe_load(_CHART_VALUES.read_text())["probes"]["readiness"]
PERIOD_S = _PROBE["periodSeconds"]
TIMEOUT_S = _PROBE["timeoutSeconds"]
FAILURES = _PROBE["failureThreshold"]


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
            except NeverSent, NoResponse:
                return False
        return response.status == 200


async def relay(
    connect: Callable[[], Awaitable[Streams]],
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    """Pass a client's connection to a server, until either of them closes it."""

    async def copy(
        source: asyncio.StreamReader, target: asyncio.StreamWriter, close: Callable[[], None]
    ) -> None:
        try:
            while data := await source.read(1 << 16):
                target.write(data)
                await target.drain()
        finally:
            close()

    with closing(writer), suppress(OSError, asyncio.CancelledError):
        responses, requests = await connect()
        # The server's side is aborted, because a TLS shutdown could outlast the event loop.
        await asyncio.gather(
            copy(reader, requests, requests.transport.abort),
            copy(responses, writer, writer.close),
            return_exceptions=True,
        )
