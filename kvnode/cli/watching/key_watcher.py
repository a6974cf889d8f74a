"""Reads keys and service instances, and waits for changes to them with blocking queries."""

from __future__ import annotations

import asyncio
import resource
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from kvnode.cli.output import print_message
from kvnode.cli.watching.prefixes import narrow_to_folder, relative_items, resolve_prefix
from kvnode.client import KvnodeClient
from kvnode.client.catalog_results import parse_instances
from kvnode.client.concurrency import runtime
from kvnode.client.origin import number_in
from kvnode.client.results import parse_pairs
from kvnode.client.routes import blocking_query, kv_path, make_query, path_segment
from kvnode.common.formats import Item
from kvnode.common.net.backoff import Backoff
from kvnode.common.scheduling.tasks import cancel_all, running
from kvnode.errors import KvnodeError, NotNow, PermissionDenied

T = TypeVar("T")

WAIT_S: Final = 60.0
SETTLE_S: Final = 0.5
"""Changes within this time of each other are coalesced."""
SETTLE_MAX_S: Final = 5.0
"""The longest time for which a burst of changes can delay the notification."""
_SPARE_FILES: Final = 100


def exit_on_sigterm() -> None:
    """Exit with 0 on SIGTERM. Without a handler, PID 1 of a container ignores the signal."""
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))


def _allow_open_files(count: int) -> None:
    """Raise the soft limit only if necessary, because child processes inherit it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft < count:
        highest = count if hard == resource.RLIM_INFINITY else min(count, hard)
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (highest, hard))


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

    Each target has one blocking query, which lasts while it is watched. Reads see their results only after
    ``changed`` has returned. Between its calls, another thread may read in a ``CancelScope``.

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
        self._used: set[Target] = set()
        """The targets that were read since the last ``forget_unused``."""
        self._followers: dict[Target, asyncio.Task[None]] = {}
        self._unreported: dict[Target, _State] = {}
        self._arrival = asyncio.Event()
        self._hangup = asyncio.Event()
        self._backoff = Backoff(0.2, 5.0)
        self._retry_at = 0.0
        self._failing: set[object] = set()
        """The requests whose latest attempt has failed."""
        self._is_watching = False
        """True once the caller has a state to keep. From then on a denied read is retried too."""

    @property
    def has_read(self) -> bool:
        """Whether any target has been read, and is therefore watched."""
        return bool(self._known)

    def handle_signals(self) -> None:
        """Make SIGHUP count as a change, and exit with 0 on SIGTERM.

        The event loop handles SIGTERM, because an exit in the middle of its work can lose the wakeup of one
        of the many queries, for which the shutdown would then wait forever.
        """
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGHUP, self._hangup.set)
        loop.add_signal_handler(signal.SIGTERM, sys.exit, 0)

    async def read(self, target: Target) -> Sequence[Any]:
        """Return the cached results, reading them first if necessary.

        Raises:
            KvnodeError: The first read failed.
        """
        self._used.add(target)
        if target not in self._known:
            self._known[target] = await self._retrying(partial(target.fetch, self._kv, None, 0))
        return self._known[target].results

    async def items(self, prefix: str, *, prefer_folder: bool = False) -> list[Item]:
        """Like ``read``, but select and name the keys of a prefix by the rule in ``prefixes.py``."""
        if prefix not in self._prefixes:
            literal = await self._retrying(
                lambda: resolve_prefix(self._kv, prefix, prefer_folder=prefer_folder)
            )
            self._prefixes[prefix] = WatchTarget(literal, is_prefix=True), literal
        target, literal = self._prefixes[prefix]
        pairs = await self.read(target)
        self._prefixes[prefix] = target, narrow_to_folder(literal, pairs)
        return relative_items(literal, pairs)

    async def changed(self) -> None:
        """Wait until a watched value or instance changes, or one is added or deleted.

        A burst of changes is coalesced. Errors are retried indefinitely.
        """
        self._is_watching = True
        _allow_open_files(len(self._known) + _SPARE_FILES)
        for target in self._known.keys() - self._followers.keys():
            self._followers[target] = asyncio.create_task(self._follow(target))
        async with running(self._settled(), self._hangup.wait()) as waits:
            tasks = [*waits, *self._followers.values()]
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()  # a follower ends only with an unexpected error
        self._hangup.clear()
        self._known |= self._unreported
        self._unreported.clear()

    async def forget_unused(self) -> None:
        """Stop watching the targets that were not read since the last call."""
        unused, self._used = self._known.keys() - self._used, set()
        await cancel_all([self._followers.pop(each) for each in unused & self._followers.keys()])
        self._failing -= unused
        for target in unused:
            del self._known[target]
            self._unreported.pop(target, None)

    async def aclose(self) -> None:
        """End the blocking queries."""
        await cancel_all(self._followers.values())

    async def _settled(self) -> None:
        while not self._unreported:
            await self._next_arrival()
        with suppress(TimeoutError):
            async with asyncio.timeout(SETTLE_MAX_S):
                while True:
                    # A query that waits for its retry may have missed its part of a transaction.
                    resumed_at = max(self._retry_at, self._kv.requester.paused_until)
                    async with asyncio.timeout(max(0, resumed_at - time.monotonic()) + SETTLE_S):
                        await self._next_arrival()

    async def _next_arrival(self) -> None:
        self._arrival.clear()
        await self._arrival.wait()

    async def _follow(self, target: Target) -> None:
        state = self._known[target]
        while True:
            try:
                # With index 0 the server would not wait.
                latest = await target.fetch(self._kv, max(1, state.at), WAIT_S)
            except KvnodeError as error:
                await self._pause(target, error)
                continue
            self._note_success(target)
            if latest.content != state.content:
                self._unreported[target] = latest
                self._arrival.set()
            state = latest

    async def _retrying(self, request: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                result = await request()
            except (NotNow, PermissionDenied) as error:
                if not (self._lasting if isinstance(error, NotNow) else self._is_watching):
                    raise
                await self._pause(request, error)
            else:
                self._note_success(request)
                return result

    def _note_success(self, request: object) -> None:
        if self._failing == {request}:
            print_message("the cluster is available again")
            self._backoff.reset()
        self._failing.discard(request)

    async def _pause(self, request: object, error: KvnodeError) -> None:
        """Wait for the next retry. All requests share its time, so that they catch up in one burst."""
        if not self._failing:
            print_message(f"kvnode: {error}; retrying and keeping the last state")
        self._failing.add(request)
        now = time.monotonic()
        if self._retry_at <= now:
            self._retry_at = now + self._backoff.next()
        await runtime.sleep(self._retry_at - now)
