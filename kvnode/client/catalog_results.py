"""The result types of service discovery and of sessions, and their parsers."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from kvnode.client.results import expecting

CheckStatus = Literal["passing", "warning", "critical"]


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthCheck:
    """The state of a health check."""

    check_id: str
    name: str
    node: str
    status: str
    """``passing``, ``warning`` or ``critical``."""
    service_id: str
    """Empty for a check of the node itself."""
    service: str
    notes: str
    output: str = field(compare=False)
    """The output of the last run. Comparisons ignore it, so that it does not trigger watches."""
    type: str = field(default="", compare=False, repr=False)
    """Such as ``http`` or ``ttl``. It may be empty for a check from the catalog API."""
    create_index: int = field(default=0, compare=False, repr=False)
    modify_index: int = field(default=0, compare=False, repr=False)
    """The index of the last change, even if that was only to the output."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceInstance:
    """One instance of a service."""

    service_id: str
    name: str
    address: str
    """The service's address, or its node's if it was registered without one."""
    port: int
    tags: tuple[str, ...]
    meta: Mapping[str, str] = field(hash=False)
    node: str
    node_address: str
    checks: tuple[HealthCheck, ...]
    """The checks of the service and of its node."""

    @property
    def status(self) -> CheckStatus:
        """The worst status of the instance's checks."""
        found = {check.status for check in self.checks} - {"passing"}
        return "passing" if not found else "warning" if found == {"warning"} else "critical"


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogNode:
    """A node in the catalog: a cluster member, or an external host."""

    name: str
    node_id: str
    address: str
    datacenter: str
    meta: Mapping[str, str] = field(hash=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionInfo:
    """A session of any client."""

    session_id: str
    name: str
    node: str
    ttl: str
    """The TTL, such as ``15s``, or empty if the session has none."""
    behavior: str
    """The effect of the session's end on its keys: ``release`` or ``delete``."""
    lock_delay_s: float


def parse_services(body: bytes) -> dict[str, tuple[str, ...]]:
    """Parse ``/v1/catalog/services``."""
    with expecting("services", body):
        return {name: tuple(tags or ()) for name, tags in json.loads(body).items()}


def parse_instances(body: bytes) -> tuple[ServiceInstance, ...]:
    """Parse ``/v1/health/service``, sorted by node and ID."""
    with expecting("service instances", body):
        instances = map(_instance, json.loads(body) or ())
        return tuple(sorted(instances, key=lambda each: (each.node, each.service_id)))


def parse_checks(body: bytes) -> tuple[HealthCheck, ...]:
    """Parse a list of health checks."""
    with expecting("health checks", body):
        return tuple(map(_check, json.loads(body) or ()))


def parse_nodes(body: bytes) -> tuple[CatalogNode, ...]:
    """Parse ``/v1/catalog/nodes``."""
    with expecting("nodes", body):
        return tuple(
            CatalogNode(
                name=item["Node"],
                node_id=item["ID"],
                address=item["Address"],
                datacenter=item["Datacenter"],
                meta=item.get("Meta") or {},
            )
            for item in json.loads(body) or ()
        )


def parse_sessions(body: bytes) -> tuple[SessionInfo, ...]:
    """Parse a list of sessions."""
    with expecting("sessions", body, is_shown=False):
        return tuple(
            SessionInfo(
                session_id=item["ID"],
                name=item["Name"],
                node=item["Node"],
                ttl=item["TTL"],
                behavior=item["Behavior"],
                lock_delay_s=item["LockDelay"] / 1e9,
            )
            for item in json.loads(body) or ()
        )


def _instance(item: dict[str, Any]) -> ServiceInstance:
    node, service = item["Node"], item["Service"]
    return ServiceInstance(
        service_id=service["ID"],
        name=service["Service"],
        address=service["Address"] or node["Address"],
        port=int(service.get("Port", 0)),
        tags=tuple(service.get("Tags") or ()),
        meta=service.get("Meta") or {},
        node=node["Node"],
        node_address=node["Address"],
        checks=tuple(map(_check, item["Checks"] or ())),
    )


def _check(item: dict[str, Any]) -> HealthCheck:
    return HealthCheck(
        check_id=item["CheckID"],
        name=item["Name"],
        node=item["Node"],
        status=item["Status"],
        service_id=item["ServiceID"],
        service=item["ServiceName"],
        notes=item["Notes"],
        output=item["Output"],
        type=item.get("Type", ""),
        create_index=item.get("CreateIndex", 0),
        modify_index=item.get("ModifyIndex", 0),
    )
