"""States how each setting with a Consul name is compared, or why it is not.

A test requires every such declaration in ``config.settings`` to be in ``RULES`` or ``NOT_COMPARED``.
"""

import sys
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_network
from operator import gt, lt
from typing import Any, Final, NamedTuple

from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.server.core.acl.builtin import ANONYMOUS_ID

_Blocks = Callable[[Any, Any], bool]
"""Takes Consul's value and kvnode's, which differ."""
HIDDEN: Final = "hidden"
"""Consul's replacement for a string whose name suggests a secret."""


def _always(_consul: object, _kvnode: object) -> bool:
    return True


def _never(_consul: object, _kvnode: object) -> bool:
    return False


class SettingRule(NamedTuple):
    """The comparison of one setting."""

    paths: str
    """Its paths in the ``DebugConfig`` of different Consul versions, separated by spaces. Empty if
    ``settings`` derives the value."""
    blocks: _Blocks = _always
    normalize: Callable[[Any], Any] = lambda value: value
    """Converts the values of both programs to one format."""
    blocks_on_host: _Blocks | None = None
    """Replaces ``blocks`` for an agent that takes over a Consul agent's ports, where no proxy adapts."""
    is_cluster_wide: bool = False
    """Whether the value of Consul's servers also applies to the clients of its agents."""
    if_absent: object = None
    """The behavior of Consul versions without the setting. None if all versions have it."""
    label: str = ""
    """The name in the report, if it is not the setting's."""


def _is_tighter(consul: float, kvnode: float) -> bool:
    """Compare limits for which 0 means none."""
    return kvnode != 0 and (consul == 0 or kvnode < consul)


def _lacks_any(consul: Iterable[str], kvnode: Iterable[str]) -> bool:
    return not set(consul) <= set(kvnode)


def _has_other_items(consul: Iterable[str], kvnode: Iterable[str]) -> bool:
    return set(consul) != set(kvnode)


def _breaks_protocol(consul: list[str], kvnode: list[str]) -> bool:
    """Whether kvnode adds plain HTTP, or serves none of Consul's protocols.

    One of two is enough, because a host's clients may have moved to it.
    """
    return "http" in set(kvnode) - set(consul) or set(consul).isdisjoint(kvnode)


def _lacks_header(consul: list[str], kvnode: list[str]) -> bool:
    masked = [f"{header.partition(':')[0]}:{HIDDEN}" for header in kvnode]
    return _lacks_any(consul, kvnode + masked)


def _seconds(value: str | float) -> float:
    return parse_duration_ns(value) / 1e9 if isinstance(value, str) else value


def _pairs(value: Mapping[str, str] | list[str]) -> Iterable[tuple[str, str]]:
    if isinstance(value, Mapping):
        return value.items()
    return dict(each.partition(":")[::2] for each in value).items()


def _headers(value: Mapping[str, str] | list[str]) -> list[str]:
    return sorted(f"{name.lower()}:{text.strip()}" for name, text in _pairs(value))


def _ttls(value: Mapping[str, str] | list[str]) -> list[str]:
    return sorted(f"{name}:{int(_seconds(ttl))}s" for name, ttl in _pairs(value))


def _caches_longer(consul: list[str], kvnode: list[str]) -> bool:
    patterns = [pattern for pattern, _ in _pairs(consul + kvnode)]
    return any(_ttl_of(pattern, kvnode) > _ttl_of(pattern, consul) for pattern in patterns)


def _ttl_of(service: str, ttls: list[str]) -> float:
    """Return the TTL of an exact entry, or else that of the longest prefix."""
    entries = dict(_pairs(ttls))
    prefixes = [f"{service[:length]}*" for length in range(len(service), -1, -1)]
    return next((_seconds(entries[name]) for name in (service, *prefixes) if name in entries), 0)


def _networks(value: list[str]) -> list[str]:
    return sorted({str(ip_network(each, strict=False)) for each in value})


def _recursors(value: list[str]) -> list[str]:
    return [each.removesuffix(":53").strip("[]") for each in value]


def _domain(value: str) -> str:
    return value.rstrip(".").lower()


def _rate(value: float) -> float:
    return value if 0 < value < sys.float_info.max else 0


def _limit_mode(value: int | str) -> str:
    return ("disabled", "permissive", "enforcing")[value] if isinstance(value, int) else value


