"""Limits for each single client, so that one program cannot take what the others need. Off by default.

Names, burst and texts are Consul's. What nodes forward to each other does not come through here, so a request
counts once, where its client sent it.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final

import structlog

from kvnode.auth.enforcer import AccessControl
from kvnode.errors import LimitExceeded, PermissionDenied
from kvnode.http.context import HttpSettings
from kvnode.http.request_counters import Recorder

_LOG = structlog.get_logger("kvnode.http")
_BURST_S: Final = 10.0
"""A client that was quiet may send the requests of so many seconds at once."""
_ROUNDING_S: Final = 1e-6
_CLIENTS_MAX: Final = 10_000
"""So many are remembered at a time. Beyond it, whoever has been quiet for longest gets a new allowance."""
_LOG_PAUSE_S: Final = 1.0


def address_of(transport: asyncio.BaseTransport) -> str:
    """Return a client's address, without its port."""
    peer = transport.get_extra_info("peername")
    return peer[0] if isinstance(peer, tuple) else "unknown"


class ClientLimits:
    """Counts each client's connections and requests."""

    def __init__(
        self, settings: HttpSettings, recorder: Recorder, access: AccessControl | None
    ) -> None:
        """``access`` None: tokens are not known, so only addresses tell clients apart."""
        self._connections_max = settings.client_connections_max
        self._rates = {"read": settings.client_reads_per_s, "write": settings.client_writes_per_s}
        self._mode = settings.client_requests_mode
        self._recorder = recorder
        self._access = access
        self._time = asyncio.get_running_loop().time
        self._connections: dict[str, int] = {}
        """By address."""
        self._whole_at: OrderedDict[tuple[str, str], float] = OrderedDict()
        """When a client's allowance for a kind of requests is whole again; the latest seen at the end."""
        self._silent_until = 0.0

    def connect(self, address: str) -> LimitExceeded | None:
        """Count a connection, or return why it is refused; what was counted needs a ``disconnect``."""
        count = self._connections.get(address, 0) + 1
        if 0 < self._connections_max < count:
            self._exceeded("connections", address)
            return LimitExceeded(
                "Your IP is issuing too many concurrent connections, please rate limit your calls"
            )
        self._connections[address] = count
        return None

    def disconnect(self, address: str) -> None:
        """Forget a connection."""
        self._connections[address] -= 1
        if not self._connections[address]:
            del self._connections[address]

    def admit(self, address: str, secret: str, *, write: bool) -> None:
        """Count a request.

        Raises:
            LimitExceeded: The client has sent too many.
        """
        kind = "write" if write else "read"
        rate = self._rates[kind]
        if self._mode == "disabled" or rate <= 0:
            return
        client = self._name(address, secret)
        now = self._time()
        former = max(now, self._whole_at.pop((client, kind), now))
        whole_at = former + 1 / rate
        is_over = whole_at - now > max(_BURST_S, 1 / rate) + _ROUNDING_S
        self._whole_at[client, kind] = former if is_over else whole_at
        if len(self._whole_at) > _CLIENTS_MAX:
            self._whole_at.popitem(last=False)
        if is_over:
            self._exceeded(kind, client)
            if self._mode == "enforcing":
                raise LimitExceeded(
                    "rate limit exceeded, try again later or against a different server"
                )

    def _name(self, address: str, secret: str) -> str:
        """Return the accessor of a token; unknown ones must not each have an allowance."""
        if self._access is None or not secret:
            return address
        try:
            return self._access.token(secret).row_id
        except PermissionDenied:
            return address

    def _exceeded(self, limit: str, client: str) -> None:
        self._recorder.exceeded[limit] += 1
        now = self._time()
        if now >= self._silent_until:
            self._silent_until = now + _LOG_PAUSE_S
            _LOG.warning("client_limit_exceeded", limit=limit, client=client, mode=self._mode)
