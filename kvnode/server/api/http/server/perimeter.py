"""Restrictions that apply to a request before ACLs do: blocked endpoints, write sources, browser origins."""

import ipaddress
from collections.abc import Mapping
from typing import Final

from kvnode.common.net.api_error import ApiError
from kvnode.common.net.own_host import parse_ip
from kvnode.server.api.http.router import RouteMatch
from kvnode.server.config import Config

UI_HEADER: Final = "X-Kvnode-UI"
"""Sent by the web UI. A page of another origin cannot set it without a CORS preflight."""

_SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
_ORIGIN_SHOWN_MAX: Final = 200


class Perimeter:
    """Enforces ``http_block_endpoints``, ``http_allow_write_from`` and ``http_allowed_origins``."""

    def __init__(self, config: Config) -> None:
        self._blocked = tuple(prefix.encode() for prefix in config.http_block_endpoints)
        self._writers = [ipaddress.ip_network(cidr) for cidr in config.http_allow_write_from]
        self._origins = frozenset(config.http_allowed_origins)

    @property
    def is_default(self) -> bool:
        """Whether no endpoint is blocked and every address may write."""
        return not self._blocked and not self._writers

    def check(
        self, method: str, found: RouteMatch, headers: Mapping[str, str], address: str
    ) -> None:
        """Check a request before its body is read.

        Raises:
            ApiError: The request is forbidden (403). The first two messages are Consul's.
        """
        if self._blocked and self._is_blocked(found):
            raise ApiError(403, "Endpoint is blocked by agent configuration")
        if method in _SAFE_METHODS:
            return
        # As in Consul, every other method under /v1 is restricted, even if the request only reads.
        if (found.v1 or found.route.is_write) and not self._may_write(address):
            raise ApiError(403, "Access is restricted")
        if is_cross_origin(headers) and not self._allows(origin := headers.get("Origin", "")):
            raise ApiError(
                403,
                f"cross-origin write from {origin[:_ORIGIN_SHOWN_MAX] or 'another site'} rejected, nothing "
                "was stored; to allow it, add the origin to http_allowed_origins",
            )

    def _is_blocked(self, found: RouteMatch) -> bool:
        consul_path = found.route.consul_path.encode("utf-8", "surrogateescape")
        if found.route.names_in_body and any(
            each.startswith(consul_path) for each in self._blocked
        ):
            return True
        spellings = [found.path, consul_path + found.rest] if consul_path else [found.path]
        return any(spelling.startswith(self._blocked) for spelling in spellings)

    def _may_write(self, address: str) -> bool:
        if not self._writers:
            return True
        try:
            client = parse_ip(address)
        except ValueError:
            return False
        return any(client in network for network in self._writers)

    def _allows(self, origin: str) -> bool:
        return "*" in self._origins or origin.lower() in self._origins


def is_cross_origin(headers: Mapping[str, str]) -> bool:
    """Whether a browser sent the request for a page of another origin.

    Browsers send ``Sec-Fetch-Site`` only to HTTPS and loopback URLs. ``same-site`` counts as cross-origin,
    because every port of localhost is the same site. Without that header, ``Origin`` is compared with the
    host that the browser addressed. A proxy may have rewritten ``Host``, so the web UI identifies itself.
    """
    site = headers.get("Sec-Fetch-Site")
    if site is not None:
        return site not in ("same-origin", "none")
    origin = headers.get("Origin")
    if origin is None or UI_HEADER in headers:
        return False
    hosts = [headers.get("Host", ""), *headers.get("X-Forwarded-Host", "").split(",")]
    authority = origin.partition("://")[2].lower()
    return not authority or authority not in [host.strip().lower() for host in hosts]
