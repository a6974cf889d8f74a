"""Reads keys and service instances, and waits for changes to them with blocking queries."""

import asyncio
import math
import resource
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from kvnode.cli.output import print_message
from kvnode.cli.watching.key_groups import GROUPS_MAX, Listing, group_keys
from kvnode.cli.watching.prefixes import narrow_to_folder, relative_items, resolve_prefix
from kvnode.cli.watching.together import (
    ATTEMPTS_MAX,
    TOO_BUSY,
    Pairs,
    State,
    WatchTarget,
    changed_pairs,
    read_together,
    shared_prefix,
)
from kvnode.client import KvnodeClient
from kvnode.client.catalog_results import parse_instances
from kvnode.client.concurrency import runtime
from kvnode.client.origin import number_in
from kvnode.client.routes import blocking_query, make_query, path_segment
from kvnode.common.formats import Item
from kvnode.common.net.backoff import Backoff
from kvnode.common.scheduling.tasks import cancel_all, running
from kvnode.errors import KvnodeError, NotNow, PermissionDenied

WAIT_S: Final = 60.0
SETTLE_S: Final = 0.5
"""Changes within this time of each other are coalesced."""
SETTLE_MAX_S: Final = 5.0
"""The longest time for which a burst of changes can delay the notification."""
POLL_S: Final = 2.0
"""The interval for keys whose folder cannot be watched."""
_SPARE_FILES: Final = 32
_REJECTIONS_MAX: Final = 3
"""How often a query may fail while others succeed, once it has been failing for ``WAIT_S``."""


def exit_on_sigterm() -> None:
    """Exit with 0 on SIGTERM. Without a handler, PID 1 of a container ignores the signal."""

    def handle(_number: int, _frame: object) -> None:
        try:  # an exit in the middle of the loop's work can lose a wakeup, for which it would then wait
            asyncio.get_running_loop().call_soon_threadsafe(sys.exit, 0)
        except RuntimeError:
            sys.exit(0)

    signal.signal(signal.SIGTERM, handle)


