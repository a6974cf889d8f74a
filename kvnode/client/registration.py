"""Keeps a service instance registered and healthy.

A registration belongs to the node that received it. After a failover, or behind a load balancer, a heartbeat
can reach a node that does not know the check. The instance is then registered on that node, and removed from
the previous one.
"""

from __future__ import annotations

import ipaddress
import json
import logging
import os
import socket
import time
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from yarl import URL

from kvnode.client import background, runtime
from kvnode.client.catalog_results import CheckStatus
from kvnode.client.durations import Duration, positive_seconds
from kvnode.client.holding import best_effort
from kvnode.client.requester import Requester
from kvnode.client.resolver import resolve
from kvnode.client.routes import milliseconds, path_segment, string_list
from kvnode.client.shared_instance import Heartbeat, SharedInstance
from kvnode.errors import BadRequest, KvnodeError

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


async def keep_registered(
    registration: Registration,
    requester: Requester,
    definition: dict[str, Any],
    ttl: Duration,
    deregister_after: Duration,
) -> background.Work:
    """Register an instance and start its heartbeats. Return the function that deregisters it."""
    ttl_s = positive_seconds("ttl", ttl)
    check = {
        "TTL": milliseconds(ttl_s),
        "DeregisterCriticalServiceAfter": milliseconds(
            positive_seconds("deregister_after", deregister_after)
        ),
    }
    heartbeats = _Heartbeats(registration, requester, definition | {"Check": check}, ttl_s)
    try:
        await heartbeats.begin()
    except BaseException:
        await heartbeats.end()
        raise
    return heartbeats.end


class _Heartbeats:
    """The requests of one registration."""

    def __init__(
        self,
        registration: Registration,
        requester: Requester,
        definition: dict[str, Any],
        ttl_s: float,
    ) -> None:
        self._requester = requester
        self._definition = definition
        self._ttl_s = ttl_s
        self._try_s = max(ttl_s / 4, _RETRY_S)
        self.registration = registration
        self._process, self._sender = os.getpid(), uuid.uuid4().hex
        self._shared = SharedInstance()
        self._job: background.Job | None = None
        self._id = path_segment(definition["ID"], "service ID")
        self._nodes: set[str] = set()
        """The names of the nodes that hold a registration. Consul's agents have an empty name here."""

    async def begin(self) -> None:
        """Register the instance, and start the heartbeats."""
        await self._shared.join([self._id, *sorted(map(str, self._requester.bases))])
        self._adopt(self._shared.latest())
        sent_at = time.monotonic()
        await self.register()
        self._publish(sent_at)
        self._job = background.start_isolated(self.run)

    async def end(self) -> None:
        """Stop the heartbeats, and deregister the instance unless another process still serves it."""
        if self._process != os.getpid():
            return
        is_last = False
        try:
            if self._job is not None:
                await self._job.stop()
            if is_last := self._shared.leave():
                self._adopt(self._shared.latest())
                await best_effort(self.deregister())
        finally:
            self._shared.close(remove=is_last)

    def _adopt(self, latest: Heartbeat | None) -> None:
        if latest is not None:
            self._nodes.update(latest.nodes)

    def _publish(self, sent_at: float) -> None:
        self._shared.record(
            Heartbeat(self._sender, sent_at, self.registration.status, list(self._nodes))
        )

    async def _stand_by(self) -> None:
        """Wait for as long as another process sends the same status on time."""
        while (
            (latest := self._shared.latest()) is not None
            and latest.sender != self._sender
            and latest.status == self.registration.status
            and 0 <= time.monotonic() - latest.sent_at < self._ttl_s * 0.45
        ):
            self.registration.error = None
            await runtime.sleep(self._ttl_s / 10)
        self._adopt(latest)

    async def register(self) -> None:
        """Register the instance on the current node, and remove it from the previous ones."""
        definition = self._definition
        if definition["Address"] is None:
            # Wait for the cluster first, because its name may not resolve yet.
            await self._requester.request("GET", "/v1/status/leader", safe=True, try_s=self._try_s)
            address = await _local_address(self._requester.bases)
            definition = definition | {"Address": address}
        check = definition["Check"] | {"Status": self.registration.status}
        node = await self._put("/v1/agent/service/register", definition | {"Check": check})
        self._nodes.add(node)
        # An existing check keeps its status, which is critical after a crash of the application.
        with suppress(BadRequest):  # a load balancer chose another node
            await self._report()
        await self._remove_except(node)

    async def run(self) -> None:
        """Send three heartbeats per TTL, until the job is cancelled."""
        registration, interval_s = self.registration, self._ttl_s / 3
        while True:
            await runtime.sleep(min(interval_s, _RETRY_S) if registration.error else interval_s)
            await self._stand_by()
            sent_at = time.monotonic()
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
                self._publish(sent_at)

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


async def _local_address(bases: Sequence[URL]) -> str:
    """Return this host's address on the route to the cluster. No packet is sent.

    For a node on loopback the result is empty, which selects the address that the node advertises.

    Raises:
        BadRequest: There is no route to any node.
    """
    for base in bases:
        with suppress(OSError):
            for family, kind, _, _, target in await resolve(base, socket.SOCK_DGRAM):
                with suppress(OSError), socket.socket(family, kind) as probe:
                    probe.connect(target)
                    address = ipaddress.ip_address(probe.getsockname()[0])
                    return "" if address.is_loopback else str(address)
    raise BadRequest("cannot determine this host's address: no route to the cluster; pass address=")
