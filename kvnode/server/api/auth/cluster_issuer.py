"""Fetches the signing keys of the Kubernetes cluster that this node runs in.

By default, an API server shows its discovery document and its keys only to service accounts. The pod's
token is sent for two fixed paths, to the API server of the node's own settings, which must have a
certificate of the pod's CA. Neither an auth method nor a response can direct it anywhere else.
"""

import asyncio
import os
from pathlib import Path
from typing import Final

from yarl import URL

from kvnode.errors import ApiServerFailed
from kvnode.server.api.auth.fetch import FetchError, fetch_json
from kvnode.server.api.auth.key_sets import DISCOVERY_PATH, KeySet, KeySource, fetch_keys, load_keys
from kvnode.server.config import Config
from kvnode.server.replication.kubernetes import credentials

_JWKS_PATH: Final = "/openid/v1/jwks"
_SERVICE_NAMES: Final = (
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
)


async def fetch_any_keys(config: Config, source: KeySource) -> KeySet:
    """Download an issuer's keys, with the pod's credentials if the issuer is its API server.

    Raises:
        FetchError: A request failed, or a response is malformed.
    """
    server = _own_api_server(config, source)
    account = await asyncio.to_thread(_account, config.kubernetes_credentials) if server else None
    if account is None:
        return await fetch_keys(source)
    ca_pem, token = account
    issuer = None
    if source.is_issuer:
        issuer = (await fetch_json(server + DISCOVERY_PATH, ca_pem, None, token)).get("issuer")
        if not (isinstance(issuer, str) and issuer):
            raise FetchError("the discovery document lacks an issuer")
    # The document's jwks_uri is not followed. It names an external address, often of the same server.
    return await load_keys(await fetch_json(server + _JWKS_PATH, ca_pem, None, token), issuer)


def _own_api_server(config: Config, source: KeySource) -> str:
    """Return the origin of this pod's API server if ``source`` refers to it, and otherwise ""."""
    try:
        server = URL(config.kubernetes_api or credentials.default_api(os.environ))
        url = URL(source.url)
        names = (*_SERVICE_NAMES, f"kubernetes.default.svc.{config.domain}")
        known = [(server.host, server.port), *[(name, 443) for name in names]]
        is_own = (
            url.scheme == server.scheme == "https"
            and (url.host, url.port) in known
            and url.path.rstrip("/") == ("" if source.is_issuer else _JWKS_PATH)
        )
    except ValueError:
        return ""
    return str(server.origin()) if is_own else ""


def _account(directory: str) -> tuple[str, str] | None:
    """Read the pod's CA certificate and token, or return None if they are not mounted."""
    try:
        ca_pem = Path(directory, "ca.crt").read_text("ascii")
        return (ca_pem, credentials.read(directory, "token")) if ca_pem else None
    except OSError, ValueError, ApiServerFailed:
        return None
