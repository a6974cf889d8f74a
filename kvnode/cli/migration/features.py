"""Finds the features that Consul uses and kvnode lacks."""

from collections.abc import Callable, Iterator
from typing import Any, Final

from kvnode.cli.migration.findings import MigrationFinding, not_compared, note, problem
from kvnode.cli.migration.inventory import ConsulInventory, InstanceRecords
from kvnode.cli.migration.records import Record
from kvnode.server.core.acl.templates import TEMPLATES
from kvnode.server.replication.kubernetes.services import NAMESPACE, NODE, SOURCE

_Options = dict[str, tuple[Callable[[Any], bool], str]]
"""For each path in ``DebugConfig``: whether a value turns the feature on, and the feature's name."""


def _other_than(default: object) -> Callable[[Any], bool]:
    return lambda value: value != default


def _has_socket(addresses: list[str]) -> bool:
    return any(address.startswith("unix:") for address in addresses)


_DOWN_POLICY: Final = (lambda policy: policy == "deny", "acl.down_policy = deny")
BLOCKING_OPTIONS: Final[_Options] = {
    "ACLDownPolicy": _DOWN_POLICY,
    "ACLResolverSettings.ACLDownPolicy": _DOWN_POLICY,
    "DisableRemoteExec": (_other_than(True), "consul exec (disable_remote_exec)"),
    "EnableAgentTLSForChecks": (
        bool,
        "a client certificate for checks (enable_agent_tls_for_checks)",
    ),
    "HTTPAddrs": (_has_socket, "a Unix socket (addresses.http)"),
    "HTTPSAddrs": (_has_socket, "a Unix socket (addresses.https)"),
    "SerfAllowedCIDRsLAN": (bool, "an address filter for members (serf_lan_allowed_cidrs)"),
    "VersionMetadata": (
        lambda edition: edition.startswith("ent"),
        "Enterprise namespaces and partitions (only the default was compared)",
    ),
    "Watches": (bool, "watches in its configuration files"),
}
NOTED_OPTIONS: Final[_Options] = {
    "AutoConfig.Authorizer.Enabled": (bool, "auto_config"),
    "AutoConfig.Enabled": (bool, "auto_config"),
    "AutoEncryptAllowTLS": (bool, "auto_encrypt"),
    "AutoEncryptTLS": (bool, "auto_encrypt"),
    "CheckOutputMaxSize": (_other_than(4096), "check_output_max_size"),
    "DefaultQueryTime": (_other_than("5m0s"), "default_query_time"),
    "DisableHTTPUnprintableCharFilter": (bool, "disable_http_unprintable_char_filter"),
    "DiscardCheckOutput": (bool, "discard_check_output"),
    "DiscoveryMaxStale": (_other_than("0s"), "discovery_max_stale"),
    "DNSDisableCompression": (bool, "dns_config.disable_compression"),
    "DNSNodeMetaTXT": (_other_than(True), "dns_config.enable_additional_node_meta_txt"),
    "DNSRecursorStrategy": (_other_than("sequential"), "dns_config.recursor_strategy"),
    "EnableRemoteScriptChecks": (bool, "script checks through the API (enable_script_checks)"),
    "GRPCAddrs": (bool, "the gRPC API (ports.grpc)"),
    "HTTPMaxHeaderBytes": (bool, "http_config.max_header_bytes"),
    "MaxQueryTime": (_other_than("10m0s"), "max_query_time"),
    "Telemetry.DogstatsdAddr": (bool, "telemetry.dogstatsd_addr"),
    "Telemetry.StatsdAddr": (bool, "telemetry.statsd_address"),
    "Telemetry.StatsiteAddr": (bool, "telemetry.statsite_address"),
    "TranslateWANAddrs": (bool, "translate_wan_addrs"),
}


def is_in_mesh(service: Record) -> bool:
    """Whether a service is a proxy, a gateway or a native member of the service mesh."""
    return bool(service.get("Kind") or (service.get("Connect") or {}).get("Native"))


def _is_from_consul_k8s(registration: InstanceRecords) -> bool:
    """Whether the catalog sync of consul-k8s maintains an instance. Its node can have another name."""
    meta = registration.service.get("Meta") or {}
    return SOURCE in meta.items() and (registration.node == NODE or NAMESPACE in meta)


def feature_findings(consul: ConsulInventory) -> Iterator[MigrationFinding]:
    """Yield a finding for each feature in Consul's configuration or data that kvnode lacks."""
    for feature in (*consul.unsupported, *_in_use(BLOCKING_OPTIONS, consul), *_in_records(consul)):
        yield problem(f"Consul uses {feature}")
    for node in {each.node for each in consul.registrations if _is_from_consul_k8s(each)}:
        yield problem(
            f"Consul uses consul-k8s, which requires gRPC, so nothing would update the instances on the "
            f"node {node}; sync them with the chart's syncServices instead"
        )
    for feature in _in_use(NOTED_OPTIONS, consul):
        yield note(f"Consul has {feature}, which has no effect in kvnode")
    for label, query in consul.queries.values():
        if query["Service"].get("Near"):
            yield note(f"{label} has Near, but kvnode does not sort by round-trip time")
        if any((query["Service"].get("Failover") or {}).values()):
            yield note(f"{label} has Failover, which has no effect in kvnode")
    yield not_compared("the routes that clients call", "Consul does not record them")
    yield not_compared("events, network coordinates and the Connect CA", "they are not copied")


def _in_use(options: _Options, consul: ConsulInventory) -> Iterator[str]:
    for path, (is_on, feature) in options.items():
        if consul.config.get(path) is not None and is_on(consul.config[path]):
            yield feature


def _in_records(consul: ConsulInventory) -> Iterator[str]:
    for registration in consul.registrations:
        if is_in_mesh(registration.service):
            yield f"the service mesh for {registration.instance.service}"
    for label, query in consul.queries.values():
        if query["Token"]:
            yield f"a token in {label}"
        if query["Service"].get("Connect"):
            yield f"the service mesh in {label}"
    for label, record in consul.acls.values():
        for link in record.get("TemplatedPolicies") or ():
            if link["TemplateName"] not in TEMPLATES:
                yield f"the templated policy {link['TemplateName']} in {label}"
