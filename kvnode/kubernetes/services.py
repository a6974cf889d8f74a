"""Kubernetes Services as instances for the registry: with the annotations and names of Consul's catalog sync.

Which addresses an instance has depends on the Service:

- those of its load balancer, or its external IPs, with the Service's port;
- without these, the pods that are ready, with their own port.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from kvnode.net.addresses import PORT_MAX
from kvnode.store.encoding.catalog import Service

NODE: Final = "k8s-sync"
"""The catalog node that all of them belong to."""
SOURCE: Final = ("external-source", "kubernetes")
NAMESPACE: Final = "external-k8s-ns"
SERVICE_LABEL: Final = "kubernetes.io/service-name"
"""On an EndpointSlice."""

_PREFIX: Final = "consul.hashicorp.com/service-"
_META: Final = _PREFIX + "meta-"
_YES: Final = frozenset({"1", "t", "true"})

Object = Mapping[str, Any]


class _Port(NamedTuple):
    name: str
    """As in the Service and its EndpointSlices; empty: the only one."""
    number: int
    """The Service's own."""
    fixed: bool = False
    """Given by the annotation as a number that is no port of the Service: right for every address."""


def instances(services: Iterable[Object], slices: Iterable[Object]) -> dict[str, Service]:
    """Return what the registry should hold, by service id.

    Args:
        services: All Services of a namespace; those without ``service-sync: "true"`` are left out.
        slices: All EndpointSlices of that namespace.
    """
    endpoints: dict[str, list[Object]] = {}
    for each in slices:
        owner = (each["metadata"].get("labels") or {}).get(SERVICE_LABEL, "")
        endpoints.setdefault(owner, []).append(each)
    found: dict[str, Service] = {}
    for service in services:
        annotations = service["metadata"].get("annotations") or {}
        if annotations.get(_PREFIX + "sync", "").lower() in _YES:
            slices_of_it = endpoints.get(service["metadata"]["name"], [])
            found |= {one.service_id: one for one in _instances(service, annotations, slices_of_it)}
    return found


def _instances(
    service: Object, annotations: Mapping[str, str], slices: list[Object]
) -> Iterator[Service]:
    metadata, spec = service["metadata"], service["spec"]
    name = annotations.get(_PREFIX + "name", "").strip() or metadata["name"]
    tags = [tag.strip() for tag in annotations.get(_PREFIX + "tags", "").split(",")]
    meta: dict[str, str] = {}
    for port in spec.get("ports") or ():
        if port.get("name"):
            meta[f"port-{port['name']}"] = str(port["port"])
    for key, value in annotations.items():
        if key.startswith(_META) and key != _META:
            meta[key.removeprefix(_META)] = value
    # Last: by these the copies are known again.
    meta |= {SOURCE[0]: SOURCE[1], NAMESPACE: metadata["namespace"]}
    wanted = _port(spec, annotations.get(_PREFIX + "port", "").strip())
    for address, port in dict.fromkeys(_addresses(service, wanted, slices)):
        digest = hashlib.sha256(f"{metadata['name']} {address} {port}".encode()).hexdigest()
        yield Service(
            NODE,
            # The registry takes ids that differ only in case for the same.
            f"{name}-{digest[:12]}".lower(),
            name,
            tuple(dict.fromkeys(["k8s", *filter(None, tags)])),
            address,
            meta=tuple(sorted(meta.items())),
            port=port,
        )


def _port(spec: Object, wanted: str) -> _Port:
    """Return the port that the annotation names, else the first."""
    ports = [_Port(port.get("name") or "", port["port"]) for port in spec.get("ports") or ()]
    for port in ports:
        if wanted and wanted in (port.name, str(port.number)):
            return port
    if wanted.isdecimal() and len(wanted) <= len(str(PORT_MAX)) and int(wanted) <= PORT_MAX:
        return _Port("", int(wanted), fixed=True)
    return ports[0] if ports else _Port("", 0)


def _addresses(service: Object, wanted: _Port, slices: list[Object]) -> Iterator[tuple[str, int]]:
    spec = service["spec"]
    outside = list(spec.get("externalIPs") or ())
    if spec.get("type") == "LoadBalancer":
        balancer = (service.get("status") or {}).get("loadBalancer") or {}
        outside += [
            point.get("ip") or point.get("hostname") for point in balancer.get("ingress") or ()
        ]
    if outside:
        yield from ((address, wanted.number) for address in outside if address)
        return
    for each in slices:
        ports = {port.get("name") or "": port.get("port") for port in each.get("ports") or ()}
        number = wanted.number if wanted.fixed else ports.get(wanted.name)
        for endpoint in each.get("endpoints") or ():
            # Not said is ready, by the API's definition.
            if (endpoint.get("conditions") or {}).get("ready") is not False:
                yield from ((address, number or 0) for address in endpoint.get("addresses") or ())