def _require_open_files(queries: int) -> None:
    """Raise ``KvnodeError`` unless the queries leave enough files to write the output and run a command."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit != resource.RLIM_INFINITY and limit < queries + _SPARE_FILES:
        raise KvnodeError(
            f"cannot watch everything: {queries} queries need {queries + _SPARE_FILES} open files, but "
            f"the limit is {limit}; raise it with ulimit -n, or use fewer prefixes and services"
        )


class ServiceTarget(NamedTuple):
    """A service, optionally limited to a tag and to healthy instances. Its results are instances."""

    name: str
    tag: str
    passing: bool

    async def fetch(self, kv: KvnodeClient, index: int | None, wait_s: float) -> State:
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
        return State(instances, instances, number_in(reply.headers, "X-Consul-Index"))


Target = WatchTarget | ServiceTarget
_Query = Target | frozenset[str]
"""The subject of one blocking query: a target, or a group of keys."""


def _key(name: str) -> WatchTarget:
    return WatchTarget(name, is_prefix=False)


class KeyWatcher:
    """Watches targets and caches their last state, which stays available while the cluster is unreachable.

    Each target has one blocking query, which lasts while it is watched. Many single keys share their queries,
    or are polled; see ``key_groups.py``. Reads see the results only after ``changed`` has returned. Between
    its calls, another thread may read in a ``CancelScope``.

    Args:
        kv: The client.
        lasting: Retry an unavailable cluster indefinitely instead of raising the error.
    """

    def __init__(self, kv: KvnodeClient, *, lasting: bool) -> None:
        self._kv = kv
        self._lasting = lasting
        self._known: dict[Target, State] = {}
        self._prefixes: dict[str, tuple[WatchTarget, str]] = {}
        """The target and the literal prefix for each prefix as the user gave it. A folder stays a folder."""
        self._used: set[Target] = set()
        """The targets that were read since the last ``forget_unused``."""
        self._followers: dict[_Query, asyncio.Task[None]] = {}
        self._confirmed: set[WatchTarget] = set()
        """The targets whose known states existed together."""
        self._polled: set[str] = set()
        self._reread_at = time.monotonic() + WAIT_S
        self._unlistable: set[str] = set()
        """The prefixes whose keys are polled, because a ``Listing`` has given up."""
        self._latest: dict[Target, State] = {}
        """The newest state of each target, which ``changed`` makes visible."""
        self._has_news = False
        self._successes = 0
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
            state = await self._retrying(partial(target.fetch, self._kv, None, 0))
            self._known[target] = self._latest[target] = state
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

    async def consistently[T](self, compute: Callable[[], Awaitable[T]]) -> T:
        """Return the result of ``compute``, or raise its ``ValueError``, for a state that the keys had.

        It reads through this watcher, and is repeated if its reads have seen different states.
        """

        async def attempt() -> T:
            for _ in range(ATTEMPTS_MAX):
                self._used = set()
                try:
                    result = await compute()
                except ValueError:
                    if await self._confirm():
                        raise
                else:
                    if await self._confirm():
                        return result
            raise NotNow(TOO_BUSY)

        return await self._retrying(attempt)

    async def _confirm(self) -> bool:
        """Give the keys in use a state that existed, and return whether they had it already."""
        used = {target for target in self._used if isinstance(target, WatchTarget)}
        if used <= self._confirmed:
            return True
        # Earlier attempts count too, because the value of one key may select the next.
        earlier = {target: self._known[target] for target in used | self._confirmed}
        latest = dict(self._latest)
        states = await read_together(self._kv, earlier)
        self._confirmed = set(states)
        for target, state in states.items():
            if state is earlier[target]:
                continue
            self._known[target] = state
            if self._latest[target] is latest[target]:
                self._latest[target] = state
            elif self._latest[target].content != state.content:  # either may be the newer one
                self._has_news = True
        return all(states[target].content == earlier[target].content for target in used)

    async def changed(self) -> None:
        """Wait until a watched value or instance changes, or one is added or deleted.

        A burst of changes is coalesced. Errors are retried indefinitely.

        Raises:
            KvnodeError: The queries exceed a limit on open files or connections.
        """
        self._is_watching = True
        await self._assign_queries()
        async with running(self._settled(), self._hangup.wait()) as waits:
            pending = {*waits, *self._followers.values()}
            while not any(wait.done() for wait in waits):
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
        self._hangup.clear()
        if self._has_news:
            self._known |= self._latest
            self._confirmed.clear()
        self._has_news = False

    async def forget_unused(self) -> None:
        """Stop watching the targets that were not read since the last call."""
        unused, self._used = self._known.keys() - self._used, set()
        groups = [query for query in self._followers if isinstance(query, frozenset)]
        await self._stop([*unused, *(g for g in groups if not unused.isdisjoint(map(_key, g)))])
        self._confirmed -= unused
        for target in unused:
            del self._known[target], self._latest[target]

    async def aclose(self) -> None:
        """End the blocking queries."""
        await cancel_all(self._followers.values())

    async def _stop(self, queries: Iterable[_Query]) -> None:
        stopped = self._followers.keys() & queries
        await cancel_all([self._followers.pop(query) for query in stopped])
        self._failing -= stopped

    async def _assign_queries(self) -> None:
        """Make sure that each target has one blocking query, or else is polled."""
        keys = {t.name for t in self._known if isinstance(t, WatchTarget) and not t.is_prefix}
        queries: set[_Query] = {*(self._known.keys() - map(_key, keys))}
        polled: set[str] = set()
        for group in group_keys(keys):
            if len(group) == 1:
                queries.add(_key(*group))
            elif shared_prefix(group) in self._unlistable:
                polled |= group
            else:
                queries.add(group)
        _require_open_files(len(queries))
        self._polled = polled
        await self._stop(self._followers.keys() - queries)
        for query in queries - self._followers.keys():
            if isinstance(query, frozenset):
                self._followers[query] = asyncio.create_task(self._follow_group(query))
            else:
                self._followers[query] = asyncio.create_task(self._follow(query))

    async def _settled(self) -> None:
        while not self._has_news:
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await self._next_arrival()
            await self._poll()
        with suppress(TimeoutError):
            async with asyncio.timeout(SETTLE_MAX_S):
                while True:
                    async with asyncio.timeout(SETTLE_S):
                        await self._next_arrival()

    async def _next_arrival(self) -> None:
        self._arrival.clear()
        await self._arrival.wait()

    async def _follow(self, target: Target) -> None:
        while True:
            # With index 0 the server would not wait.
            fetch = partial(target.fetch, self._kv, max(1, self._latest[target].at), WAIT_S)
            self._note_state(target, await self._persisting(target, fetch))

    async def _follow_group(self, keys: frozenset[str]) -> None:
        listing = Listing(self._kv, keys)
        while pairs := await self._persisting(
            keys, lambda: listing.next(self._pairs(keys), WAIT_S)
        ):
            if await self._persisting(keys, partial(listing.confirm, self._pairs(keys), pairs)):
                self._note_pairs(pairs)
        self._unlistable.add(shared_prefix(keys))
        self._polled |= keys

    async def _poll(self) -> None:
        if self._polled:
            known = self._pairs(self._polled)
            if time.monotonic() >= self._reread_at:
                # A poll compares only indexes, which a recreated cluster can repeat with other values.
                known = dict.fromkeys(known)
                self._reread_at = time.monotonic() + WAIT_S
            poll = partial(changed_pairs, self._kv, known)
            self._note_pairs({**known, **await self._persisting(changed_pairs, poll)})

    def _pairs(self, keys: Iterable[str]) -> Pairs:
        return {key: next(iter(self._latest[_key(key)].results), None) for key in keys}

    def _note_pairs(self, pairs: Pairs) -> None:
        for key, pair in pairs.items():
            at = self._latest[_key(key)].at
            self._note_state(_key(key), State.of([pair] if pair else [], at))

    def _note_state(self, target: Target, state: State) -> None:
        if state.content != self._latest[target].content:
            self._has_news = True
            self._arrival.set()
        self._latest[target] = state

    async def _persisting[T](self, name: object, request: Callable[[], Awaitable[T]]) -> T:
        """Retry every error, unless there are many queries and only some of them get a connection."""
        rejections = 0
        failing_since = math.inf
        while True:
            successes = self._successes
            try:
                result = await request()
            except KvnodeError as error:
                failing_since = min(failing_since, time.monotonic())
                await self._pause(name, error)
                rejections += isinstance(error, NotNow) and self._successes > successes
                is_lasting = time.monotonic() - failing_since >= WAIT_S
                if (
                    is_lasting
                    and rejections >= _REJECTIONS_MAX
                    and len(self._followers) > GROUPS_MAX
                ):
                    raise KvnodeError(
                        f"cannot watch everything: some of {len(self._followers)} queries keep failing, "
                        f"probably at a limit on connections: {error}"
                    ) from error
            else:
                self._note_success(name)
                return result

    async def _retrying[T](self, request: Callable[[], Awaitable[T]]) -> T:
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
        self._successes += 1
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
