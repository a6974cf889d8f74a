"""Keeps a service instance registered and healthy.

A registration belongs to the node that received it. After a failover, or behind a load balancer, a heartbeat
can reach a node that does not know the check. The instance is then registered on that node, and removed from
the previous one.

The client cannot know every node that holds the instance: a node may apply a registration after its timeout,
and an earlier process may have failed to deregister. The notes of the check therefore name the owner, and the
client finds its copies in the catalog. The ID would not suffice, because it is unique only within a node.
"""

import hashlib
import ipaddress
import json
import math
import os
import socket
import time
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from yarl import URL

from kvnode.client.catalog_results import CheckStatus, parse_instances
from kvnode.client.concurrency import background, runtime
from kvnode.client.concurrency.runtime import LOG
from kvnode.client.concurrency.scope import Expired
from kvnode.client.durations import Duration, positive_seconds
from kvnode.client.failures import ignoring_rejection
from kvnode.client.network.requester import Requester
from kvnode.client.network.resolver import resolve
from kvnode.client.releasing import CLEAN_UP_S, best_effort
from kvnode.client.routes import Query, Reply, milliseconds, path_segment, string_list
from kvnode.client.upkeep.loop_monitor import LoopProbe
from kvnode.client.upkeep.shared_instance import AcknowledgedHeartbeat, SharedInstance
from kvnode.client.upkeep.watching import ATTEMPT_S, RETRY_S
from kvnode.common.net.error_texts import is_record_missing
from kvnode.errors import (
    BadRequest,
    ForeignResponse,
    KvnodeError,
    NotNow,
    Timeout,
    TransactionFailed,
)

_CLUSTER_NODE: Final = "_cluster"
"""The catalog node of the instances that were registered through the cluster's address."""
_SEARCH_S: Final = CLEAN_UP_S / 2
"""The time limit of a search for copies, so that it leaves time for the deregistration."""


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


