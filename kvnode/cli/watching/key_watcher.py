"""Reads keys and service instances, and waits for changes to them with blocking queries."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple, TypeVar

from kvnode.cli.output import print_message
from kvnode.cli.watching.prefixes import narrow_to_folder, relative_items, resolve_prefix
from kvnode.client import KvnodeClient
from kvnode.client.catalog_results import parse_instances
from kvnode.client.origin import number_in
from kvnode.client.results import parse_pairs
from kvnode.client.routes import blocking_query, kv_path, make_query, path_segment
from kvnode.errors import KvnodeError, NotNow, PermissionDenied
from kvnode.formats import Item
from kvnode.net.backoff import Backoff
from kvnode.scheduling.tasks import racing

T = TypeVar("T")

WAIT_S: Final = 60.0
SETTLE_S: Final = 0.5
"""Changes within this time of each other are coalesced."""
SETTLE_MAX_S: Final = 5.0
"""The longest time for which a burst of changes can delay the notification."""


def exit_on_sigterm() -> None:
    """Exit with 0 on SIGTERM. Without a handler, PID 1 of a container ignores the signal."""
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))


class _State(NamedTuple):
    results: Sequence[Any]
    content: object
    """The part of the results whose change is reported."""
    at: int
    """The index of the response."""


class WatchTarget(NamedTuple):
    """A key, or a literal key prefix. Its results are pairs."""

    name: str
    is_prefix: bool

    async def fetch(self, kv: KvnodeClient, index: int | None, wait_s: float) -> _State:
        """Read the pairs; with ``index``, as a blocking query."""
        blocking, wait_s = blocking_query(index, wait_s)
        query = make_query(recurse=self.is_prefix) + blocking
        reply = await kv.requester.request(
            "GET", kv_path(self.name), query, safe=True, wait_s=wait_s, allow_missing=True
        )
        pairs = parse_pairs(reply.items)
        values = {pair.key: pair.value for pair in pairs}
        return _State(pairs, values, number_in(reply.headers, "X-Consul-Index"))


class ServiceTarget(NamedTuple):
    """A service, optionally limited to a tag and to healthy instances. Its results are instances."""

    name: str
    tag: str
    passing: bool

    async def fetch(self, kv: KvnodeClient, index: int | None, wait_s: float) -> _State:
        """Read the instances; with ``index``, as a blocking query."""
        blocking, wait_s = blocking_query(index, wait_s)
        path = f"/v1/health/service/{path_segment(self.name, 'service name')}"
        query = [*make_query(passing=self.passing, tag=self.tag or None), *blocking]
        reply = await kv.requester.request("GET", path, query, safe=True, wait_s=wait_s)
        if lacks := reply.headers.get("X-Kvnode-Lacks"):
            raise PermissionDenied(
                f"Permission denied: reading the service {self.name!r} requires {lacks}"
            )
        instances = parse_instances(reply.body)
        return _State(instances, instances, number_in(reply.headers, "X-Consul-Index"))


Target = WatchTarget | ServiceTarget


class KeyWatcher:
    """Watches targets and caches their last state, which stays available while the cluster is unreachable.

    Args:
        kv: The client.
        lasting: Retry an unavailable cluster indefinitely instead of raising the error.
    """

    def __init__(self, kv: KvnodeClient, *, lasting: bool) -> None:
        self._kv = kv
        self._lasting = lasting
        self._known: dict[Target, _State] = {}
        self._prefixes: dict[str, tuple[WatchTarget, str]] = {}
        """The target and the literal prefix for each prefix as the user gave it. A folder stays a folder."""
        self._hangup = asyncio.Event()
        self._backoff = Backoff(0.2, 5.0)
        self._is_available = True
        self._is_watching = False
        """True once the caller has a state to keep. From then on a denied read is retried too."""

    @property
    def has_read(self) -> bool:
        """Whether any target has been read, and is therefore watched."""
        return bool(self._known)

    def wake_on_sighup(self) -> None:
        """Make SIGHUP count as a change, instead of terminating the process."""
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self._hangup.set)

    def known(self, target: Target) -> Sequence[Any] | None:
        """Return the cached results, or None if the target has not been read yet."""
        state = self._known.get(target)
        return None if state is None else state.results

    async def read(self, target: Target) -> Sequence[Any]:
        """Return the cached results, reading them first if necessary.

        Raises:
            KvnodeError: The first read failed.
        """
        if target not in self._known:
            self._known[target] = await self._retrying(lambda: self._fetch(target))
        return self._known[target].results

    def known_items(self, prefix: str) -> list[Item] | None:
        """Return the cached result of ``items``, or None if the prefix has not been read yet."""
        return self._select(prefix) if prefix in self._prefixes else None

    async def items(self, prefix: str, *, prefer_folder: bool = False) -> list[Item]:
        """Like ``read``, but select and name the keys of a prefix by the rule in ``prefixes.py``."""
        if prefix not in self._prefixes:
            literal = await self._retrying(
                lambda: resolve_prefix(self._kv, prefix, prefer_folder=prefer_folder)
            )
            target = WatchTarget(literal, is_prefix=True)
            await self.read(target)
            self._prefixes[prefix] = target, literal
        return self._select(prefix)

    def _select(self, prefix: str) -> list[Item]:
        target, literal = self._prefixes[prefix]
        pairs = self._known[target].results
        self._prefixes[prefix] = target, narrow_to_folder(literal, pairs)
        return relative_items(literal, pairs)

    async def _retrying(self, request: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                return await request()
            except (NotNow, PermissionDenied) as error:
                if not (self._lasting if isinstance(error, NotNow) else self._is_watching):
                    raise
                await self._pause(error)

    async def changed(self) -> None:
        """Wait until a watched value or instance changes, or one is added or deleted.

        A burst of changes is coalesced. Errors are retried indefinitely.
        """
        self._is_watching = True
        async with racing(self._settled(), self._hangup.wait()) as (settled, _):
            self._hangup.clear()
            if settled.done():
                settled.result()

    async def _settled(self) -> None:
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
        reads = {t: self._fetch(t, state.at, wait_s) for t, state in self._known.items()}
        is_different = False
        async with racing(*reads.values()) as tasks:
            try:
                for target, task in zip(reads, tasks, strict=True):
                    if task.done():
                        is_different |= task.result().content != self._known[target].content
                        self._known[target] = task.result()
            except KvnodeError as error:
                await self._pause(error)
        return is_different

    async def _fetch(self, target: Target, index: int | None = None, wait_s: float = 0) -> _State:
        state = await target.fetch(self._kv, index, wait_s)
        if not self._is_available:
            print_message("the cluster is available again")
        self._is_available = True
        self._backoff.reset()
        return state._replace(at=max(1, state.at))  # with index 0 the server would not wait

    async def _pause(self, error: KvnodeError) -> None:
        if self._is_available:
            print_message(f"kvnode: {error}; retrying and keeping the last state")
        self._is_available = False
        await asyncio.sleep(self._backoff.next())
