"""Checks that every security setting ("protection") in a Consul configuration takes effect.

A key that restricts access either maps to a setting (``consul_json``), or has an entry in
``_REQUIREMENTS`` that states which settings provide the same protection. If they do not, and access
would be wider than configured, the node does not start. Otherwise it logs a warning. ``misspellings`` applies
the same rule to unknown keys.
"""

import ipaddress
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from kvnode.errors import SettingError
from kvnode.server.config.listeners import wants_https
from kvnode.server.config.notices import ConfigNotices, Notice
from kvnode.server.config.settings import SETTINGS, Config
from kvnode.server.config.values import convert, is_off


class _Requirement(NamedTuple):
    """The condition under which the protection of a Consul key is in effect."""

    is_met: Callable[[Config, Any], bool]
    """Takes the final settings and the value of the key."""
    problem: str
    """The message, which states what is missing and what the operator can do."""
    widens_access: Callable[[Config], bool] = lambda _config: True
    """Whether the node grants more access if the requirement is not met."""


def has_peer_tls(config: Config) -> bool:
    """Whether the node requires verified TLS from its peers."""
    return bool(config.tls_cert_file) and config.tls_peers == "require"


def _never(_config: Config) -> bool:
    return False


def _lacks_https(config: Config) -> bool:
    return not (config.tls_cert_file and wants_https(config))


def is_loopback(hosts: str) -> bool:
    """Whether every address in a space-separated list is a loopback address."""
    try:
        return all(
            host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
            for host in hosts.split()
        )
    except ValueError:
        return False


def _unsupported(problem: str, widens_access: Callable[[Config], bool]) -> _Requirement:
    return _Requirement(lambda _config, _value: False, problem, widens_access)


def _same_as(name: str, widens_access: Callable[[Config], bool]) -> _Requirement:
    setting = SETTINGS[name]
    return _Requirement(
        lambda config, value: getattr(config, name) == convert(setting, value, setting.flag),
        _ONE_CERTIFICATE,
        widens_access,
    )


def _limits_listener(name: str) -> _Requirement:
    """Require that a port listens only on the address that Consul's key names, or on loopback."""
    setting = SETTINGS[name]

    def is_met(config: Config, value: Any) -> bool:
        actual = getattr(config, name)
        return is_loopback(actual) or actual == convert(setting, value, setting.flag)

    return _Requirement(
        is_met,
        f"another setting overrides this address; set {setting.flag} to it, or remove one of the two",
    )


def _limits_https_listener(config: Config, value: Any) -> bool:
    name = "tls_client" if config.tls_port >= 0 else "client"
    return _limits_listener(name).is_met(config, value)


def _has_tls_version(config: Config, value: Any) -> bool:
    wanted = convert(SETTINGS["tls_min_version"], value, "tls_min_version")
    return wanted in ("tls12", config.tls_min_version)


def _is_local_primary(config: Config, value: Any) -> bool:
    return not config.acl_enabled or str(value).lower() == config.datacenter.lower()


_PEER_TLS: Final = _Requirement(
    lambda config, _: has_peer_tls(config),
    "requires TLS between nodes; set --tls-cert-file, --tls-key-file and --tls-ca-file on every node, and "
    "leave --tls-peers at require",
)
_CLIENT_CERTIFICATES: Final = _Requirement(
    lambda config, _: config.tls_verify_clients,
    "another setting turns off client certificates; set --tls-verify-clients, or remove this key",
)
_CA_PATH: Final = _Requirement(
    lambda config, _: bool(config.tls_ca_file),  # Consul also prefers ca_file
    "a directory of CA certificates is not supported; concatenate them into one --tls-ca-file",
    _never,  # a node that verifies certificates does not start without a CA file
)
_CIPHER_SUITES: Final = _Requirement(
    lambda config, _: config.tls_min_version == "tls13",
    "the cipher suites of TLS 1.2 cannot be configured; set --tls-min-version=tls13, or remove this key",
    _never,
)
_TLS_VERSION: Final = _Requirement(
    _has_tls_version,
    "another setting allows an older TLS version; set --tls-min-version=tls13",
    lambda config: bool(config.tls_cert_file),
)
_DOWN_POLICY: Final = _Requirement(
    lambda config, value: not config.acl_enabled or str(value).lower() != "deny",
    "deny is not supported, because a partitioned node serves DNS and its own agent endpoints with its "
    "cached ACLs; remove this key",
)
_PRIMARY: Final = _Requirement(
    _is_local_primary,
    "the ACLs of another datacenter cannot be used, because there is no WAN federation; name this node's "
    "--datacenter, and create the ACLs in this cluster",
    lambda config: config.acl_default_policy != "deny" or not config.acl_initial_management,
)
_SEGMENTS: Final = _unsupported(
    "network segments are not supported; separate the nodes with a firewall", _never
)
_ONE_CERTIFICATE: Final = (
    "HTTPS and the peer port use the same certificate, key and CA; move them to tls.defaults"
)

