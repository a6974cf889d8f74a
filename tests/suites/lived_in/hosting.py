"""The interface between the lived-in workload and its three servers, which are simulated or real."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager
from enum import StrEnum
from typing import Any, Protocol

from tests.support.http.plain_http import Streams

SERVERS = range(3)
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
    HUNG_DISK = "hung-disk"
    NO_NETWORK = "no-network"
    NO_APPLICATIONS = "no-applications"
    """The server reaches its peers and the load balancer, but not the instances that it probes."""


def free_bytes_during(fault: Fault, reserve: int) -> int:
    """Return the space that ``SHORT_DISK`` or ``FULL_DISK`` leaves."""
    return reserve * 220 // 256 if fault is Fault.SHORT_DISK else reserve // 16


def settings(volume_bytes: int) -> dict[str, Any]:
    """Return the settings of the servers, apart from their addresses. All others have their defaults."""
    return {
        "bootstrap_expect": len(SERVERS),
        "acl_enabled": True,
        "acl_default_policy": "deny",
        "acl_protect_sessions": True,
        "acl_initial_management": MANAGEMENT_TOKEN,
        "log_bytes_max": volume_bytes // 32,  # the default's share of the chart's volume
    }


class Hosting(Protocol):
    """Three servers, a host for the clients, and a host for the instances of services."""

    volume_bytes: int
    instance_ip: str

    async def connect(self, server: int) -> Streams:
        """Connect to a server's HTTP port."""

    async def listen(self, port: int, make_protocol: Callable[[], asyncio.Protocol]) -> Any:
        """Listen at ``instance_ip``, and return an object with the method ``close``."""

    async def find_leader(self) -> int:
        """Wait for a leader."""

    def fullness(self, server: int) -> float:
        """Return the used fraction of a server's volume."""

    def broken(self, server: int, fault: Fault) -> AbstractContextManager[None]:
        """Keep a server broken in a ``with`` block."""
