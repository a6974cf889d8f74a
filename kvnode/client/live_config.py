"""``LiveConfig``, a local copy of the keys under a prefix.

It follows the prefix with blocking queries instead of a change feed. Each response is a complete state, so a
transaction never appears in part, and no outage is too long to resume from.
"""

import asyncio
import math
import os
import threading
import time
from collections.abc import Awaitable, Callable, ItemsView, Iterator, Mapping, ValuesView
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import copy_context
from functools import partial
from types import MappingProxyType
from typing import Final, Literal

from kvnode.client.concurrency import background, callbacks, runtime
from kvnode.client.concurrency.background import Job, TaskJob, ThreadJob, Work
from kvnode.client.concurrency.runtime import LOG
from kvnode.client.keys import Keys
from kvnode.client.network.requester import Requester
from kvnode.client.origin import number_in
from kvnode.client.releasing import best_effort
from kvnode.client.results import parse_settings
from kvnode.client.routes import blocking_query, kv_path
from kvnode.client.upkeep.config_copy import ConfigCopy, State
from kvnode.client.upkeep.watching import ATTEMPT_S, RETRY_S, WAIT_S
from kvnode.errors import BadRequest, KvnodeError, NotNow, PermissionDenied

_RESPONSE_S: Final = 10.0
"""The time after the end of a blocking query's wait at which the node counts as unreachable."""
_AFTER_FORK_S: Final = 0.1
"""A forked child opens no connection for this long, because it may first close all descriptors, or exec."""
_THREADED: Final[set[Follower]] = set()


class LiveConfig(Mapping[str, str]):
    """A read-only mapping of the keys under a prefix to their values, which stays current.

    Names do not include the prefix, and values are decoded as UTF-8. Any thread can read it, and a read
    never sends a request.
    """

    def __init__(self, requester: Requester, prefix: str) -> None:
        """Create an empty mapping. Only ``KvnodeClient.live_config`` calls this. ``requester`` is unused."""
        self._prefix = prefix.rstrip("/") + "/" if prefix else ""
        self._state: State | None = None
        """The values and their flags. Replaced as a whole and never modified, so readers need no lock."""
        self._follower: Follower | None = None
        self._process: int | None = None
        """The ID of the process in which the mapping is being updated."""
        self.error: KvnodeError | None = None
        """The reason why the mapping cannot be updated at the moment, or None."""
        self.source: Literal["cluster", "disk", "defaults"] = "cluster"
        """Where the values come from. It is ``cluster`` from the first response on."""

    def _read(self) -> State:
        if (follower := self._follower) is not None:
            follower.resume_after_fork()  # uWSGI forks without running Python's fork handlers
        if (state := self._state) is None:
            reason = self.error or "call start(), or use it in a with block"
            raise BadRequest(f"the configuration is not loaded; {reason}")
        return state

    @property
    def _values(self) -> dict[str, str]:
        return self._read()[0]

    def __getitem__(self, name: str) -> str:
        return self._values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def items(self) -> ItemsView[str, str]:
        """Return the names and values of the current state."""
        return self._values.items()

    def values(self) -> ValuesView[str]:
        """Return the values of the current state."""
        return self._values.values()

    def snapshot(self) -> Mapping[str, str]:
        """Return the current state, which later changes do not affect. Use it to read related keys."""
        return MappingProxyType(self._values)

    @property
    def is_current(self) -> bool:
        """False during an outage, after it is closed, and in a forked child until that has caught up."""
        return self.error is None and self._process == os.getpid()


