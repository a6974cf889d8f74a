"""The service discovery methods of ``KvnodeClient``."""

import json
import socket
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Any, Literal

from kvnode.client import catalog_results
from kvnode.client.catalog_results import CatalogNode, CheckStatus, HealthCheck, ServiceInstance
from kvnode.client.concurrency.background import Cleanups
from kvnode.client.durations import Duration
from kvnode.client.failures import permission_denied
from kvnode.client.handles import ServiceHandle
from kvnode.client.network.requester import Requester
from kvnode.client.origin import with_metadata
from kvnode.client.registration import RegistrationRequests, service_definition
from kvnode.client.results import Answer
from kvnode.client.routes import (
    Consistency,
    Query,
    blocking_query,
    make_query,
    path_segment,
    string_list,
)
from kvnode.client.upkeep.watching import WAIT_S, watch
from kvnode.errors import BadRequest


class Catalog:
    """The base class of ``KvnodeClient`` with its methods for services, health checks and nodes."""

    requester: Requester
    _cleanups: Cleanups
    _frozen_after_s: float | None

    async def services(self, *, consistency: Consistency = "default") -> dict[str, tuple[str, ...]]:
        """Return the name of each service with the tags of its instances."""
        body = await self._get("/v1/catalog/services", make_query(consistency))
        return catalog_results.parse_services(body)

    async def nodes(self, *, consistency: Consistency = "default") -> tuple[CatalogNode, ...]:
        """Return the nodes in the catalog."""
        body = await self._get("/v1/catalog/nodes", make_query(consistency))
        return catalog_results.parse_nodes(body)

    async def instances(
        self,
        name: str,
        *,
        tags: str | Sequence[str] = (),
        passing: bool = True,
        where: str = "",
        consistency: Consistency = "default",
    ) -> tuple[ServiceInstance, ...]:
        """Return the healthy instances of a service.

        Args:
            name: The service's name.
            tags: Return only instances that have all of these tags.
            passing: If False, also return instances with a warning or a critical check.
            where: A filter expression, such as ``Service.Meta.zone == "a"``.
            consistency: The consistency mode.

        Raises:
            PermissionDenied: The token may not read the service, or may read no node.
        """
        found = await self.read_instances(
            name, tags=tags, passing=passing, where=where, consistency=consistency
        )
        return found.value

    async def read_instances(
        self,
        name: str,
        *,
        tags: str | Sequence[str] = (),
        passing: bool = True,
        where: str = "",
        consistency: Consistency = "default",
        index: int | None = None,
        wait_s: Duration = 0,
    ) -> Answer[tuple[ServiceInstance, ...]]:
        """Return ``instances`` with the response's index, optionally as a blocking query like ``read``."""
        blocking, wait_s = blocking_query(index, wait_s)
        query = make_query(consistency, passing=passing, filter=where or None)
        query += [("tag", tag) for tag in string_list(tags)]
        path = f"/v1/health/service/{path_segment(name, 'service name')}"
        reply = await self.requester.request(
            "GET", path, [*query, *blocking], safe=True, wait_s=wait_s
        )
        if permission := reply.headers.get("X-Kvnode-Lacks"):
            raise permission_denied("Permission denied", permission)
        return with_metadata(catalog_results.parse_instances(reply.body), reply.headers)

    def watch_instances(
        self,
        name: str,
        *,
        tags: str | Sequence[str] = (),
        passing: bool = True,
        where: str = "",
        consistency: Consistency = "default",
    ) -> AsyncGenerator[tuple[ServiceInstance, ...]]:
        """Yield the result of ``instances`` now and whenever it changes. Outages are retried."""
        return watch(
            lambda index: self.read_instances(
                name, tags=tags, passing=passing, where=where, consistency=consistency,
                index=index, wait_s=WAIT_S,
            )
        )  # fmt: skip

    async def checks(
        self,
        status: CheckStatus | Literal["any"] = "any",
        *,
        service: str = "",
        node: str = "",
        consistency: Consistency = "default",
    ) -> tuple[HealthCheck, ...]:
        """Return the health checks, optionally only those with a status, of a service or on a node."""
        if status not in ("any", "passing", "warning", "critical"):
            raise BadRequest(f"{status!r} is not a status; use passing, warning, critical or any")
        route, name = (
            ("checks", service) if service else ("node", node) if node else ("state", status)
        )
        path = f"/v1/health/{route}/{path_segment(name, 'name')}"
        body = await self._get(path, make_query(consistency))
        return tuple(
            check
            for check in catalog_results.parse_checks(body)
            if status in ("any", check.status) and node.lower() in ("", check.node.lower())
        )

    def service(
        self,
        name: str,
        *,
        port: int = 0,
        address: str | None = None,
        service_id: str = "",
        tags: str | Sequence[str] = (),
        meta: Mapping[str, str] | None = None,
        ttl: Duration = "10s",
        deregister_after: Duration = "10m",
        start_disconnected: bool = False,
    ) -> ServiceHandle:
        """Register a service instance and send its heartbeats, in a block or from ``start`` to ``close``.

            async with client.service("web", port=80):
                ...  # other clients find it with instances("web")

        If its node fails or the registration disappears, the instance is registered again at the next
        heartbeat. An outage of the cluster is logged, and does not interrupt the block. Processes of one
        host can share an instance, which the last of them deregisters.

        Args:
            name: The service's name.
            port: The port that the instance listens on.
            address: The instance's address. Defaults to this host's address on the route to the cluster.
            service_id: A unique ID of the instance. Defaults to ``<name>-<host name>-<port>``.
            tags: The instance's tags.
            meta: The instance's metadata.
            ttl: The time without a heartbeat after which the instance is critical.
            deregister_after: The time after which a critical instance is removed; at least one minute.
            start_disconnected: If the cluster is unavailable, start within 3 s anyway, and register later.
        """
        service_id = service_id or f"{name}-{socket.gethostname()}-{port}"
        definition = service_definition(name, service_id, address, port, tags, meta)
        return ServiceHandle(service_id)._bind(
            self._cleanups,
            lambda handle: RegistrationRequests(
                handle, self.requester, definition, ttl, deregister_after, start_disconnected,
                self._frozen_after_s,
            ).begin(),
        )  # fmt: skip

    async def register_service(
        self,
        name: str,
        *,
        port: int = 0,
        address: str = "",
        service_id: str = "",
        tags: str | Sequence[str] = (),
        meta: Mapping[str, str] | None = None,
        checks: Sequence[Mapping[str, Any]] = (),
    ) -> None:
        """Register a service instance permanently on the node that the client is connected to.

        ``service_id`` defaults to the name, and ``address`` to the node's. Each check has the fields of the
        HTTP API, such as ``{"HTTP": "http://10.0.0.7/health", "Interval": "10s"}``. Only the same node can
        update or deregister the instance, so use a client with one address.
        """
        definition = service_definition(name, service_id, address, port, tags, meta)
        definition["Checks"] = [dict(check) for check in checks]
        await self._put("/v1/agent/service/register", definition, [("replace-existing-checks", "")])

    async def deregister_service(self, service_id: str) -> None:
        """Remove a service instance and its checks from the node that the client is connected to."""
        await self._put(f"/v1/agent/service/deregister/{path_segment(service_id, 'service ID')}")

    async def update_check(
        self, check_id: str, status: CheckStatus = "passing", output: str = ""
    ) -> None:
        """Set the status of a TTL check and restart its TTL. A service's check is ``service:<ID>``."""
        path = f"/v1/agent/check/update/{path_segment(check_id, 'check ID')}"
        await self._put(path, {"Status": status, "Output": output})

    async def set_maintenance(
        self, enable: bool, *, service_id: str | None = None, reason: str = ""
    ) -> None:
        """Enable or disable maintenance mode for the connected node, or for one of its services."""
        path = "/v1/agent/maintenance"
        if service_id is not None:
            path = f"/v1/agent/service/maintenance/{path_segment(service_id, 'service ID')}"
        query = make_query(enable="true" if enable else "false", reason=reason or None)
        await self._put(path, None, query)

    async def catalog_register(self, entry: Mapping[str, Any]) -> None:
        """Register an external node, service or check. ``entry`` has the fields of the HTTP API."""
        await self._put("/v1/catalog/register", entry)

    async def catalog_deregister(
        self, node: str, *, service_id: str | None = None, check_id: str | None = None
    ) -> None:
        """Remove a service or a check of any node, or else the node with all of its entries."""
        if "" in (service_id, check_id):  # the server would remove the whole node
            raise BadRequest("the service ID or check ID is empty")
        entry = {"Node": node, "ServiceID": service_id or "", "CheckID": check_id or ""}
        await self._put("/v1/catalog/deregister", entry)

    async def _get(self, path: str, query: Query = ()) -> bytes:
        return (await self.requester.request("GET", path, query, safe=True)).body

    async def _put(
        self, path: str, document: Mapping[str, Any] | None = None, query: Query = ()
    ) -> None:
        body = None if document is None else json.dumps(dict(document)).encode()
        await self.requester.request("PUT", path, query, body=body, safe=True)
