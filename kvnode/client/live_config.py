"""``LiveConfig``, a local copy of the keys under a prefix.

It follows the prefix with blocking queries instead of a change feed. Each response is a complete state, so a
transaction never appears in part, and no outage is too long to resume from.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
from collections.abc import (
    Callable,
    ItemsView,
    Iterator,
    Mapping,
    ValuesView,
)
from contextvars import copy_context
from types import MappingProxyType
from typing import Final

from kvnode.client import runtime
from kvnode.client.background import Job, TaskJob, ThreadJob, Work
from kvnode.client.holding import best_effort
from kvnode.client.origin import number_in
from kvnode.client.requester import Requester
from kvnode.client.results import parse_pairs
from kvnode.client.routes import blocking_query, kv_path
from kvnode.client.watching import RETRY_S, WAIT_S
from kvnode.errors import BadRequest, KvnodeError

_LOG: Final = logging.getLogger("kvnode.client")
_RESPONSE_S: Final = 10.0
"""The time after the end of a blocking query's wait at which the node counts as unreachable."""
_AFTER_FORK_S: Final = 0.1
"""A forked child opens no connection for this long, because it may first close all descriptors, or exec."""
_THREADED: Final[set[_Follower]] = set()

OnChange = Callable[["LiveConfig"], object]


class LiveConfig(Mapping[str, str]):
    """A read-only mapping of the keys under a prefix to their values, which stays current.

    Names do not include the prefix, and values are decoded as UTF-8. Any thread can read it, and a read
    never sends a request.
    """

    def __init__(self, requester: Requester, prefix: str) -> None:
        """Create an empty mapping. Only ``KvnodeClient.live_config`` calls this."""
        self._requester = requester
        self._prefix = prefix.rstrip("/") + "/" if prefix else ""
        self._state: tuple[dict[str, str], dict[str, int]] | None = None
        """The values and their flags. Replaced as a whole and never modified, so readers need no lock."""
        self._follower: _Follower | None = None
        self._process: int | None = None
        """The ID of the process in which the mapping is being updated."""
        self.error: KvnodeError | None = None
        """The reason why the mapping cannot be updated at the moment, or None."""

    def _read(self) -> tuple[dict[str, str], dict[str, int]]:
        if self._state is None:
            raise BadRequest(
                "the configuration is not loaded; call start(), or use it in a with block"
            )
        if (follower := self._follower) is not None:
            follower.resume_after_fork()  # uWSGI forks without running Python's fork handlers
        return self._state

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

    async def _update(self, index: int | None) -> int:
        query, wait_s = blocking_query(index, WAIT_S)
        reply = await self._requester.request(
            "GET", kv_path(self._prefix), [("recurse", ""), *query],
            safe=True, wait_s=wait_s, allow_missing=True, try_s=wait_s + _RESPONSE_S,
            retry=index is None,  # a retry would block again, and hide the outage
        )  # fmt: skip
        pairs = parse_pairs(reply.items)
        values = {
            pair.key.removeprefix(self._prefix): pair.value.decode(errors="surrogateescape")
            for pair in pairs
            if pair.value or not pair.key.endswith("/")  # skip the markers of folders
        }
        flags = {pair.key.removeprefix(self._prefix): pair.flags for pair in pairs if pair.flags}
        self._state, self._process, self.error = (values, flags), os.getpid(), None
        return max(1, number_in(reply.headers, "X-Consul-Index"))

    def _failed(self, error: KvnodeError) -> None:
        if self.error is None:
            _LOG.warning("the configuration under %r may be out of date: %s", self._prefix, error)
        self.error = error


class _Follower:
    """Updates a mapping and calls ``on_change``, on the caller's event loop or else in a thread."""

    def __init__(self, config: LiveConfig, on_change: OnChange | None, index: int) -> None:
        self._config, self._on_change = config, on_change
        self._context = copy_context()
        self._is_blocking = runtime.is_blocking()
        self._reported = config._values
        self._claims: dict[int, object] = {os.getpid(): self}
        """Marks the processes in which a job was started."""
        self._jobs: dict[int, Job] = {}
        config._follower = self
        start = ThreadJob if self._is_blocking else TaskJob
        self._jobs[os.getpid()] = start(lambda: self._follow(index))
        if self._is_blocking:
            _THREADED.add(self)

    def resume_after_fork(self) -> None:
        """Start following in this process, unless that has been done."""
        process, claim = os.getpid(), object()
        if self._claims.setdefault(process, claim) is not claim:
            return
        if self._is_blocking:
            self._jobs[process] = ThreadJob(self._follow_in_child)
        else:
            _LOG.warning(
                "the configuration under %r is not updated in a forked process; start it after the fork, "
                "or use SyncKvnodeClient", self._config._prefix,
            )  # fmt: skip

    async def end(self) -> None:
        _THREADED.discard(self)
        self._config._follower = self._config._process = None
        if (job := self._jobs.get(os.getpid())) is not None:
            await best_effort(job.stop())

    async def _follow_in_child(self) -> None:
        await runtime.sleep(_AFTER_FORK_S)
        await self._follow(None)

    async def _follow(self, index: int | None) -> None:
        config, process = self._config, os.getpid()
        try:
            while config._follower is self:
                try:
                    # After a failure, read without blocking to clear the error promptly.
                    index = await config._update(None if config.error else index)
                except KvnodeError as error:
                    config._failed(error)
                    await runtime.sleep(RETRY_S)
                if self._on_change is not None and (values := config._values) != self._reported:
                    await self._call(self._on_change)
                    self._reported = values  # a child that is forked during the call repeats it
        finally:
            if config._process == process and config._follower in (self, None):
                config._process = None

    async def _call(self, on_change: OnChange) -> None:
        try:
            if self._is_blocking:
                self._context.copy().run(_call_in_thread, on_change, self._config)
            elif inspect.isawaitable(result := on_change(self._config)):
                await result
        except Exception:  # noqa: BLE001 - logged
            _LOG.exception("on_change of the configuration under %r failed", self._config._prefix)


def _call_in_thread(on_change: OnChange, config: LiveConfig) -> None:
    with runtime.application_code():
        if inspect.isawaitable(result := on_change(config)):
            asyncio.run(asyncio.wait_for(result, None))


async def follow_config(
    config: LiveConfig, requester: Requester, on_change: OnChange | None
) -> Work:
    """Load a mapping and keep it current. Return the function that stops the updates."""
    config._requester = requester
    return _Follower(config, on_change, await config._update(None)).end


def _resume_all() -> None:
    for follower in _THREADED.copy():
        follower.resume_after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_resume_all)
