"""Describes the settings in effect on this node, for ``GET /settings``."""

import json
from collections.abc import Sequence
from typing import Final

from kvnode.common.net.addresses import Address
from kvnode.server.api.auth.agent_tokens import DEFAULT, DNS
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.config.listeners import wants_https
from kvnode.server.config.protections import has_peer_tls
from kvnode.server.config.settings import SETTINGS, Config
from kvnode.server.replication.transport.secret import PeerSecrets

_RELOADED: Final = (
    "log_level",
    "access_log",
    "client_connections_max",
    "client_requests_mode",
    "client_reads_per_s",
    "client_writes_per_s",
)


def describe_settings(
    started: Config,
    reloaded: Config,
    access: AccessControl | None,
    dns: Sequence[Address],
    secrets: PeerSecrets,
) -> str:
    """Return a JSON object without secrets, paths and URLs. Tokens appear as their accessor IDs."""
    values = {
        name: getattr(reloaded if name in _RELOADED else started, name)
        for name, setting in SETTINGS.items()
        if not setting.secret and setting.form not in ("path", "url")
    }
    has_https = bool(started.tls_cert_file) and wants_https(started)
    values |= {
        "acl_default_token": access.agent_token_id(DEFAULT) if access else "",
        "acl_dns_token": access.agent_token_id(DNS) if access else "",
        "dns_port": dns[0].port if dns else -1,
        "tls_http": has_https and started.tls_http,
        "tls_verify_clients": has_https and started.tls_verify_clients,
        "authenticates_peers": not secrets.none_accepted or has_peer_tls(started),
        "peer_secret_use": secrets.use,
    }
    if access is not None:
        values |= access.restrictions._asdict()
    return json.dumps(values)
