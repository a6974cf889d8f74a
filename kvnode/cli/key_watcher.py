"""Reads keys and waits for changes to them with blocking queries."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvnode.cli.output import print_message
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.origin import number_in
from kvnode.client.results import parse_pairs
from kvnode.client.routes import kv_path
from kvnode.errors import KvnodeError, NotNow, PermissionDenied
from kvnode.net.backoff import Backoff

WAIT_S: Final = 60.0
SETTLE_S: Final = 0.5
"""Changes within this time of each other are coalesced."""
SETTLE_MAX_S: Final = 5.0
"""The longest time for which a burst of changes can delay the notification."""


def exit_on_sigterm() -> None:
    """Exit with 0 on SIGTERM. Without a handler, PID 1 of a container ignores the signal."""
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))


class WatchTarget(NamedTuple):
    """A key, or a key prefix."""

    name: str
    is_prefix: bool


class _State(NamedTuple):
    pairs: Sequence[KVPair]
    at: int
    """The index of the response."""

    def values(self) -> dict[str, bytes]:
        return {pair.key: pair.value for pair in self.pairs}


class KeyWatcher:
    """Watches keys and caches their last state, which stays available while the cluster is unreachable.

    Args:
        kv: The client.
        lasting: Retry an unavailable cluster indefinitely instead of raising the error.
    """

    def __init__(self, kv: KvnodeClient, *, lasting: bool) -> None:
        self._kv = kv
        self._lasting = lasting
        self._known: dict[WatchTarget, _State] = {}
        self._backoff = Backoff(0.2, 5.0)
        self._is_available = True
        self._is_watching = False
        """True once the caller has a state to keep. From then on a denied read is retried too."""

    @property
    def has_read(self) -> bool:
        """Whether any key or prefix has been read, and is therefore watched."""
        return bool(self._known)

    def known(self, place: WatchTarget) -> Sequence[KVPair] | None:
        """Return the cached pairs, or None if the target has not been read yet."""
        state = self._known.get(place)
        return None if state is None else state.pairs

    async def pairs(self, place: WatchTarget) -> Sequence[KVPair]:
        """Return the cached pairs, reading them first if necessary.

        Raises:
            KvnodeError: The first read failed.
        """
        while place not in self._known:
            try:
                self._known[place] = await self._read(place)
            except (NotNow, PermissionDenied) as error:
                if not (self._lasting if isinstance(error, NotNow) else self._is_watching):
                    raise
                await self._pause(error)
        return self._known[place].pairs

    async def changed(self) -> None:
        """Wait until a watched value changes, or a key is added or deleted.

        A burst of changes is coalesced. Errors are retried indefinitely.
        """
        self._is_watching = True
        loop = asyncio.get_running_loop()
        while not await self._is_different(WAIT_S):
            pass
        latest = loop.time() + SETTLE_MAX_S
        while await self._is_different(SETTLE_S) and loop.time() < latest:
            pass

    async def _is_different(self, wait_s: float) -> bool:
        """Wait for up to about ``wait_s``, and return whether a watched value changed."""
        if not self._known:
            await asyncio.sleep(wait_s)
            return False
        tasks = {
            asyncio.create_task(self._read(target, state.at, wait_s)): target
            for target, state in self._known.items()
        }
        is_different = False
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                state, target = task.result(), tasks[task]
                is_different |= state.values() != self._known[target].values()
                self._known[target] = state
        except KvnodeError as error:
            await self._pause(error)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        return is_different

    async def _read(
        self, place: WatchTarget, index: int | None = None, wait_s: float = 0
    ) -> _State:
        query = [("recurse", "")] if place.is_prefix else []
        if index is not None:
            query += [("index", str(index)), ("wait", f"{round(wait_s * 1000)}ms")]
        reply = await self._kv.requester.request(
            "GET", kv_path(place.name), query, safe=True, wait_s=wait_s,
            allow_missing=True,
        )  # fmt: skip
        if not self._is_available:
            print_message("the cluster is available again")
        self._is_available = True
        self._backoff.reset()
        # With index 0 the server would not wait.
        return _State(parse_pairs(reply.items), max(1, number_in(reply.headers, "X-Consul-Index")))

    async def _pause(self, error: KvnodeError) -> None:
        if self._is_available:
            print_message(f"kvnode: {error}; retrying and keeping the last state")
        self._is_available = False
        await asyncio.sleep(self._backoff.next())
