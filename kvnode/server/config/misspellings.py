"""Guesses which setting an unknown key or variable stands for, and whether ignoring it widens access.

An unknown name is an error only if it resembles a protection *and* the final settings lack that protection.
``acls.enabled = true`` therefore stops a node without ACLs, whereas ``KVNODE_TLS_DIR`` stops none.
"""

import ipaddress
import re
from collections.abc import Callable, Mapping
from difflib import get_close_matches
from typing import Any, Final, NamedTuple

from kvnode.errors import SettingError
from kvnode.server.config import consul
from kvnode.server.config.protections import has_peer_tls, is_loopback
from kvnode.server.config.settings import SETTINGS, Config
from kvnode.server.config.values import convert, is_off

_SIMILARITY_MIN: Final = 0.84
_WILDCARDS: Final = ("0.0.0.0", "::", "[::]")


class _Protection(NamedTuple):
    """A setting that restricts access."""

    is_missing: Callable[[Config, Any], bool]
    """Takes the final settings, and the value of the unknown name in the setting's type."""
    synonyms: str = ""
    """Other names that an operator may try, separated by spaces."""


def _is_one_address(host: str) -> bool:
    try:
        return not ipaddress.ip_address(host.strip("[]")).is_unspecified
    except ValueError:
        return is_loopback(host)


_PEER_SECRET: Final = _Protection(
    lambda config, _: not (config.peer_secret or config.peer_secret_file)
)
_PROTECTIONS: Final[Mapping[str, _Protection]] = {
    "acl_enabled": _Protection(
        lambda config, _: not config.acl_enabled, "acl enable_acl use_acl acl_enforce acl_required"
    ),
    "acl_default_policy": _Protection(
        lambda config, value: value == "deny" != config.acl_default_policy,
        "acl_policy acl_default default_policy",
    ),
    "acl_enable_key_list_policy": _Protection(
        lambda config, _: config.acl_enabled and not config.acl_enable_key_list_policy,
        "acl_key_list_policy",
    ),
    "acl_protect_sessions": _Protection(
        lambda config, _: config.acl_enabled and not config.acl_protect_sessions,
        "acl_session_protection",
    ),
    # Without this token, any client can bootstrap the ACLs.
    "acl_initial_management": _Protection(
        lambda config, _: config.acl_enabled and not config.acl_initial_management,
        "acl_tokens_initial acl_tokens_management",
    ),
    "bind": _Protection(lambda config, value: config.bind in _WILDCARDS and _is_one_address(value)),
    "client": _Protection(
        lambda config, value: is_loopback(value) and not is_loopback(config.client)
    ),
    "http_allow_write_from": _Protection(
        lambda config, _: not config.http_allow_write_from, "allow_write_http_from"
    ),
    "http_block_endpoints": _Protection(
        lambda config, value: not set(value) <= set(config.http_block_endpoints), "block_endpoints"
    ),
    "peer_secret": _PEER_SECRET._replace(synonyms="encrypt_key"),
    "peer_secret_file": _PEER_SECRET._replace(synonyms="peer_secret_path"),
    "tls_cert_file": _Protection(
        lambda config, _: not config.tls_cert_file,
        "tls tls_enabled enable_tls tls_cert tls_certificate tls_cert_path",
    ),
    "tls_client": _Protection(
        lambda config, value: (
            is_loopback(value) and not is_loopback(config.tls_client or config.client)
        )
    ),
    "tls_min_version": _Protection(
        lambda config, value: (
            bool(config.tls_cert_file) and value == "tls13" != config.tls_min_version
        )
    ),
    "tls_peers": _Protection(
        lambda config, value: value == "require" and not has_peer_tls(config),
        "verify_outgoing verify_incoming_rpc verify_server_hostname tls_defaults_verify_outgoing "
        "tls_internal_rpc_verify_incoming tls_internal_rpc_verify_outgoing",
    ),
    "tls_verify_clients": _Protection(
        lambda config, _: not config.tls_verify_clients,
        "tls_verify verify_clients tls_client_auth tls_require_client_cert",
    ),
}


def _letters(name: str) -> str:
    return re.sub(r"[-_. ]", "", name.lower())


_SETTING_BY_SPELLING: Final = {
    _letters(spelling): name
    for name, setting in SETTINGS.items()
    for spelling in (
        name,
        *setting.consul_json,
        *(_PROTECTIONS[name].synonyms.split() if name in _PROTECTIONS else ()),
    )
} | {"httpsport": "tls_port"}


def intended_setting(name: str, config: Config) -> str:
    """Return the setting that a dotted key or a variable without its prefix resembles, or an empty string."""
    if consul.is_harmless(name) or name.lower().endswith(("_wan", "_ipv4", "_ipv6")):
        return ""
    # Without tls_port, tls_client would restrict nothing, so tls.client stands for client.
    unused = "tls_client" if config.tls_port < 0 else ""
    spellings = [
        spelling for spelling, setting in _SETTING_BY_SPELLING.items() if setting != unused
    ]
    parts = name.split(".")
    for start in range(len(parts)):  # a correct key may be in the wrong section
        letters = _letters("".join(parts[start:]))
        if matches := get_close_matches(letters, spellings, 1, _SIMILARITY_MIN):
            return _SETTING_BY_SPELLING[matches[0]]
    return ""


def widens_access(setting: str, raw: Any, config: Config) -> bool:
    """Whether ``config`` grants access that it would deny if ``setting`` had the value ``raw``."""
    protection = _PROTECTIONS.get(setting)
    if protection is None or is_off(raw) or raw in ("auto", "disabled", "none"):
        return False
    try:
        value = convert(SETTINGS[setting], raw, setting)
    except SettingError:
        # A switch or a block requests the protection. Any other value belongs to something else.
        is_switch = str(raw).lower() in ("true", "1") or isinstance(raw, list | dict)
        if not is_switch or setting in ("bind", "client", "tls_client"):
            return False
        value = SETTINGS[setting].default
    return protection.is_missing(config, value)
