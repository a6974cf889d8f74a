"""The interface between the lived-in workload and its three servers, which are simulated or real."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager
from enum import StrEnum
from typing import Any, Protocol

from tests.support.http.plain_http import Streams

SERVERS = range(3)
TEAMS = ("app", "app-prod", "shop")
DNS_PORT = 8600
CLUSTER_HOST = "kv.invalid"
MANAGEMENT_TOKEN = "lived-in-management"
SLOW_SYNC_S = 0.5


class Fault(StrEnum):
    """The ways in which one server is partly broken."""

    SHORT_DISK = "short-disk"
    """Another program leaves slightly less free space than the reserve."""
    FULL_DISK = "full-disk"
    """Another program leaves too little space for log entries."""
    SLOW_DISK = "slow-disk"
    """Each sync takes ``SLOW_SYNC_S``."""
    HUNG_DISK = "hung-disk"
    """No sync completes."""
    NO_NETWORK = "no-network"
    """The server loses all packets."""
    NO_APPLICATIONS = "no-applications"
    """The server reaches its peers and the load balancer, but not the instances that it probes."""
    NO_PEERS = "no-peers"
    """The server reaches everything except the other servers."""
    LOST_VOLUME = "lost-volume"
    """The server starts again as an empty node, which cannot reach its peers until the repair."""


def free_bytes_during(fault: Fault, reserve: int) -> int:
    """Return the space that ``SHORT_DISK`` or ``FULL_DISK`` leaves."""
    return reserve * 220 // 256 if fault is Fault.SHORT_DISK else reserve // 16


def token_of(team: str) -> str:
    """Return the secret of a team's token."""
    digits = team.encode().hex().ljust(32, "0")
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def history_entries(volume_bytes: int) -> int:
    """Return the default of ``history_entries_max``, scaled down for a smaller volume than the chart's."""
    return min(100_000, 100_000 * volume_bytes >> 30)


def settings(volume_bytes: int) -> dict[str, Any]:
    """Return the settings of the servers, apart from their addresses. All others have their defaults."""
    return {
        "bootstrap_expect": len(SERVERS),
        "acl_enabled": True,
        "acl_default_policy": "deny",
        "acl_initial_management": MANAGEMENT_TOKEN,
        "dns_port": DNS_PORT,
        "history_entries_max": history_entries(volume_bytes),
        "log_bytes_max": volume_bytes // 32,  # the default's share of the chart's volume
    }


class Hosting(Protocol):
    """Three servers, a host for the clients, and a host for the instances of services."""

    volume_bytes: int
    history_entries_max: int
    instance_ip: str

    async def connect(self, server: int) -> Streams:
        """Connect to a server's HTTP port."""

    async def query_dns(self, server: int, query: bytes) -> bytes:
        """Send a DNS message to a server, and return the response."""

    async def listen(self, port: int, make_protocol: Callable[[], asyncio.Protocol]) -> Any:
        """Listen at ``instance_ip``, and return an object with the method ``close``."""

    async def find_leader(self) -> int:
        """Wait for a leader."""

    def fullness(self, server: int) -> float:
        """Return the used fraction of a server's volume."""

    def broken(self, server: int, fault: Fault) -> AbstractContextManager[None]:
        """Keep a server broken in a ``with`` block."""
