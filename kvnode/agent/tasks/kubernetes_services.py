"""Syncs annotated Kubernetes Services into the catalog, so that clients outside the cluster can find
them.

Only the leader does this, and only with ``kubernetes_services``. While the API server is unavailable,
the catalog stays unchanged.
"""

from __future__ import annotations

import asyncio
from contextlib import closing
from functools import partial

import structlog

from kvnode.errors import ApiServerFailed, BadRequest, KvnodeError
from kvnode.kubernetes import ApiServer
from kvnode.kubernetes.services import NAMESPACE, NODE, SOURCE, instances
from kvnode.replica.facade import ReplicaFacade
from kvnode.replica.futures import wait_for
from kvnode.store.commands.base import Command
from kvnode.store.commands.catalog import Deregister, Register
from kvnode.store.encoding.catalog import Node, Service

_LOG = structlog.get_logger("kvnode.agent")

INTERVAL_S = 5.0
PAGE_SIZE = 200
"""The number of catalog services that are compared in one event-loop iteration."""
_NODE = Node("", NODE, "127.0.0.1", meta=(SOURCE,))


class KubernetesServices:
    """Keeps the catalog in sync with the annotated Services of this pod's namespace."""

    def __init__(self, api: ApiServer, replica: ReplicaFacade) -> None:
        self._api = api
        self._replica = replica
        self._problem = ""

    async def run(self) -> None:
        """Sync every ``INTERVAL_S`` while this node is the leader, until cancelled."""
        while True:
            status = self._replica.status()
            if status.leader_id == status.node_id:
                try:
                    await self._sync()
                    self._problem = ""
                except KvnodeError as error:
                    if str(error) != self._problem:
                        self._problem = str(error)
                        _LOG.warning("kubernetes_services_failed", error=str(error))
            await asyncio.sleep(INTERVAL_S)

    async def _sync(self) -> None:
        """Register and deregister services until the catalog matches the API server.

        Raises:
            KvnodeError: The sync failed, completely or for some Services.
        """
        namespace = self._api.namespace()
        wanted = await self._wanted(namespace)
        obsolete: list[str] = []
        with closing(self._replica.store.view()) as view:
            for number, found in enumerate(view.catalog().each_service(NODE), 1):
                if found is not None and (NAMESPACE, namespace) in found.meta:
                    if found.service_id not in wanted:
                        obsolete.append(found.service_id)
                    elif wanted[found.service_id] == found._replace(create_index=0, modify_index=0):
                        del wanted[found.service_id]
                if number % PAGE_SIZE == 0:
                    await asyncio.sleep(0)
        rejection: BadRequest | None = None
        for service in wanted.values():
            try:
                await self._write(Register(NODE, _NODE, service, skip_node_update=True))
            except BadRequest as error:  # an annotation cannot be stored
                rejection = error
        for service_id in obsolete:
            await self._write(Deregister(NODE, service_id=service_id))
        if rejection is not None:
            raise rejection

    async def _wanted(self, namespace: str) -> dict[str, Service]:
        """Return the service instances that the catalog should contain, by ID.

        Raises:
            ApiServerFailed: The request failed, or its response is malformed.
        """
        try:
            services = await self._api.items(f"/api/v1/namespaces/{namespace}/services")
            slices = await self._api.items(
                f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
            )
            return await asyncio.to_thread(instances, services, slices)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise ApiServerFailed(
                f"the API server's response is not a list of Services: {error!r}: check kubernetes_api"
            ) from error

    async def _write(self, command: Command) -> None:
        await wait_for(partial(self._replica.write_internal, command))
