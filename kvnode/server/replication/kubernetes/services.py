"""Converts Kubernetes Services to catalog instances, with the annotations of Consul's catalog sync.

A Service with a load balancer or external IPs yields those addresses, with the Service's port. Any
other Service yields its ready pods, with their own ports.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from kvnode.common.net.addresses import PORT_MAX
from kvnode.server.core.store.encoding.catalog import Service

NODE: Final = "k8s-sync"
"""The catalog node that owns all synced instances."""
SOURCE: Final = ("external-source", "kubernetes")
NAMESPACE: Final = "external-k8s-ns"
SERVICE_LABEL: Final = "kubernetes.io/service-name"
"""The label that links an EndpointSlice to its Service."""

_PREFIX: Final = "consul.hashicorp.com/service-"
_META: Final = _PREFIX + "meta-"
_TRUE: Final = frozenset({"1", "t", "true"})

Object = Mapping[str, Any]


class _Port(NamedTuple):
    name: str
    """The name in the Service and its EndpointSlices. A Service's only port may be unnamed."""
    number: int
    """The port number of the Service."""
    fixed: bool = False
    """Whether the annotation gave a number that the Service does not list. It then applies to all
    addresses.
    """


def instances(services: Iterable[Object], slices: Iterable[Object]) -> dict[str, Service]:
    """Return the instances that the catalog should contain, by service ID.

    Args:
        services: All Services of a namespace. Those without ``service-sync: "true"`` are skipped.
        slices: All EndpointSlices of that namespace.
    """
    endpoints: dict[str, list[Object]] = {}
    for each in slices:
        owner = (each["metadata"].get("labels") or {}).get(SERVICE_LABEL, "")
        endpoints.setdefault(owner, []).append(each)
    found: dict[str, Service] = {}
    for service in services:
        annotations = service["metadata"].get("annotations") or {}
        if annotations.get(_PREFIX + "sync", "").lower() in _TRUE:
            own_slices = endpoints.get(service["metadata"]["name"], [])
            found |= {one.service_id: one for one in _instances(service, annotations, own_slices)}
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
    # These keys identify synced instances, so annotations must not override them.
    meta |= {SOURCE[0]: SOURCE[1], NAMESPACE: metadata["namespace"]}
    wanted = _port(spec, annotations.get(_PREFIX + "port", "").strip())
    for address, port in dict.fromkeys(_addresses(service, wanted, slices)):
        digest = hashlib.sha256(f"{metadata['name']} {address} {port}".encode()).hexdigest()
        yield Service(
            NODE,
            # The catalog compares IDs without regard to case.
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
    external = list(spec.get("externalIPs") or ())
    if spec.get("type") == "LoadBalancer":
        balancer = (service.get("status") or {}).get("loadBalancer") or {}
        external += [
            point.get("ip") or point.get("hostname") for point in balancer.get("ingress") or ()
        ]
    if external:
        yield from ((address, wanted.number) for address in external if address)
        return
    for each in slices:
        ports = {port.get("name") or "": port.get("port") for port in each.get("ports") or ()}
        number = wanted.number if wanted.fixed else ports.get(wanted.name)
        for endpoint in each.get("endpoints") or ():
            # The API defines a missing condition as ready.
            if (endpoint.get("conditions") or {}).get("ready") is not False:
                yield from ((address, number or 0) for address in endpoint.get("addresses") or ())
