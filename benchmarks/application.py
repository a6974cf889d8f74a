"""Simulates one application of a fleet: it registers an instance, keeps it healthy, and watches."""

import asyncio
import json
import time
from collections.abc import Callable, Coroutine
from contextlib import closing
from functools import partial
from random import Random
from typing import Any, NamedTuple

from benchmarks import loads
from benchmarks.loader import verify_contains
from benchmarks.watchers import Client

ADDRESS = "127.0.0.2"
"""The address of all instances. A check of 127.0.0.1 would stay with the node that received it."""
_LIST_PAUSE_S = 1.0
"""Spring Cloud Consul pauses this long between its queries for the list of services."""


class Fleet(NamedTuple):
    """The size and the behavior of a fleet."""

    applications: int
    services: int
    replacements_per_s: float
    uses_cluster_address: bool = False
    interval_s: float = 10.0
    """The interval of heartbeats and of HTTP checks."""


class Application:
    """One application. Those with odd numbers send heartbeats, and the others have an HTTP check.

    Attributes:
        instance: The ID of the current instance.
        is_checked: Whether a heartbeat was acknowledged or a probe arrived.
        awaited: The new instances that the health watch has yet to report, each with the
            `time.perf_counter` at which its registration began.
        delays_s: The time that each new instance took to reach the health watch.
    """

    def __init__(self, number: int, fleet: Fleet, ports: list[int], health_port: int) -> None:
        """``ports`` are the nodes' HTTP ports, and ``health_port`` is the target of HTTP checks."""
        self.number = number
        self.service = f"app{number % fleet.services}"
        self.watched_service = f"app{(number + 1) % fleet.services}"
        self.instance = f"old-{number}"
        self.next_instance = f"new-{number}"
        self.is_checked = False
        self.awaited: dict[str, float] = {}
        self.delays_s: list[float] = []
        self._fleet = fleet
        self._ports = ports
        self._health_port = health_port
        self._sends_heartbeats = number % 2 == 1
        self._heartbeat_lock = asyncio.Lock()
        self._random = Random(number)

    async def _connect(self) -> Client:
        if self._fleet.uses_cluster_address:
            port = self._random.choice(self._ports)
        else:
            port = self._ports[self.number // self._fleet.services % len(self._ports)]
        return await Client(port).open()

    async def _register(self, client: Client, instance: str) -> None:
        check = {"Status": "passing"}
        if self._sends_heartbeats:
            check["TTL"] = "10m"
        else:
            check["HTTP"] = f"http://{ADDRESS}:{self._health_port}/{self.number}"
            check["Interval"] = f"{self._fleet.interval_s:g}s"
        service = {
            "ID": instance,
            "Name": self.service,
            "Address": ADDRESS,
            "Port": 1000 + self.number,
            "Tags": ["v1"],
            "Check": check,
        }
        await client.request("PUT", "/v1/agent/service/register", json.dumps(service).encode())

    async def install(self) -> None:
        """Register the first instance, and store one key under the service's configuration prefix."""
        with closing(await self._connect()) as client:
            await self._register(client, self.instance)
            path = f"/v1/kv/config/{self.service}/{self.number}"
            await client.request("PUT", path, loads.value(self.number, 0))

    async def replace(self) -> None:
        """Register the next instance, and then deregister the current one."""
        previous = self.instance
        with closing(await self._connect()) as client:
            await self._register(client, self.next_instance)
            async with self._heartbeat_lock:  # a heartbeat of a deregistered instance would fail
                self.instance = self.next_instance
            await client.request("PUT", f"/v1/agent/service/deregister/{previous}")

    def jobs(self) -> list[Callable[[], Coroutine[Any, Any, None]]]:
        """Return the activities that run until they are cancelled, each on its own connection."""
        watches = [self._watch_configuration, self._watch_services, self._watch_health]
        return [*watches, self._send_heartbeats] if self._sends_heartbeats else [*watches]

    async def _send_heartbeats(self) -> None:
        await asyncio.sleep(self._random.random() * self._fleet.interval_s)
        with closing(await self._connect()) as client:
            while True:
                async with self._heartbeat_lock:
                    await client.request("PUT", f"/v1/agent/check/pass/service:{self.instance}")
                self.is_checked = True
                await asyncio.sleep(self._fleet.interval_s)

    async def _watch(
        self, target: str, on_body: Callable[[bytes], None], pause_s: float = 0
    ) -> None:
        """Repeat a blocking query. The watches of a fleet start at different times."""
        await asyncio.sleep(self._random.random() * 0.3 * self._fleet.interval_s)
        index = "0"
        with closing(await self._connect()) as client:
            while True:
                headers, body = await client.request("GET", f"{target}&index={index}")
                index = headers["x-consul-index"]
                on_body(body)
                await asyncio.sleep(pause_s)

    async def _watch_configuration(self) -> None:
        prefix = f"config/{self.service}/"
        verify = partial(verify_contains, f'"{prefix}{self.number}"')
        await self._watch(f"/v1/kv/{prefix}?recurse&wait=55s", verify)

    async def _watch_services(self) -> None:
        verify = partial(verify_contains, f'"{self.service}"')
        await self._watch("/v1/catalog/services?wait=2s", verify, _LIST_PAUSE_S)

    async def _watch_health(self) -> None:
        target = f"/v1/health/service/{self.watched_service}?passing&wait=55s"
        await self._watch(target, self.record_arrivals)

    def record_arrivals(self, body: bytes) -> None:
        """Record the delay of each awaited instance that a response of the health watch lists."""
        now = time.perf_counter()
        for instance in list(self.awaited):
            if f'"{instance}"'.encode() in body:
                self.delays_s.append(now - self.awaited.pop(instance))
