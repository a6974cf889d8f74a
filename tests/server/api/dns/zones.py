"""Runs a DNS server, and fills its catalog."""

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from kvnode.server.api.dns import DnsServer, DnsSettings
from kvnode.server.core.catalog.prepared_queries import rows_to_write
from kvnode.server.core.catalog.query_definitions import read_query
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Check, Node, Service
from kvnode.server.core.store.store import Store
from tests.support.replicas import ObservedReplica


@asynccontextmanager
async def running(
    replica: ObservedReplica | None = None,
    visible: Callable[[], Store] | None = None,
    **settings: Any,
) -> AsyncIterator[DnsServer]:
    replica = replica or ObservedReplica()
    server = DnsServer(replica, DnsSettings(**settings), visible or (lambda: replica.store))
    await server.start("127.0.0.1", 0)
    try:
        yield server
    finally:
        await server.close()


def register(replica: ObservedReplica, service: Service, status: str = "passing") -> None:
    node = Node("", service.node, "10.1.1.1")
    check = Check(
        service.node, "c", "c", status, service_id=service.service_id, service_name=service.name
    )
    replica.apply(Register(service.node, node, service, (check,)))


def define(replica: ObservedReplica, ttl_s: int, **service: Any) -> None:
    """Store the prepared query q.1."""
    service = {"Service": "web", **service}
    body = {"Name": "Q.1", "Service": service, "DNS": {"TTL": f"{ttl_s}s"}}
    query = read_query(json.dumps(body).encode())._replace(query_id="id")
    replica.apply(AclWrite(replica.store.data_index, tuple(rows_to_write(query))))
