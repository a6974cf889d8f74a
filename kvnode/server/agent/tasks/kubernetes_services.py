"""Syncs annotated Kubernetes Services into the catalog, so that clients outside the cluster can find
them.

Only the leader does this, and only with ``kubernetes_services``. While the API server is unavailable,
the catalog stays unchanged.
"""

import asyncio
from contextlib import closing

import structlog

from kvnode.errors import ApiServerFailed, BadRequest, KvnodeError
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.encoding.catalog import Node, Service
from kvnode.server.replication.kubernetes import ApiServer
from kvnode.server.replication.kubernetes.services import NAMESPACE, NODE, SOURCE, instances
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.futures import write_internal

_LOG = structlog.get_logger("kvnode.agent")

INTERVAL_S = 5.0
PAGE_SIZE = 200
"""The number of catalog services that are compared in one event-loop iteration."""
_NODE = Node("", NODE, "127.0.0.1", meta=(SOURCE,))


async def sync_services(api: ApiServer, replica: ReplicaFacade) -> None:
    """Sync the Services of this pod's namespace every ``INTERVAL_S`` on the leader, until cancelled."""
    problem = ""
    while True:
        status = replica.status()
        if status.leader_id == status.node_id:
            try:
                await _sync(api, replica)
                problem = ""
            except KvnodeError as error:
                if str(error) != problem:
                    problem = str(error)
                    _LOG.warning("kubernetes_services_failed", error=problem)
        await asyncio.sleep(INTERVAL_S)


async def _sync(api: ApiServer, replica: ReplicaFacade) -> None:
    """Register and deregister services until the catalog matches the API server.

    Raises:
        KvnodeError: The sync failed, completely or for some Services.
    """
    namespace = api.namespace()
    wanted = await _wanted(api, namespace)
    obsolete: list[Service] = []
    with closing(replica.store.view()) as view:
        for number, found in enumerate(view.catalog().each_service(NODE), 1):
            if found is not None and (NAMESPACE, namespace) in found.meta:
                if found.service_id not in wanted:
                    obsolete.append(found)
                elif wanted[found.service_id] == found._replace(create_index=0, modify_index=0):
                    del wanted[found.service_id]
            if number % PAGE_SIZE == 0:
                await asyncio.sleep(0)
    rejection: BadRequest | None = None
    for service in wanted.values():
        try:
            await write_internal(replica, Register(NODE, _NODE, service, skip_node_update=True))
        except BadRequest as error:  # an annotation cannot be stored
            rejection = error
    for service in obsolete:
        result = await write_internal(replica, Deregister(NODE, service_id=service.service_id))
        reason = "it is no longer a ready endpoint of a synced Kubernetes Service"
        replica.application_log.deregistered(result.index, service, reason)
    if rejection is not None:
        raise rejection


async def _wanted(api: ApiServer, namespace: str) -> dict[str, Service]:
    """Return the service instances that the catalog should contain, by ID.

    Raises:
        ApiServerFailed: The request failed, or its response is malformed.
    """
    try:
        services = await api.items(f"/api/v1/namespaces/{namespace}/services")
        slices = await api.items(f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices")
        return await asyncio.to_thread(instances, services, slices)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ApiServerFailed(
            f"the API server's response is not a list of Services: {error!r}: check kubernetes_api"
        ) from error
