"""Encodes nodes, services and checks as Consul's JSON. The order of the fields is part of the API."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from kvnode.common.gocompat.go_text import format_duration
from kvnode.server.core.catalog.check_kinds import (
    KIND_FIELDS,
)
from kvnode.server.core.catalog.validation import effective_weights
from kvnode.server.core.store.catalog_reads import Instance
from kvnode.server.core.store.encoding.catalog import (
    CRITICAL,
    MEMBER_CHECK,
    MEMBER_LOST,
    Check,
    CheckDefinition,
    Node,
    Pairs,
    Service,
)

Json = dict[str, Any]

_PROXY: Final[Json] = {"MeshGateway": {}, "Expose": {}}
"""The value that Consul returns for a service without a proxy. kvnode has no service mesh."""


ID_META: Final = "kvnode-node-id"
"""The metadata key that holds a configured ``--node-id``. The leader registers each member under the ID
of its data directory but preserves its metadata. The configured ID is therefore stored there, and
substituted in responses.
"""
_SEGMENT: Final = ("consul-network-segment", "")
"""The metadata pair that Consul adds to every node."""


def node_meta(pairs: Sequence[str]) -> Pairs:
    """Convert ``key:value`` strings to sorted node metadata, including Consul's segment key."""
    found = dict(pair.partition(":")[::2] for pair in pairs)
    return tuple(sorted((found | dict([_SEGMENT])).items()))


def _with_configured_id(node: Node) -> Node:
    """Return a node with its configured ID substituted (see ``ID_META``)."""
    given = next((value for key, value in node.meta if key == ID_META), "")
    if not given:
        return node
    meta = tuple([pair for pair in node.meta if pair[0] != ID_META])
    return node._replace(node_id=given, meta=meta)


def _pairs(pairs: Iterable[tuple[str, str]]) -> dict[str, str] | None:
    """Return an object with sorted keys, as Go encodes a map, or None if it is empty."""
    return dict(sorted(pairs)) or None


def node_json(node: Node, datacenter: str) -> Json:
    """Encode a node."""
    node = _with_configured_id(node)
    return {
        "ID": node.node_id,
        "Node": node.name,
        "Address": node.address,
        "Datacenter": datacenter,
        "TaggedAddresses": _pairs(node.tagged_addresses),
        "Meta": _pairs(node.meta),
        "CreateIndex": node.create_index,
        "ModifyIndex": node.modify_index,
    }


def _tagged(member: str, service: Service) -> Json:
    """Return the field ``member`` with a service's tagged addresses, or no field if it has none."""
    found = {
        name: {"Address": address, "Port": port}
        for name, address, port in sorted(service.tagged_addresses)
    }
    return {member: found} if found else {}


def _weights(service: Service) -> Json:
    passing, warning = effective_weights(service)
    return {"Passing": passing, "Warning": warning}


def service_json(service: Service) -> Json:
    """Encode a service for responses that list its node separately."""
    return {
        "ID": service.service_id,
        "Service": service.name,
        "Tags": service.tags,
        "Address": service.address,
        **_tagged("TaggedAddresses", service),
        "Meta": _pairs(service.meta),
        "Port": service.port,
        "Weights": _weights(service),
        "EnableTagOverride": service.enable_tag_override,
        "Proxy": _PROXY,
        "Connect": {},
        "CreateIndex": service.create_index,
        "ModifyIndex": service.modify_index,
    }


def instance_json(instance: Instance, datacenter: str) -> Json:
    """Encode a service and its node as one flat object (``catalog/service``)."""
    node, service = _with_configured_id(instance.node), instance.service
    return {
        "ID": node.node_id,
        "Node": service.node,
        "Address": node.address,
        "Datacenter": datacenter,
        "TaggedAddresses": _pairs(node.tagged_addresses),
        "NodeMeta": _pairs(node.meta),
        "ServiceKind": "",
        "ServiceID": service.service_id,
        "ServiceName": service.name,
        "ServiceTags": service.tags,
        "ServiceAddress": service.address,
        **_tagged("ServiceTaggedAddresses", service),
        "ServiceWeights": _weights(service),
        "ServiceMeta": dict(sorted(service.meta)),
        "ServicePort": service.port,
        "ServiceEnableTagOverride": service.enable_tag_override,
        "ServiceProxy": _PROXY,
        "ServiceConnect": {},
        "CreateIndex": service.create_index,
        "ModifyIndex": service.modify_index,
    }


def as_reported(check: Check) -> Check:
    """Return a check as health responses show it.

    Clients such as Fabio know a dead host only by ``serfHealth``. The stored status stays passing for much
    longer, because sessions depend on it.
    """
    is_lost = check.check_id == MEMBER_CHECK and check.is_local and check.output == MEMBER_LOST
    return check._replace(status=CRITICAL) if is_lost else check


def check_json(check: Check) -> Json:
    """Encode a check. As in Consul, only an agent's check has its schedule outside ``Definition``."""
    definition = check.definition
    return {
        "Node": check.node,
        "CheckID": check.check_id,
        "Name": check.name,
        "Status": check.status,
        "Notes": check.notes,
        "Output": check.output,
        "ServiceID": check.service_id,
        "ServiceName": check.service_name,
        "ServiceTags": check.service_tags,
        "Type": check.type,
        "Interval": _duration(definition.interval_ns) if check.is_local else "",
        "Timeout": _duration(definition.timeout_ns) if check.is_local else "",
        "ExposedPort": 0,
        "Definition": {} if check.is_local else _definition_json(definition),
        "CreateIndex": check.create_index,
        "ModifyIndex": check.modify_index,
    }


def _duration(nanoseconds: int) -> str:
    return format_duration(nanoseconds) if nanoseconds else ""


def _definition_json(definition: CheckDefinition) -> Json:
    fields: Json = {
        "Interval": _duration(definition.interval_ns),
        "Timeout": _duration(definition.timeout_ns),
        "DeregisterCriticalServiceAfter": _duration(definition.deregister_ns),
        "HTTP": definition.http,  # precedes its options, unlike the other targets
        "TLSServerName": definition.tls_server_name,
        "TLSSkipVerify": definition.tls_skip_verify,
        "Header": {name: list(values) for name, values in sorted(definition.header)},
        "Method": definition.method,
        "Body": definition.body,
        "DisableRedirects": definition.disable_redirects,
        **{name: getattr(definition, field) for name, field in KIND_FIELDS.items()},
        "TTL": definition.ttl_ns,
    }
    return {name: value for name, value in fields.items() if value}


def health_json(instance: Instance, datacenter: str) -> Json:
    """Encode a service with its node and its checks (``health/service``)."""
    return {
        "Node": node_json(instance.node, datacenter),
        "Service": service_json(instance.service),
        "Checks": [check_json(as_reported(check)) for check in instance.checks],
    }


def agent_service_json(service: Service) -> Json:
    """Encode a service for the agent API, which omits the indexes."""
    return {
        "ID": service.service_id,
        "Service": service.name,
        "Tags": service.tags,
        "Meta": dict(sorted(service.meta)),
        "Port": service.port,
        "Address": service.address,
        **_tagged("TaggedAddresses", service),
        "Weights": _weights(service),
        "EnableTagOverride": service.enable_tag_override,
    }


def agent_check_json(check: Check) -> Json:
    """Encode a check for the agent API, which reports the indexes as 0."""
    return check_json(check) | {"Definition": {}, "CreateIndex": 0, "ModifyIndex": 0}
