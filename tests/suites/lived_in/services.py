"""Replicated services. Healthy instances must stay listed and keep their locks, and dead ones must leave."""

import asyncio
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar

from tests.suites.lived_in.application import Application, Environment, now

PORTS = range(2000, 30_000)


@dataclass
class Instance:
    """One process of a service."""

    service_id: str
    port: int
    due_at: float
    """The time from which the cluster could know the instance's current health."""
    is_alive: bool = True
    session: str = ""
    """Holds the instance's lock, and depends on its check. Empty until the instance is listed."""
    status: int | None = 200
    """The response to a probe. None makes the probe time out."""
    listener: Any = None


class _Service(Application):
    """Keeps ``REPLICAS`` instances running. They crash without deregistering, and are replaced."""

    pause_s = 1.0
    REPLICAS: ClassVar[int]
    SUFFIX: ClassVar[str]
    STEPS_PER_CRASH: ClassVar[int]

    def __init__(self, environment: Environment, team: str) -> None:
        super().__init__(environment, team)
        self.name = f"{team}-{self.SUFFIX}"
        self.instances: dict[str, Instance] = {}
        """The living instances, and the dead ones that are still listed."""
        self._locks = f"/v1/kv/{team}/instances/{self.SUFFIX}/"

    async def launch(self, instance: Instance) -> dict[str, str]:
        """Start an instance, and return the definition of its check."""
        raise NotImplementedError

    def crash(self, instance: Instance) -> None:
        """Make an instance fail its check, and set its ``due_at``."""
        raise NotImplementedError

    def living(self) -> list[Instance]:
        return [instance for instance in self.instances.values() if instance.is_alive]

    async def step(self) -> None:
        await self._compare_listing()
        established = [instance for instance in self.living() if instance.session]
        holders = {each.get("Session") for each in await self.client.get(f"{self._locks}?recurse")}
        for instance in established:
            assert instance.session in holders, f"healthy {instance.service_id} lost its lock"
        if len(established) > 1 and self.steps % self.STEPS_PER_CRASH == 0:
            victim = self.rng.choice(established)
            victim.is_alive = False
            self.crash(victim)
        while len(self.living()) < self.REPLICAS:
            await self._register()

    async def _register(self) -> None:
        number = next(self.environment.numbers)
        instance = Instance(f"{self.name}-{number}", PORTS[number % len(PORTS)], now())
        self.instances[instance.service_id] = instance
        service = {
            "ID": instance.service_id,
            "Name": self.name,
            "Address": self.environment.hosting.instance_ip,
            "Port": instance.port,
            "Check": {**await self.launch(instance), "DeregisterCriticalServiceAfter": "1m"},
        }
        await self.client.put("/v1/agent/service/register", service)

    async def _compare_listing(self) -> None:
        check_delay = self.environment.check_delay
        listing = await self.client.get(f"/v1/health/service/{self.name}")
        entries = {entry["Service"]["ID"]: entry["Checks"] for entry in listing}
        passing = [name for name in entries if all(c["Status"] == "passing" for c in entries[name])]
        for name in passing:
            assert name in self.instances, f"dead {name} is listed again"
        for name, instance in list(self.instances.items()):
            if not instance.is_alive:
                check_delay("dead instance", instance.due_at, f"dead {name} is still listed")
                if name not in passing:
                    _stop_listening(self.instances.pop(name))
            elif instance.session:
                assert name in passing, f"healthy {name} is not listed: {entries.get(name)}"
            else:
                assert name in entries, f"new {name} was deregistered"
                check_delay("new instance", instance.due_at, f"new {name} is not listed")
                if name in passing:
                    await self._take_lock(instance)

    async def _take_lock(self, instance: Instance) -> None:
        body = {"ServiceChecks": [{"ID": f"service:{instance.service_id}"}], "Behavior": "delete"}
        session = (await self.client.put("/v1/session/create", body))["ID"]
        assert await self.client.put(f"{self._locks}{instance.service_id}?acquire={session}")
        instance.session = session

    def is_settled(self, moment: float) -> bool:
        return all(
            (instance.is_alive and instance.session) or instance.due_at > moment
            for instance in self.instances.values()
        )

    def close(self) -> None:
        super().close()
        for instance in self.instances.values():
            _stop_listening(instance)


class WebService(_Service):
    """Instances with HTTP checks. A dead one refuses connections, hangs or responds with an error."""

    REPLICAS = 10
    SUFFIX = "web"
    STEPS_PER_CRASH = 4

    def __init__(self, environment: Environment, team: str) -> None:
        super().__init__(environment, team)
        self._probes: set[asyncio.Transport] = set()

    async def launch(self, instance: Instance) -> dict[str, str]:
        hosting = self.environment.hosting
        endpoint = partial(_HealthEndpoint, instance, self._probes)
        instance.listener = await hosting.listen(instance.port, endpoint)
        return {
            "HTTP": f"http://{hosting.instance_ip}:{instance.port}/health",
            "Interval": f"{self.timing.probe_interval_s}s",
            "Timeout": f"{self.timing.probe_timeout_s}s",
        }

    def crash(self, instance: Instance) -> None:
        instance.due_at = now()
        instance.status = self.rng.choice((None, 500))
        if self.rng.random() < 1 / 3:
            _stop_listening(instance)

    def close(self) -> None:
        super().close()
        for transport in list(self._probes):
            transport.abort()


class WorkerService(_Service):
    """Instances with TTL checks."""

    pause_s = 2.0
    REPLICAS = 3
    SUFFIX = "worker"
    STEPS_PER_CRASH = 6

    async def launch(self, instance: Instance) -> dict[str, str]:
        return {"TTL": f"{self.timing.ttl_s}s"}

    def crash(self, instance: Instance) -> None:
        instance.due_at = now() + self.timing.ttl_s

    async def step(self) -> None:
        for instance in self.living():
            await self.client.put(f"/v1/agent/check/pass/service:{instance.service_id}")
        await super().step()


class _HealthEndpoint(asyncio.Protocol):
    def __init__(self, instance: Instance, connections: set[asyncio.Transport]) -> None:
        self._instance = instance
        self._connections = connections

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._connections.add(transport)
        if self._instance.listener is None:
            transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.remove(self._transport)

    def data_received(self, data: bytes) -> None:
        if status := self._instance.status:
            head = b"HTTP/1.1 %d \r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
            self._transport.write(head % status)
            self._transport.close()


def _stop_listening(instance: Instance) -> None:
    if instance.listener is not None:
        instance.listener.close()
        instance.listener = None
