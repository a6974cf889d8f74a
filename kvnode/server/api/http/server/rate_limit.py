"""Per-client connection and rate limits, so that one client cannot starve the others. Off by default.

The names, the burst size and the error messages are Consul's. Requests that nodes forward to each other
bypass these limits, so a request counts once, on the node that received it.
"""

import asyncio
from collections import OrderedDict
from typing import Final

import structlog

from kvnode.errors import LimitExceeded
from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.auth.users import credential_of, token_of
from kvnode.server.api.http.request_counters import RequestCounters
from kvnode.server.config import Config

_LOG = structlog.get_logger("kvnode.http")
_BURST_S: Final = 10.0
"""The burst size: an idle client may send this many seconds' worth of requests at once."""
_ROUNDING_S: Final = 1e-6
_CLIENTS_MAX: Final = 10_000
"""The number of token buckets that are tracked. Above it, the least recently used one is reset."""
_LOG_INTERVAL_S: Final = 1.0


def address_of(transport: asyncio.BaseTransport) -> str:
    """Return a client's address, without its port."""
    peer = transport.get_extra_info("peername")
    return peer[0] if isinstance(peer, tuple) else "unknown"


class ClientLimits:
    """Limits the connections and the request rate of each client."""

    def __init__(
        self, settings: Config, recorder: RequestCounters, access: AccessControl | None
    ) -> None:
        """If ``access`` is None, ACLs are disabled and clients are identified by their address alone."""
        self.configure(settings)
        self._recorder = recorder
        self._access = access
        self._time = asyncio.get_running_loop().time
        self._connections: dict[str, int] = {}
        """The number of open connections by address."""
        self._full_at: OrderedDict[tuple[str, str], float] = OrderedDict()
        """The time at which each token bucket (client, read or write) is full again, least recently
        used first.
        """
        self._silent_until = 0.0

    def configure(self, config: Config) -> None:
        """Apply the limits in ``config``."""
        self._connections_max = config.client_connections_max
        self._rates = {"read": config.client_reads_per_s, "write": config.client_writes_per_s}
        self._mode = config.client_requests_mode
        self.limits_rates = self._mode != "disabled"

    def connect(self, address: str) -> LimitExceeded | None:
        """Count a connection and return None, or return the error. A counted one needs a ``disconnect``."""
        count = self._connections.get(address, 0) + 1
        if 0 < self._connections_max < count:
            self._exceeded("connections", address)
            return LimitExceeded(
                "Your IP is issuing too many concurrent connections, please rate limit your calls"
            )
        self._connections[address] = count
        return None

    def disconnect(self, address: str) -> None:
        """Release a connection that ``connect`` counted."""
        self._connections[address] -= 1
        if not self._connections[address]:
            del self._connections[address]

    def admit(self, address: str, secret: str, *, write: bool) -> None:
        """Count a request.

        Raises:
            LimitExceeded: The client has exceeded its rate limit, and the mode is ``enforcing``.
        """
        kind = "write" if write else "read"
        rate = self._rates[kind]
        if rate <= 0:
            return
        client, logins = self._names(address, secret)
        now = self._time()
        shared = self._full_at.pop((logins, kind), now) if logins else now
        previous = max(now, self._full_at.pop((client, kind), shared))
        full_at = previous + 1 / rate
        is_exceeded = full_at - now > max(_BURST_S, 1 / rate) + _ROUNDING_S
        self._full_at[client, kind] = previous if is_exceeded else full_at
        if logins:
            self._full_at[logins, kind] = max(shared, self._full_at[client, kind])
        while len(self._full_at) > _CLIENTS_MAX:
            self._full_at.popitem(last=False)
        if is_exceeded:
            self._exceeded(kind, client)
            if self._mode == "enforcing":
                raise LimitExceeded(
                    "rate limit exceeded, try again later or against a different server"
                )

    def count_as_read(self, caller: Caller) -> None:
        """Count a request that was admitted as a write as a read instead, because it only waits.

        Raises:
            LimitExceeded: The client has exceeded its limit on reads. The request still counts as a write.
        """
        if not self.limits_rates:
            return
        self.admit(caller.address, caller.secret, write=False)
        client, _ = self._names(caller.address, caller.secret)
        if self._rates["write"] > 0 and (client, "write") in self._full_at:
            self._full_at[client, "write"] -= 1 / self._rates["write"]

    def _names(self, address: str, secret: str) -> tuple[str, str]:
        """Return the name of a client's bucket: its token's accessor ID, or else its address.

        A token from a login also has a second name, for its credential at this address. Its bucket starts as
        empty as the emptiest under that name, so that logging in again does not refill it.
        """
        token = token_of(self._access, secret)
        if token is None:
            return address, ""
        credential = credential_of(token)
        return token.row_id, credential and f"{credential} {address}"

    def _exceeded(self, limit: str, client: str) -> None:
        self._recorder.exceeded[limit] += 1
        now = self._time()
        if now >= self._silent_until:
            self._silent_until = now + _LOG_INTERVAL_S
            _LOG.warning("client_limit_exceeded", limit=limit, client=client, mode=self._mode)
