"""Copies annotated Kubernetes Services into the registry, so that programs outside find them, also by DNS.

Only with ``kubernetes_services``, and only the leader does it. While the API server cannot be asked, the
registry stays as it is.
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
COMPARED_AT_ONCE = 200
"""Services of the registry in one turn of the loop."""
_NODE = Node("", NODE, "127.0.0.1", meta=(SOURCE,))


class KubernetesServices:
    """Keeps the copies true."""

    def __init__(self, api: ApiServer, replica: ReplicaFacade) -> None:
        """Copy nothing yet."""
        self._api = api
        self._replica = replica
        self._problem = ""

    async def run(self) -> None:
        """Copy until cancelled."""
        while True:
            status = self._replica.status()
            if status.leader_id == status.node_id:
                try:
                    await self._copy()
                    self._problem = ""
                except KvnodeError as error:
                    if str(error) != self._problem:
                        self._problem = str(error)
                        _LOG.warning("kubernetes_services_failed", error=str(error))
            await asyncio.sleep(INTERVAL_S)

    async def _copy(self) -> None:
        """Make the registry say what the API server says.

        Raises:
            KvnodeError: It is not possible now, or not for every Service.
        """
        namespace = self._api.namespace()
        wanted = await self._wanted(namespace)
        gone: list[str] = []
        with closing(self._replica.store.view()) as view:
            for number, found in enumerate(view.registry().each_service(NODE), 1):
                if found is not None and (NAMESPACE, namespace) in found.meta:
                    if found.service_id not in wanted:
                        gone.append(found.service_id)
                    elif wanted[found.service_id] == found._replace(create_index=0, modify_index=0):
                        del wanted[found.service_id]
                if number % COMPARED_AT_ONCE == 0:
                    await asyncio.sleep(0)
        refusal: BadRequest | None = None
        for service in wanted.values():
            try:
                await self._write(Register(NODE, _NODE, service, skip_node_update=True))
            except BadRequest as error:  # an annotation cannot be stored
                refusal = error
        for service_id in gone:
            await self._write(Deregister(NODE, service_id=service_id))
        if refusal is not None:
            raise refusal

    async def _wanted(self, namespace: str) -> dict[str, Service]:
        """Return what the registry should hold.

        Raises:
            ApiServerFailed: The API server did not say.
        """
        try:
            services = await self._api.items(f"/api/v1/namespaces/{namespace}/services")
            slices = await self._api.items(
                f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
            )
            return await asyncio.to_thread(instances, services, slices)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise ApiServerFailed(
                f"the API server's answer holds no Services: {error!r}: check kubernetes_api"
            ) from error

    async def _write(self, command: Command) -> None:
        await wait_for(partial(self._replica.write, command))