class Follower:
    """Updates a mapping and calls ``on_change``. See ``KvnodeClient.live_config``."""

    def __init__(
        self,
        client: Keys,
        config: LiveConfig,
        on_change: Callable[[LiveConfig], object] | None,
        copy: ConfigCopy | None,
        defaults: Mapping[str, str] | None,
        follow_forks: bool,
    ) -> None:
        self._config, self._requester, self._prefix = config, client.requester, config._prefix
        self._callbacks = client._callbacks
        self._on_change, self._follow_forks = on_change, follow_forks
        self._copy = copy
        self._defaults: State | None = None if defaults is None else (dict(defaults), {})
        self._context, self._is_blocking = copy_context(), runtime.is_blocking()
        self._claims: dict[int, object] = {os.getpid(): self}
        """Marks the processes in which a job was started."""
        self._jobs: dict[int, Job] = {}
        self._version = 0
        """Counts the changes. A call of ``on_change`` may read a later state that is then reverted, so
        comparing the values after the call would not show that another call is due."""
        self._reported_version = 0
        self._reporting: dict[int, object] = {}
        """Marks the processes in which a job is calling ``on_change``."""
        self._reporters: dict[int, Job] = {}
        self._calling: tuple[int, int, Future[None]] | None = None
        """The process and the thread of the latest call of ``on_change``, and its completion."""

    async def begin(self) -> Work:
        """Load the mapping and keep it current. Return the function that stops the updates."""
        config, copy, index = self._config, None, None
        config.error = None
        if self._copy is not None:
            load = partial(self._copy.load, self._requester.bases)
            copy = await runtime.result(background.call_in_thread(load))
        fallback = copy or self._defaults
        try:
            index = await self._update(None, ATTEMPT_S if fallback else math.inf)
        except NotNow as error:
            if fallback is None:
                raise
            config._state, config.error = fallback, error
            config.source = "disk" if copy else "defaults"
            LOG.warning(
                "the configuration under %r comes from %s until the cluster is available: %s",
                self._prefix, "its copy on disk" if copy else "the defaults", error,
            )  # fmt: skip
        self._counted_values = config._values
        config._follower = self
        start = background.start_isolated if self._is_blocking else TaskJob
        self._jobs[os.getpid()] = start(lambda: self._follow(index))
        if self._is_blocking:
            _THREADED.add(self)
        return self._end

    def resume_after_fork(self) -> None:
        """Start following in this process, unless that has been done."""
        process, claim = os.getpid(), object()
        if not self._follow_forks or self._claims.setdefault(process, claim) is not claim:
            return
        if self._is_blocking:  # no event loop, because gevent may be about to patch the child
            self._jobs[process] = ThreadJob(lambda: self._follow(None, _AFTER_FORK_S))
        else:
            LOG.warning(
                "the configuration under %r is not updated in a forked process; start it after the fork, "
                "or use SyncKvnodeClient", self._prefix,
            )  # fmt: skip

    async def _end(self) -> None:
        _THREADED.discard(self)
        self._config._follower = self._config._process = None
        for jobs in (self._jobs, self._reporters):
            if (job := jobs.get(os.getpid())) is not None:
                job.cancel()
                await best_effort(job.wait())
        if (call := self._calling) and call[0] == os.getpid() and call[1] != threading.get_ident():
            await best_effort(runtime.result(call[2]))

    async def _follow(self, index: int | None, delay_s: float = 0) -> None:
        config, process = self._config, os.getpid()
        try:
            await runtime.sleep(delay_s)
            while config._follower is self:
                try:
                    # After a failure, read without blocking to clear the error promptly.
                    index = await self._update(None if config.error else index)
                except KvnodeError as error:
                    was_outage = isinstance(config.error, NotNow)
                    if config.error is None or (was_outage and not isinstance(error, NotNow)):
                        LOG.warning(
                            "the configuration under %r may be out of date: %s", self._prefix, error
                        )
                    config.error = error
                    await runtime.sleep(RETRY_S)
                if (state := config._state) and state[0] != self._counted_values:
                    self._version += 1
                    self._counted_values = state[0]
                self._start_reporter()
        finally:
            if config._process == process and config._follower in (self, None):
                config._process = None

    async def _update(self, index: int | None, limit_s: float = math.inf) -> int:
        config, prefix = self._config, self._prefix
        query, wait_s = blocking_query(index, WAIT_S)
        try:
            reply = await self._requester.request(
                "GET", kv_path(prefix), [("recurse", ""), *query], safe=True, wait_s=wait_s,
                is_watch=True, allow_missing=True, try_s=min(wait_s + _RESPONSE_S, limit_s / 2),
                deadline=None if limit_s == math.inf else time.monotonic() + limit_s,
                patient=limit_s == math.inf,
                retry=index is None,  # a retry would block again, and hide the outage
            )  # fmt: skip
        except PermissionDenied:  # the copy must not outlast the permission to read it
            if config.source == "disk":
                config._state, config.source = self._defaults, "defaults"
            await self._store(None)
            raise
        values, flags = parse_settings(reply.items, prefix)
        if config.error is not None:
            LOG.warning("the configuration under %r is current again", prefix)
        config._state, config.source = (values, flags), "cluster"
        config._process, config.error = os.getpid(), None
        await self._store((values, flags))
        return max(1, number_in(reply.headers, "X-Consul-Index"))

    async def _store(self, state: State | None) -> None:
        if self._copy is not None:
            store = partial(self._copy.store, self._requester.bases, state)
            await runtime.result(background.call_in_thread(store))

    def _start_reporter(self) -> None:
        """Call ``on_change`` if that is due, in a separate job, so that updates never wait for it."""
        is_due = self._version != self._reported_version and self._config._follower is self
        if self._on_change is None or not is_due:
            return
        process = os.getpid()
        claim = object()
        if self._reporting.setdefault(process, claim) is not claim:
            return  # the running job checks again when it ends
        start = ThreadJob if runtime.is_blocking() else TaskJob
        try:
            self._reporters[process] = start(partial(self._report_latest, self._on_change, process))
        except RuntimeError as error:  # no thread can start; the next response leads here again
            del self._reporting[process]
            LOG.warning(
                "on_change of the configuration under %r is delayed: %s", self._prefix, error
            )

    async def _report_latest(self, on_change: Callable[[LiveConfig], object], process: int) -> None:
        version = self._version
        try:
            if version != self._reported_version and self._config._follower is self:
                await self._report(on_change)
                # Set afterwards, so that a child that is forked during the call repeats it.
                self._reported_version = version
        finally:
            del self._reporting[process]
        self._start_reporter()

    async def _report(self, on_change: Callable[[LiveConfig], object]) -> None:
        done = runtime.running_future()

        def call(loop: asyncio.AbstractEventLoop | None) -> None:
            self._context.copy().run(self._call, on_change, done, loop)

        if not self._is_blocking:
            with self._logging_errors():
                await callbacks.call(on_change, self._config, with_futures=True)
        elif background.has_green_threads():  # a lasting loop would be visible in every greenlet
            call(None)
        else:
            with self._logging_errors():
                self._callbacks.submit(call)
                await runtime.result(done)

    def _call(
        self,
        on_change: Callable[[LiveConfig], object],
        done: Future[None],
        loop: asyncio.AbstractEventLoop | None,
    ) -> None:
        """Call ``on_change`` for the synchronous client. Its awaitable becomes a task of the loop."""

        async def finish(result: Awaitable[object]) -> None:
            with self._logging_errors(SystemExit):
                await result

        self._calling = os.getpid(), threading.get_ident(), done
        # Not even sys.exit() or a CancelledError may end the shared thread.
        with self._logging_errors(BaseException), runtime.application_code():
            result = None
            if self._config._follower is self:
                result = callbacks.invoke(on_change, self._config, with_futures=True)
            if result is not None:
                if loop is not None:
                    self._task = loop.create_task(finish(result))
                    return self._task.add_done_callback(lambda _: done.set_result(None))
                callbacks.run_in_new_loop(finish(result))
        return done.set_result(None)

    @contextmanager
    def _logging_errors(self, *also: type[BaseException]) -> Iterator[None]:
        logged: tuple[type[BaseException], ...] = (Exception, *also)
        try:
            yield
        except logged:
            LOG.exception("on_change of the configuration under %r failed", self._prefix)


def _resume_all() -> None:
    for follower in _THREADED.copy():
        follower.resume_after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_resume_all)
