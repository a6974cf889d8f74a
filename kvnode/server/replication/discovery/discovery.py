"""Combines ``--retry-join`` and DNS, and caches the last non-empty DNS result."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from kvnode.common.conditions import Conditions, Severity, declare
from kvnode.common.net.addresses import Address
from kvnode.common.scheduling.tasks import cancel_all, spawn
from kvnode.errors import PeerUnreachable
from kvnode.server.replication.discovery.dns import DiscoverySettings, DnsResult, look_up
from kvnode.server.replication.discovery.retry_join import Resolve, RetryJoin
from kvnode.server.replication.ports import Done

TTL_FLOOR_S = 1.0
TTL_CEILING_S = 30.0

log = structlog.get_logger(__name__)

_DISCOVERY: Final = declare(
    "discovery",
    Severity.WARNING,
    meaning="The node's DNS queries for its peers fail.",
    remedy="Repair DNS before you restart or add a node.",
    is_public=True,
)


class Discovery:
    """Finds addresses to try. It never adds or removes a member.

    A call during a DNS round waits for that round's result. A result is cached for its TTL, clamped to
    ``TTL_FLOOR_S`` and ``TTL_CEILING_S``. If a later round fails or is empty, the last non-empty result
    stays in use (RC-56).

    Attributes:
        reason: Why the latest round found no address, or empty if it found one.
        failed: Whether DNS itself failed in the latest round.
    """

    def __init__(
        self,
        settings: DiscoverySettings,
        *,
        resolve: Resolve | None = None,
        query_dns: Callable[[DiscoverySettings], Awaitable[DnsResult]] = look_up,
    ) -> None:
        """Parse the settings. No query is sent yet.

        Args:
            settings: The addresses to try (``retry_join``) and the DNS name to query (``join_srv``).
            resolve: Returns the IP addresses of a name. With None, names are not resolved.
            query_dns: Runs one DNS round. Tests replace it.

        Raises:
            BadRequest: A value of ``--retry-join`` is not an address.
        """
        self.reason = ""
        self.failed = False
        self._retry_join = RetryJoin(
            settings.retry_join, settings.peer_port, settings.serf_port, resolve
        )
        self._settings = settings
        self._query_dns = query_dns
        self._last_good: list[Address] = []
        self._fresh_until = float("-inf")
        self._round: asyncio.Task[None] | None = None
        self._waiting: set[asyncio.Task[None]] = set()

    @property
    def problem(self) -> str:
        """Why the latest round found no address and what the operator can do, or empty if it found one."""
        if not self.reason:
            return ""
        if self.failed:
            return (
                f"{self.reason}: check --dns-servers (else /etc/resolv.conf), and that a NetworkPolicy lets "
                "this node reach port 53 over UDP and TCP"
            )
        return (
            f"{self.reason}: no node is listed yet; if this persists, check --join-srv and that the headless "
            "Service publishes pods that are not ready"
        )

    def report_to(self, conditions: Conditions) -> None:
        """Register this component's condition, so that failing queries show before they do harm."""
        conditions.watch(_DISCOVERY, lambda: self.problem if self.failed else "")

    async def lookup(self) -> list[str]:
        """Return the addresses from ``--retry-join``, followed by those from DNS in ordinal order.

        Consul's gossip port is replaced by kvnode's peer port. DNS errors are not raised, and the call
        takes at most ``round_timeout_s``.
        """
        loop = asyncio.get_running_loop()
        if self._settings.join_srv and loop.time() >= self._fresh_until:
            if self._round is None:
                self._round = loop.create_task(self._run_round(), name="discovery round")
            await asyncio.shield(self._round)
        return [*dict.fromkeys(map(str, (*self._retry_join.seeds, *self._last_good)))]

    def discover(self, done: Done[list[str]]) -> None:
        """Look up all addresses in a task, and pass them to ``done``.

        If ``close`` cancels the task, ``done`` receives ``PeerUnreachable``.
        """
        task = spawn(self._discover(done), name="discover")
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)

    def tried(self, address: str, problem: str) -> None:
        """Record a connection attempt. ``problem`` is the reason for its failure, or empty on success.

        An address that stays unreachable is logged as the operator wrote it.
        """
        self._retry_join.tried(address, problem)

    async def close(self) -> None:
        """Cancel the running lookups. Idempotent."""
        tasks = [task for task in (*self._waiting, self._round) if task is not None]
        await cancel_all(tasks)

    async def _discover(self, done: Done[list[str]]) -> None:
        try:
            seeds = await self.lookup()
            addresses = await self._retry_join.places()
        except asyncio.CancelledError:
            done(None, PeerUnreachable("discovery was stopped", took_effect="no"))
            raise
        if seeds or not self.problem:
            done(list(dict.fromkeys((*seeds, *addresses))), None)
        else:
            done(None, PeerUnreachable(self.problem, took_effect="no"))

    async def _run_round(self) -> None:
        try:
            result = await self._query_dns(self._settings)
        finally:
            self._round = None
        has_changed = result.reason != self.reason
        self.reason, self.failed = result.reason, result.failed
        ttl_s = min(max(result.ttl_s, TTL_FLOOR_S), TTL_CEILING_S)
        self._fresh_until = asyncio.get_running_loop().time() + ttl_s
        if result.seeds:
            self._last_good = result.seeds
        elif has_changed:
            emit = log.warning if result.failed else log.info
            emit("discovery_found_nobody", reason=result.reason, kept=len(self._last_good))