_REQUIREMENTS: Final[Mapping[str, _Requirement]] = {
    "acl.down_policy": _DOWN_POLICY,
    "acl_down_policy": _DOWN_POLICY,
    "acl.msp_disable_bootstrap": _Requirement(
        lambda config, _: not config.acl_enabled or bool(config.acl_initial_management),
        "any client could bootstrap the ACLs; set --acl-initial-management",
    ),
    "acl_datacenter": _PRIMARY,
    "primary_datacenter": _PRIMARY,
    "addresses.http": _limits_listener("client"),
    "addresses.https": _Requirement(
        _limits_https_listener,
        "another setting overrides this address; set --client to it (--tls-client with --tls-port), or "
        "remove one of the two",
    ),
    "audit.enabled": _unsupported(
        "Consul's audit sinks are not supported; use --acl-audit instead", _never
    ),
    "auto_config.enabled": _unsupported(
        "servers do not distribute settings; give this node its own ACL settings, certificate "
        "and peer secret",
        lambda config: not (config.acl_enabled and has_peer_tls(config)),
    ),
    "auto_encrypt": _PEER_TLS,  # repeated blocks are not flattened
    "auto_encrypt.tls": _PEER_TLS,
    "enable_agent_tls_for_checks": _unsupported(
        "health checks use the system's CA certificates and present no certificate; remove this key, and "
        "name a private CA in the variable SSL_CERT_FILE",
        _never,
    ),
    "limits.rpc_rate": _Requirement(
        lambda _, value: str(value).startswith("-"),  # negative means unlimited
        "requests between nodes have no rate limit; use --client-reads-per-s and --client-writes-per-s",
        _never,
    ),
    "partition": _Requirement(
        lambda _, value: value == "default",
        "admin partitions are not supported; run one cluster for each",
    ),
    "segment": _SEGMENTS,
    "segments": _SEGMENTS,
    "serf_lan_allowed_cidrs": _Requirement(
        lambda config, _: is_loopback(config.bind),
        "the peer port has no address filter; protect it with --peer-secret-file, TLS or a firewall, and "
        "remove this option",
    ),
    "verify_outgoing": _PEER_TLS,
    "verify_incoming_rpc": _PEER_TLS,
    "verify_server_hostname": _PEER_TLS,
    "verify_incoming_https": _CLIENT_CERTIFICATES,
    "ca_path": _CA_PATH,
    "tls_cipher_suites": _CIPHER_SUITES,
    "tls.defaults.verify_outgoing": _PEER_TLS,
    "tls.defaults.verify_server_hostname": _PEER_TLS,
    "tls.internal_rpc.verify_incoming": _PEER_TLS,
    "tls.internal_rpc.verify_outgoing": _PEER_TLS,
    "tls.internal_rpc.verify_server_hostname": _PEER_TLS,
    "tls.https.verify_incoming": _CLIENT_CERTIFICATES,
    "tls.https.ca_file": _same_as("tls_ca_file", lambda config: config.tls_verify_clients),
    "tls.https.cert_file": _same_as("tls_cert_file", _lacks_https),
    "tls.https.key_file": _same_as("tls_key_file", _lacks_https),
    **{
        f"tls.{section}.{key}": requirement
        for section in ("defaults", "internal_rpc", "https")
        for key, requirement in (
            ("ca_path", _CA_PATH),
            ("tls_cipher_suites", _CIPHER_SUITES),
            ("tls_min_version", _TLS_VERSION),
        )
    },
}


def has_requirement(key: str) -> bool:
    """Whether ``check_protections`` handles this key."""
    return key in _REQUIREMENTS


def check_protections(config: Config, findings: ConfigNotices) -> None:
    """Check the final settings against the keys of all configuration files.

    Args:
        config: The settings from files, variables and flags together.
        findings: Has the keys. Receives an error or a warning for each protection without effect.
    """
    keys = findings.keys
    for key, given in keys.items():
        requirement = _REQUIREMENTS.get(key)
        if requirement is None or is_off(given.value):
            continue
        with findings.collecting():
            if not requirement.is_met(config, given.value):
                message = f"{given.place}: {requirement.problem}"
                if requirement.widens_access(config):
                    raise SettingError(message)
                findings.notices.append(Notice("protection_missing", message))
    # The one CA file would admit HTTP clients with a certificate that was issued for the peer port.
    general, peers = keys.get("tls.defaults.ca_file"), keys.get("tls.internal_rpc.ca_file")
    if config.tls_verify_clients and general and peers and general.value != peers.value:
        findings.errors.append(f"{peers.place}: {_ONE_CERTIFICATE}")