class RegistrationRequests:
    """The requests of one registration. The arguments are those of ``KvnodeClient.service``."""

    def __init__(
        self,
        registration: Registration,
        requester: Requester,
        definition: dict[str, Any],
        ttl: Duration,
        deregister_after: Duration,
        start_disconnected: bool,
        frozen_after_s: float | None,
    ) -> None:
        self.registration, self._requester = registration, requester
        self._ttl_s = positive_seconds("ttl", ttl)
        self._interval_s = self._ttl_s / 3
        self._due_at = 0.0
        """The monotonic time of the next heartbeat."""
        check = {
            "TTL": milliseconds(self._ttl_s),
            "DeregisterCriticalServiceAfter": milliseconds(
                positive_seconds("deregister_after", deregister_after)
            ),
        }
        self._definition: dict[str, Any] = definition | {"Check": check}
        self._start_disconnected = start_disconnected
        self._monitor = LoopProbe(f"the service {registration.service_id}", frozen_after_s)
        self._process, self._sender = os.getpid(), uuid.uuid4().hex
        self._shared = SharedInstance()
        self._job: background.Job | None = None
        self._is_registered = self._is_ended = False
        self._id = path_segment(definition["ID"], "service ID")
        self._nodes: set[str] = set()
        """The names of the nodes that hold a registration. Consul's agents have an empty name here."""
        self._copies: set[str] = set()
        """The nodes on which the latest successful search saw this owner's instance."""
        self._beats = 0
        """The number of successful heartbeats since the latest registration."""

    async def begin(self) -> background.Work:
        """Register the instance and start its heartbeats. Return the function that deregisters it."""
        try:
            await self._shared.join([self._id, *sorted(map(str, self._requester.bases))])
            self._adopt(self._shared.latest())
            try:
                async with runtime.timeout(ATTEMPT_S if self._start_disconnected else math.inf):
                    await self._beat()
            except (NotNow, Expired) as error:
                if not self._start_disconnected:
                    raise
                self._fail(error if isinstance(error, NotNow) else Timeout("no response in time"))
            self._job = background.start_isolated(self.run)
        except BaseException:
            await self.end()
            raise
        return self.end

    async def end(self) -> None:
        """Stop the heartbeats, and deregister the instance unless another process still serves it."""
        if self._process != os.getpid() or self._is_ended:
            return
        self._is_ended, is_deregistered = True, False

        async def deregister() -> None:
            nonlocal is_deregistered
            await self.deregister()
            is_deregistered = True

        try:
            if self._job is not None:
                self._job.cancel()
                await self._job.wait()
            if self._shared.leave():
                self._adopt(self._shared.latest())
                await best_effort(deregister())
        finally:
            self._shared.close(remove=is_deregistered)

    def _adopt(self, latest: AcknowledgedHeartbeat | None) -> None:
        if latest is not None:
            self._nodes.update(latest.nodes)

    def _fail(self, error: KvnodeError) -> None:
        if self.registration.error is None:
            LOG.warning(
                "heartbeat of the service %s failed: %s", self.registration.service_id, error
            )
        self.registration.error = error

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

    async def register(self) -> str:
        """Register the instance on the current node, and return the name of that node."""
        definition = self._definition
        if definition["Address"] is None:
            # Wait for the cluster first, because its name may not resolve yet.
            await self._request("GET", "/v1/status/leader")
            address = await _local_address(self._requester.bases)
            definition = definition | {"Address": address}
        self._shared.create_token()
        check = definition["Check"] | {"Status": self.registration.status, "Notes": self._owner()}
        node = await self._put("/v1/agent/service/register", definition | {"Check": check})
        self._nodes.add(node)
        self._is_registered, self._beats = True, 0
        # An existing check keeps its status, which is critical after a crash of the application.
        with ignoring_rejection(BadRequest):  # a load balancer chose another node
            await self._report()
        return node

    async def run(self) -> None:
        """Send three heartbeats per TTL, until the job is cancelled or the instance is abandoned."""
        while True:
            if self.registration.error:
                self._due_at = time.monotonic() + min(self._interval_s, RETRY_S)
            await runtime.sleep(max(0.0, self._due_at - time.monotonic()))
            self._due_at = time.monotonic() + self._interval_s
            await self._stand_by()
            if self._monitor.may_renew():
                try:
                    await self._beat()
                except KvnodeError as error:
                    self._fail(error)
            elif self._monitor.is_abandoned:
                self._job = None
                return await self.end()

    async def _beat(self) -> None:
        """Send a heartbeat, and use the time until the next one to remove copies."""
        registration, sent_at = self.registration, time.monotonic()
        node = None
        try:
            if self._is_registered:
                node = await self._report()
        except ForeignResponse:
            raise
        except BadRequest:  # this node does not have the check
            self._is_registered = False
        if node is None:
            node = await self.register()
        self._due_at = time.monotonic() + self._interval_s
        if registration.error is not None:
            LOG.warning("heartbeats of the service %s succeed again", registration.service_id)
        registration.error = None
        beat = AcknowledgedHeartbeat(self._sender, sent_at, registration.status, list(self._nodes))
        self._shared.record(beat)
        await best_effort(self._remove_copies(node), self._interval_s)
        if self._nodes != set(beat.nodes):
            self._shared.record(beat._replace(nodes=list(self._nodes)))

    async def deregister(self) -> None:
        """Remove the instance from every node that holds it."""
        if not self._nodes and not self._shared.token():
            return  # no registration was ever sent
        is_replaced = await self._find_copies()
        if self._nodes and not is_replaced:
            with ignoring_rejection(BadRequest):  # Consul's agent does not have the service
                self._nodes.discard(await self._put(f"/v1/agent/service/deregister/{self._id}"))
        await self._remove_except("")

    async def _report(self) -> str:
        update = {"Status": self.registration.status, "Output": self.registration.output}
        node = await self._put(f"/v1/agent/check/update/service:{self._id}", update)
        self._nodes.add(node)
        return node

    def _owner(self) -> str:
        """Return the check's notes. They depend on the host name, because an image can contain the token."""
        digest = hashlib.sha256(self._shared.token() + os.fsencode(socket.gethostname()))
        return f"kvnode client {digest.hexdigest()[:32]}"

    async def _remove_copies(self, current: str) -> None:
        """Remove the instance from all nodes but the one that has accepted a heartbeat.

        Late registrations become less likely with time, so the interval between searches doubles.
        """
        if (self._beats + 1).bit_count() == 1 or self._nodes - {current, ""}:
            await self._find_copies(current)
        await self._remove_except(current)
        self._beats += 1

    async def _find_copies(self, current: str | None = None) -> bool:
        """Update ``_nodes``, the nodes that hold this registration, as far as the ACLs show the catalog.

        A *copy* is an instance with this ID whose check has this client's ``_owner`` in its notes.
        The caller deregisters the ID on every node of that set except ``current``. Invariant: the search
        must not lead to the removal of another owner's instance, or of the copy that gets the heartbeats.

        1. A node on which the ID has another owner leaves the set. ``current`` stays, but is never removed.
        2. Once the heartbeats have ended, no copy is live, so all of this owner's copies join the set.
        3. While they run, copies join only if the live one is visible: on ``current``, or on ``_cluster``,
           for which any server accepts heartbeats. The search therefore does not add ``_cluster``.

        For example, a registration times out on n1 and succeeds on n2, and n1 applies it later. The search
        finds copies on both nodes, so the one on n1 is removed. If ACLs hid n2, nothing would be removed.

        Args:
            current: The node that receives the heartbeats, or None if they have ended.

        Returns:
            Whether another owner has this ID on the responding node or on ``_cluster``. False if the search
            was skipped or has failed.
        """
        if "" in self._nodes:  # Consul's agents would restore their entries in the catalog
            return False
        service_id, owner = self.registration.service_id, self._owner()
        path = f"/v1/health/service/{path_segment(self._definition['Name'], 'service name')}"
        query = [("filter", f"Service.ID == {json.dumps(service_id, ensure_ascii=False)}")]
        limit_s = _SEARCH_S if current is None else min(_SEARCH_S, self._interval_s / 2)
        try:
            async with runtime.timeout(limit_s):
                reply = await self._request("GET", path, query=query, is_urgent=current is None)
            instances = parse_instances(reply.body)
        except KvnodeError, Expired:  # the search is best effort, and leaves the set unchanged
            return False
        own, foreign = set[str](), set[str]()
        for instance in instances:
            if instance.service_id == service_id:
                is_own = any(check.notes == owner for check in instance.checks)
                (own if is_own else foreign).add(instance.node)
        self._copies = own
        self._nodes -= foreign - {current}
        if current is None:
            self._nodes |= own
        elif own & {current, _CLUSTER_NODE}:  # otherwise any copy might be the live one
            self._nodes |= own - {_CLUSTER_NODE}
        return bool(foreign & {reply.headers.get("X-Kvnode-Node"), _CLUSTER_NODE})

    async def _remove_except(self, current: str) -> None:
        for node in self._nodes - {current, ""}:
            with suppress(BadRequest):  # the check expires instead
                await self._remove(node, current)
            self._nodes.discard(node)

    async def _remove(self, node: str, current: str) -> None:
        """Remove the instance from a node, unless another worker has removed it from ``current``.

        Without the transaction, two workers that register at once could remove each other's copies.
        """
        service_id = self.registration.service_id
        if current and node in self._copies and _CLUSTER_NODE not in self._copies:
            service = {"ID": service_id, "Service": self._definition["Name"]}
            operations = [
                {"Service": {"Verb": "get", "Node": current, "Service": service}},
                {"Service": {"Verb": "delete", "Node": node, "Service": service}},
            ]
            try:
                await self._put("/v1/txn", operations, is_urgent=False)
            except BadRequest as error:  # ACLs or a proxy may reject the transaction
                if isinstance(error, TransactionFailed) and is_record_missing(str(error)):
                    return
            else:
                return
        instance = {"Node": node, "ServiceID": service_id}
        await self._put("/v1/catalog/deregister", instance, is_urgent=not current)

    async def _put(self, path: str, document: object = None, *, is_urgent: bool = True) -> str:
        """Send a write, and return the name of the node that served it."""
        body = None if document is None else json.dumps(document).encode()
        reply = await self._request("PUT", path, body, is_urgent=is_urgent)
        return reply.headers.get("X-Kvnode-Node", "")

    async def _request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        query: Query = (),
        *,
        is_urgent: bool = True,
    ) -> Reply:
        """Send a request. Only an urgent one leaves a slow node, because the cause may be a client limit."""
        try_s = max(self._ttl_s / 4, RETRY_S) if is_urgent else math.inf
        return await self._requester.request(
            method, path, query, body=body, safe=True, try_s=try_s,
            patient=self._is_registered or not self._start_disconnected,
        )  # fmt: skip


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
