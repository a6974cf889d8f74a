"""Keeps a service instance registered and healthy for the duration of a block.

A registration belongs to the node that received it. After a failover, or behind a load balancer, a heartbeat
can reach a node that does not know the check. The instance is then registered on that node, and removed from
the previous one.
"""

from __future__ import annotations

import asyncio
import ipaddress
import json
import logging
import math
import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from yarl import URL

from kvnode.client.catalog_results import CheckStatus
from kvnode.client.holding import best_effort
from kvnode.client.requester import Requester
from kvnode.client.routes import milliseconds, path_segment, string_list
from kvnode.errors import BadRequest, KvnodeError
from kvnode.text.decoding import parse_duration_s

_LOG: Final = logging.getLogger("kvnode.client")
_RETRY_S: Final = 1.0


class Registration:
    """A service instance that this process keeps registered. Any thread can use its attributes."""

    def __init__(self, service_id: str) -> None:
        """Describe an instance that is passing."""
        self.service_id = service_id
        """The ID of the instance."""
        self.status: CheckStatus = "passing"
        """The status that the next heartbeat reports. Assign to it to leave or rejoin the rotation."""
        self.output = ""
        """The check output that the next heartbeat reports."""
        self.error: KvnodeError | None = None
        """The error of the last heartbeat, or None if it succeeded."""


def service_definition(
    name: str,
    service_id: str,
    address: str | None,
    port: int,
    tags: str | Sequence[str],
    meta: Mapping[str, str] | None,
) -> dict[str, Any]:
    """Return the body for ``/v1/agent/service/register``, without checks."""
    return {
        "Name": name,
        "ID": service_id,
        "Address": address,
        "Port": port,
        "Tags": string_list(tags),
        "Meta": dict(meta or {}),
    }


@asynccontextmanager
async def hold_registration(
    requester: Requester,
    definition: dict[str, Any],
    ttl: str | float,
    deregister_after: str | float,
) -> AsyncIterator[Registration]:
    """Register an instance, send its heartbeats, and deregister it. See ``KvnodeClient.service``."""
    ttl_s = _seconds("ttl", ttl)
    if not definition["ID"]:
        definition["ID"] = f"{definition['Name']}-{socket.gethostname()}-{definition['Port']}"
    definition["Check"] = {
        "TTL": milliseconds(ttl_s),
        "DeregisterCriticalServiceAfter": milliseconds(
            _seconds("deregister_after", deregister_after)
        ),
    }
    heartbeats = _Heartbeats(requester, definition, ttl_s)
    task = None
    try:
        await heartbeats.register()
        task = asyncio.create_task(heartbeats.run())
        yield heartbeats.registration
    finally:
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
        await best_effort(heartbeats.deregister())


class _Heartbeats:
    """The requests of one registration."""

    def __init__(self, requester: Requester, definition: dict[str, Any], ttl_s: float) -> None:
        self._requester = requester
        self._definition = definition
        self._ttl_s = ttl_s
        self._try_s = max(ttl_s / 4, _RETRY_S)
        self.registration = Registration(definition["ID"])
        self._id = path_segment(definition["ID"], "service ID")
        self._nodes: set[str] = set()
        """The names of the nodes that hold a registration. Consul's agents have an empty name here."""

    async def register(self) -> None:
        """Register the instance on the current node, and remove it from the previous ones."""
        definition = self._definition
        if definition["Address"] is None:
            # Wait for the cluster first, because its name may not resolve yet.
            await self._requester.request("GET", "/v1/status/leader", safe=True, try_s=self._try_s)
            address = await asyncio.to_thread(_local_address, self._requester.bases)
            definition = definition | {"Address": address}
        check = definition["Check"] | {"Status": self.registration.status}
        node = await self._put("/v1/agent/service/register", definition | {"Check": check})
        self._nodes.add(node)
        # An existing check keeps its status, which is critical after a crash of the application.
        with suppress(BadRequest):  # a load balancer chose another node
            await self._report()
        await self._remove_except(node)

    async def run(self) -> None:
        """Send three heartbeats per TTL, until the task is cancelled."""
        registration, interval_s = self.registration, self._ttl_s / 3
        while True:
            await asyncio.sleep(min(interval_s, _RETRY_S) if registration.error else interval_s)
            try:
                try:
                    await self._remove_except(await self._report())
                except BadRequest:  # this node does not have the check
                    await self.register()
            except KvnodeError as error:
                if registration.error is None:
                    _LOG.warning(
                        "heartbeat of the service %s failed: %s", registration.service_id, error
                    )
                registration.error = error
            else:
                registration.error = None

    async def deregister(self) -> None:
        """Remove the instance from every node that holds it."""
        if self._nodes:
            with suppress(BadRequest):  # Consul's response if this agent does not have the service
                self._nodes.discard(await self._put(f"/v1/agent/service/deregister/{self._id}"))
            await self._remove_except("")

    async def _report(self) -> str:
        update = {"Status": self.registration.status, "Output": self.registration.output}
        node = await self._put(f"/v1/agent/check/update/service:{self._id}", update)
        self._nodes.add(node)
        return node

    async def _remove_except(self, current: str) -> None:
        for node in self._nodes - {current, ""}:
            entry = {"Node": node, "ServiceID": self.registration.service_id}
            with suppress(BadRequest):  # the check expires instead
                await self._put("/v1/catalog/deregister", entry)
            self._nodes.discard(node)

    async def _put(self, path: str, document: object = None) -> str:
        """Send a write, and return the name of the node that served it."""
        body = None if document is None else json.dumps(document).encode()
        reply = await self._requester.request("PUT", path, body=body, safe=True, try_s=self._try_s)
        return reply.headers.get("X-Kvnode-Node", "")


def _seconds(name: str, duration: str | float) -> float:
    try:
        seconds = float(duration)
    except ValueError:
        try:
            seconds = parse_duration_s(str(duration))
        except ValueError:
            seconds = math.nan
    if not 0.001 <= seconds < math.inf:
        raise BadRequest(f"{name}: {duration!r} is not a positive duration, such as 10s")
    return seconds


def _local_address(bases: Sequence[URL]) -> str:
    """Return this host's address on the route to the cluster. No packet is sent.

    For a node on loopback the result is empty, which selects the address that the node advertises.

    Raises:
        BadRequest: There is no route to any node.
    """
    for base in bases:
        with suppress(OSError):
            for family, kind, _, _, target in socket.getaddrinfo(
                base.host, base.port, type=socket.SOCK_DGRAM
            ):
                with suppress(OSError), socket.socket(family, kind) as probe:
                    probe.connect(target)
                    address = ipaddress.ip_address(probe.getsockname()[0])
                    return "" if address.is_loopback else str(address)
    raise BadRequest("cannot determine this host's address: no route to the cluster; pass address=")
