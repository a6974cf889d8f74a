"""``Discovery``: every source together, with a memory of the last good answer."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from kvnode.discovery.dns import Answer, DiscoverySettings, look_up
from kvnode.discovery.retry_join import Resolve, RetryJoin
from kvnode.errors import PeerUnreachable
from kvnode.net.addresses import Address
from kvnode.ports import Done

TTL_FLOOR_S = 1.0
TTL_CEILING_S = 30.0

log = structlog.get_logger(__name__)


class Discovery:
    """Finds addresses to try. It never adds or removes a member; the driver asks the nodes that answer.

    Rounds never overlap: a call during a round waits for that round's result. An answer is kept for its
    TTL, at least ``TTL_FLOOR_S`` and at most ``TTL_CEILING_S``. When a later round fails or is empty,
    the last good answer stays in force and ``reason`` says why (RC-56).

    Attributes:
        reason: Why the newest round gave nothing new; empty when it was good.
        failed: Whether DNS itself failed in the newest round.
    """

    def __init__(
        self,
        settings: DiscoverySettings,
        *,
        resolve: Resolve | None = None,
        ask: Callable[[DiscoverySettings], Awaitable[Answer]] = look_up,
    ) -> None:
        """Ask nothing yet.

        Args:
            settings: With the addresses to try (``retry_join``) and the name to ask DNS for (``join_srv``).
            resolve: Gives the IPs of a name; None: names are left as they are.
            ask: Runs one DNS round; tests pass their own.

        Raises:
            BadRequest: A value of ``--retry-join`` is not an address.
        """
        self.reason = ""
        self.failed = False
        self._retry_join = RetryJoin(
            settings.retry_join, settings.peer_port, settings.serf_port, resolve
        )
        self._settings = settings
        self._ask = ask
        self._last_good: list[Address] = []
        self._fresh_until = float("-inf")
        self._round: asyncio.Task[None] | None = None
        self._waiting: set[asyncio.Task[None]] = set()

    @property
    def problem(self) -> str:
        """Why the newest round found nobody, and what an operator can do about it; empty: it did."""
        if not self.reason:
            return ""
        if self.failed:
            return (
                f"{self.reason}: check --dns-servers (else /etc/resolv.conf), and that a NetworkPolicy lets "
                "this node ask port 53 over UDP and TCP"
            )
        return (
            f"{self.reason}: nobody is listed yet; should that last, check --join-srv, and that the headless "
            "Service publishes pods that are not ready"
        )

    async def lookup(self) -> list[str]:
        """Return the addresses of ``--retry-join`` as written, then those from DNS by ordinal; may be empty.

        Where Consul's gossip port is written, the address has kvnode's.

        Never raises for what DNS says; takes at most the settings' ``round_timeout_s``.
        """
        loop = asyncio.get_running_loop()
        if self._settings.join_srv and loop.time() >= self._fresh_until:
            if self._round is None:
                self._round = loop.create_task(self._ask_dns(), name="discovery round")
            await asyncio.shield(self._round)
        return [*dict.fromkeys(map(str, (*self._retry_join.seeds, *self._last_good)))]

    def discover(self, done: Done[list[str]]) -> None:
        """Call ``done`` with every address to ask, in a later turn of the running loop.

        After ``close`` it gets ``PeerUnreachable``.
        """
        task = asyncio.get_running_loop().create_task(self._discover(done), name="discover")
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)

    def tried(self, address: str, problem: str) -> None:
        """Note that an address was asked; ``problem`` says why nobody answered, empty when somebody did.

        An address that stays silent is logged as the operator wrote it.
        """
        self._retry_join.tried(address, problem)

    async def close(self) -> None:
        """Cancel what is under way. Idempotent."""
        tasks = [*self._waiting]
        if self._round is not None:
            tasks.append(self._round)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _discover(self, done: Done[list[str]]) -> None:
        try:
            seeds = await self.lookup()
            places = await self._retry_join.places()
        except asyncio.CancelledError:
            done(None, PeerUnreachable("discovery was stopped", took_effect="no"))
            raise
        if seeds or not self.problem:
            done(list(dict.fromkeys((*seeds, *places))), None)
        else:
            done(None, PeerUnreachable(self.problem, took_effect="no"))

    async def _ask_dns(self) -> None:
        try:
            answer = await self._ask(self._settings)
        finally:
            self._round = None
        news = answer.reason != self.reason
        self.reason, self.failed = answer.reason, answer.failed
        ttl_s = min(max(answer.ttl_s, TTL_FLOOR_S), TTL_CEILING_S)
        self._fresh_until = asyncio.get_running_loop().time() + ttl_s
        if answer.seeds:
            self._last_good = answer.seeds
        elif news:
            emit = log.warning if answer.failed else log.info
            emit("discovery_found_nobody", reason=answer.reason, kept=len(self._last_good))