RULES: Final[Mapping[str, SettingRule]] = {
    "datacenter": SettingRule(
        "Datacenter", normalize=str.lower, is_cluster_wide=True, label="the datacenter"
    ),
    "ui": SettingRule("UIConfig.Enabled EnableUI", _never),
    "enable_local_script_checks": SettingRule("EnableLocalScriptChecks", _never),
    "leave_on_terminate": SettingRule("LeaveOnTerm", _never),
    "leader_wait_s": SettingRule("RPCHoldTimeout", _never, _seconds),
    "session_ttl_min_s": SettingRule(
        "SessionTTLMin",
        lt,
        lambda value: 10 if value == "0s" else _seconds(value),  # Consul's default
        is_cluster_wide=True,
    ),
    # Listeners
    "client": SettingRule(
        "", _never, blocks_on_host=_always, label="HTTP beyond loopback (client)"
    ),
    "tls_client": SettingRule(
        "", _never, blocks_on_host=_always, label="HTTPS beyond loopback (tls_client)"
    ),
    "http_port": SettingRule("", _never, blocks_on_host=gt, label="the HTTP API (http_port)"),
    "dns_client": SettingRule(
        "", _never, blocks_on_host=_always, label="DNS beyond loopback (dns_client)"
    ),
    "dns_port": SettingRule("", _never, blocks_on_host=gt, label="DNS (dns_port)"),
    # DNS
    "dns_domain": SettingRule("DNSDomain", normalize=_domain, label="the DNS domain"),
    "dns_alt_domain": SettingRule("DNSAltDomain", lambda consul, _: bool(consul), _domain),
    "dns_recursors": SettingRule("DNSRecursors", _has_other_items, _recursors),
    "dns_recursor_timeout_s": SettingRule("DNSRecursorTimeout", _never, lambda s: _seconds(s) or 2),
    "dns_only_passing": SettingRule("DNSOnlyPassing"),
    # With a longer TTL, clients keep using an instance after a failover.
    "dns_node_ttl_s": SettingRule("DNSNodeTTL", lt, _seconds),
    "dns_service_ttl": SettingRule("DNSServiceTTL", _caches_longer, _ttls),
    "dns_soa_min_ttl_s": SettingRule("DNSSOA.Minttl", lt),
    "dns_a_record_limit": SettingRule("DNSARecordLimit", _is_tighter),
    "dns_udp_answer_limit": SettingRule("DNSUDPAnswerLimit", gt, lambda count: min(count, 8)),
    "dns_enable_truncate": SettingRule("DNSEnableTruncate", gt),
    "dns_allow_stale": SettingRule("DNSAllowStale", _never),
    "dns_max_stale_s": SettingRule("DNSMaxStale", _never, _seconds),
    # Security
    "tls_cert_file": SettingRule(
        "",
        lambda consul, _: consul == ["https"],
        blocks_on_host=_breaks_protocol,
        label="the protocol (tls_cert_file)",
    ),
    "tls_min_version": SettingRule(
        "TLS.HTTPS.TLSMinVersion TLSMinVersion",
        gt,
        lambda version: "tls13" if version.endswith("3") else "tls12",
    ),
    "tls_verify_clients": SettingRule(
        "", gt, blocks_on_host=_always, label="tls_verify_clients (verify_incoming)"
    ),
    "peer_secret": SettingRule(
        "", gt, is_cluster_wide=True, label="the authentication of members (encrypt or TLS)"
    ),
    "http_allow_write_from": SettingRule(
        "AllowWriteHTTPFrom",
        normalize=_networks,
        label="http_allow_write_from (allow_write_http_from)",
    ),
    "http_block_endpoints": SettingRule(
        "HTTPBlockEndpoints", normalize=lambda paths: sorted(set(paths))
    ),
    "http_response_headers": SettingRule("HTTPResponseHeaders", _lacks_header, _headers),
    "acl_enabled": SettingRule("ACLsEnabled", is_cluster_wide=True),
    "acl_default_policy": SettingRule(
        "",
        lambda *policies: policies != ("allow", "warn"),
        is_cluster_wide=True,
        label="the default ACL policy",
    ),
    "acl_default_token": SettingRule(
        "",
        normalize=lambda accessor: "" if accessor == ANONYMOUS_ID else accessor,
        label="acl_default_token (by accessor ID)",
    ),
    "acl_dns_token": SettingRule("", label="acl_dns_token (by accessor ID)"),
    "acl_enable_key_list_policy": SettingRule("ACLEnableKeyListPolicy", is_cluster_wide=True),
    "acl_enable_token_persistence": SettingRule(
        "ACLTokens.EnablePersistence ACLEnableTokenPersistence", _never
    ),
    # Limits
    "value_bytes_max": SettingRule("KVMaxValueSize", gt, if_absent=512 * 1024),
    "txn_bytes_max": SettingRule("TxnMaxReqLen", gt, if_absent=512 * 1024),
    "client_connections_max": SettingRule(
        "HTTPMaxConnsPerClient", _is_tighter, lambda count: max(count, 0), if_absent=0
    ),
    "client_requests_mode": SettingRule("RequestLimitsMode", _never, _limit_mode, if_absent=0),
    "client_reads_per_s": SettingRule("RequestLimitsReadRate", _is_tighter, _rate, if_absent=0),
    "client_writes_per_s": SettingRule("RequestLimitsWriteRate", _is_tighter, _rate, if_absent=0),
}

NOT_COMPARED: Final[Mapping[str, tuple[str, ...]]] = {
    "each cluster has its own members": (
        "node_name", "bind", "peer_port", "advertise", "bootstrap_expect", "bootstrap", "serf_port",
        "read_replica", "server", "retry_join", "tls_server_name",
    ),
    "clients do not notice them": (
        "data_dir", "config_file", "pid_file", "log_level", "log_file",
        "autopilot_cleanup_dead_servers", "autopilot_min_quorum", "autopilot_max_trailing_logs",
        "autopilot_last_contact_threshold_s", "autopilot_server_stabilization_s",
    ),
    "Consul does not reveal their contents": (
        "tls_key_file", "tls_ca_file", "acl_initial_management", "http_connections_max",
    ),
    "only their effects are compared": ("node_meta", "domain", "enable_script_checks"),
}  # fmt: skip
"""The other settings with a Consul name, by reason."""
