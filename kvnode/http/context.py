"""What the HTTP server gets from the agent: a replica, the settings, and a few hooks."""

from __future__ import annotations

import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.registry import Collector

from kvnode.config import Config
from kvnode.replica.facade import ReplicaFacade
from kvnode.scheduling import budget_table
from kvnode.tls.listener import Refusal

CONSUL_VERSION: Final = "1.22.0"
"""The version that is reported to Consul's clients, which compare it with 1.x."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpSettings(Config):
    """The operator's settings, and bounds that only tests change.

    Every bound has an answer of its own when it is reached (RC-67).
    """

    header_bytes_max: int = 32 * 1024
    """Header lines of a request, together. With more it is 431."""
    handshakes_max: int = 256
    """Connections whose TLS handshake is under way; the oldest gives way."""
    requests_max: int = 8_192
    """Requests in progress on all connections."""
    pending_bytes_max: int = 64 * 1024 * 1024
    """Bodies of requests in progress, received so far."""
    feed_heartbeat_s: float = 15.0
    """A change feed that has nothing to tell says that it is there."""
    feed_initial_s: float = 120.0
    """For how long a feed may take to hand over the state that it begins with."""
    feed_initials_max: int = 8
    """Feeds at a time that do; further ones wait."""
    uploads_max: int = 2
    """Bodies that go to a file, at a time (``upload_bytes_max``)."""
    spool_dir: str = ""
    """Where large bodies wait in files; empty: where the system keeps temporary files."""
    spool_reserve_bytes: int = 0
    """What spooling must leave free on the volume of ``spool_dir``."""
    pipeline_max: int = 16
    """Reads in progress on one connection; more wait in the socket."""
    list_turn_s: float = budget_table.HTTP_S
    """For how long a list may hold up everything else before it lets others run."""
    long_lists_max: int = 2
    """Long lists being built at a time; further ones wait."""
    idle_timeout_s: float = 120.0
    """Longer than the 90 s after which Go clients drop an idle connection, so that they do first."""
    receive_timeout_s: float = 30.0
    """From a request's first byte to its last."""
    write_timeout_s: float = 60.0
    """For how long a client may refuse to take its answer."""
    ready_leader_grace_s: float = 15.0
    """For how long a node without a leader stays ready: an election must not empty the Service."""
    pods_timeout_s: float = 3.0
    """For finding and asking all pods."""
    fast_path: bool = True
    """Serve the KV routes without aiohttp. Off: the same answers, more slowly."""

    @property
    def node_header(self) -> str:
        """The name as a header can hold it: version 0.1.0 founded nodes whose names end in a line end."""
        return " ".join(self.node_name.split())

    @property
    def clients_verified(self) -> bool:
        """Only the health routes are served without a client certificate; TLS has verified the rest."""
        return self.tls_verify_clients and self.tls_http

    @property
    def denies(self) -> bool:
        """Whether access rules are on, and deny what they do not name."""
        return self.acl_enabled and self.acl_default_policy == "deny"

    @property
    def limits_clients(self) -> bool:
        """Whether single clients have limits."""
        return self.client_connections_max > 0 or self.client_requests_mode != "disabled"

    @property
    def session_ttl_min_ns(self) -> int:
        """``session_ttl_min_s`` as Consul's API counts."""
        return round(self.session_ttl_min_s * 10**9)


async def no_addresses() -> list[str]:
    """Find no pods: the default of ``HttpContext.pod_addresses``."""
    return []


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpContext:
    """Everything that the routes reach for."""

    replica: ReplicaFacade
    settings: HttpSettings
    pod_addresses: Callable[[], Awaitable[list[str]]] = no_addresses
    """Asks discovery for ``host:port`` of every pod's peer port. May fail or hang; it is bounded."""
    notes: Callable[[], dict[str, str]] = dict
    """What is not well around the node, by a word each: shown by readiness, which it does not fail."""
    reload: Callable[[], Awaitable[None]] | None = None
    """``PUT /v1/agent/reload``; None: the route answers that it cannot."""
    follow_log: Callable[[str, bool], AsyncGenerator[bytes, None]] | None = None
    """The log from now on: from this level (``trace`` … ``error``), as JSON or not; one line per chunk. None:
    the route answers that it cannot."""
    leave: Callable[[], Awaitable[None]] | None = None
    """``PUT /v1/agent/leave``; starts to leave and returns."""
    tls: Callable[[], ssl.SSLContext] | None = None
    """Gives the context for the next connection; None: plain HTTP."""
    tls_refused: Callable[[Refusal], None] = lambda _: None
    """Told of connections that failed the handshake."""
    changed_at: Callable[[int], float | None] = lambda _: None
    """Returns about when an index was committed, in seconds since 1970; None: it is not known."""
    collectors: tuple[Collector, ...] = field(default=())
    """Further metrics of the process, read at each scrape."""
