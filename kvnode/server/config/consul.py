"""Consul's flags and configuration keys that have no effect in kvnode.

Those with an effect are declared with their setting (``consul_flags``, ``consul_json``), and security
settings are checked by ``kvnode.server.config.protections``. The rest are ignored: silently if that makes no
difference, and otherwise with a notice.
"""

from typing import Any, Final

SILENT_SWITCHES = frozenset({"disable-host-node-id", "rejoin"})
"""Boolean flags that are ignored silently, because they make no difference in kvnode."""

HTTPS_PORT_FLAG: Final = "-https-port"
"""Overrides ``ports.https``. It is recorded among the keys of the files, under this name."""

IGNORED_SWITCHES = frozenset(
    {
        "disable-keyring-file",
        "auto-reload-config",
        "syslog",
    }
)
"""Boolean flags that are logged as having no effect."""

IGNORED_VALUES = frozenset(
    {
        "advertise-wan",
        "check_output_max_size",
        "default-query-time",
        "grpc-port",
        "grpc-tls-port",
        "join-wan",
        "log-rotate-bytes",
        "log-rotate-duration",
        "log-rotate-max-files",
        "max-query-time",
        "primary-gateway",
        "protocol",
        "raft-protocol",
        "retry-interval",
        "retry-interval-wan",
        "retry-join-wan",
        "retry-max",
        "retry-max-wan",
        "segment",
        "serf-lan-allowed-cidrs",
        "serf-lan-bind",
        "serf-wan-allowed-cidrs",
        "serf-wan-bind",
        "serf-wan-port",
        "ui-content-path",
        "ui-dir",
    }
)
"""Flags with a value that are reported as having no effect."""

REPLACEMENTS: Final = {
    "watches": "; run each handler with consul watch or kvnode kv watch",
}
"""Advice that is appended to the notice about an ignored key."""

_ANY: Final = object()

_SILENT_KEYS: Final[dict[str, Any]] = {
    "disable_update_check": _ANY,
    "disable_host_node_id": _ANY,
    "skip_leave_on_interrupt": True,
    "rejoin_after_leave": _ANY,
    "enable_debug": False,
    "dns_config.use_cache": _ANY,  # every node has the full state
    "dns_config.cache_max_age": _ANY,
    "ports.grpc": -1,
    "ports.grpc_tls": -1,
    "ports.serf_wan": _ANY,
    "performance.raft_multiplier": _ANY,
    "performance.leave_drain_time": _ANY,
    # Every node stores the ACLs itself, and agents need no token for their own work.
    "acl.enable_token_replication": _ANY,
    "acl.policy_ttl": _ANY,
    "acl.role_ttl": _ANY,
    "acl.token_ttl": _ANY,
    "acl.tokens.agent": _ANY,
    "acl.tokens.agent_master": _ANY,
    "acl.tokens.agent_recovery": _ANY,
    "acl.tokens.config_file_service_registration": _ANY,
    "acl.tokens.replication": _ANY,
    "encrypt_verify_incoming": True,
    "encrypt_verify_outgoing": True,
    "acl_agent_master_token": _ANY,
    "acl_agent_token": _ANY,
    "acl_enforce_version_8": _ANY,
    "acl_replication_token": _ANY,
    "acl_ttl": _ANY,
    "enable_acl_replication": _ANY,
    "disable_remote_exec": True,
    "http_config.use_cache": _ANY,
    "tls_prefer_server_cipher_suites": _ANY,
}
"""Keys that are ignored silently if they have this value, which matches kvnode's behaviour."""

_HARMLESS: Final = (
    "audit.sink.",  # audit.enabled decides
    # auto_config.enabled decides; the rest configures how servers issue credentials
    "auto_config.",
    "auto_encrypt.",  # auto_encrypt.tls decides
    "connect.",  # there is no service mesh
    "telemetry.",
    "cloud.",
    "http_config.max_header_bytes",  # headers have a fixed limit
    "addresses.grpc",
    "serf_wan",
    "tls.grpc.",  # there is no gRPC port
)
"""Prefixes of keys that look like security settings, although ignoring them exposes nothing."""


def is_silent(key: str, value: Any) -> bool:
    """Whether a key of a configuration file is skipped without a notice."""
    # Turning off a feature that does not exist makes no difference.
    expected = _SILENT_KEYS.get(key, False)
    return (
        expected is _ANY
        or value in ("", [], {})
        or (type(expected) is type(value) and expected == value)
    )


def is_harmless(key: str) -> bool:
    """Whether a key can be ignored with a notice although its name suggests a security setting."""
    return key in _SILENT_KEYS or key.startswith(_HARMLESS)
