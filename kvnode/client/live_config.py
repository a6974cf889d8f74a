"""``LiveConfig``, a local copy of the keys under a prefix.

It follows the prefix with blocking queries instead of a change feed. Each response is a complete state, so a
transaction never appears in part, and no outage is too long to resume from.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
from collections.abc import AsyncIterator, Callable, ItemsView, Iterator, Mapping, ValuesView
from contextlib import asynccontextmanager
from types import MappingProxyType
from typing import Final

from kvnode.client.origin import number_in
from kvnode.client.requester import Requester
from kvnode.client.results import parse_pairs
from kvnode.client.routes import blocking_query, kv_path
from kvnode.client.watching import RETRY_S, WAIT_S
from kvnode.errors import KvnodeError

_LOG: Final = logging.getLogger("kvnode.client")
_RESPONSE_S: Final = 10.0
"""The time after the end of a blocking query's wait at which the node counts as unreachable."""


class LiveConfig(Mapping[str, str]):
    """A read-only mapping of the keys under a prefix to their values, which stays current.

    Names do not include the prefix, and values are decoded as UTF-8. Any thread can read it, and a read
    never sends a request.
    """

    def __init__(self, requester: Requester, prefix: str) -> None:
        """Create an empty mapping. Only ``KvnodeClient.live_config`` calls this."""
        self._requester = requester
        self._prefix = prefix.rstrip("/") + "/" if prefix else ""
        self._values: dict[str, str] = {}
        """Replaced as a whole and never modified, so that readers need no lock."""
        self._process: int | None = None
        """The ID of the process in which the mapping is being updated."""
        self.error: KvnodeError | None = None
        """The reason why the mapping cannot be updated at the moment, or None."""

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
        """False during an outage, after the end of the block, and in a forked child."""
        return self.error is None and self._process == os.getpid()

    async def _update(self, index: int | None) -> int:
        query, wait_s = blocking_query(index, WAIT_S)
        reply = await self._requester.request(
            "GET", kv_path(self._prefix), [("recurse", ""), *query],
            safe=True, wait_s=wait_s, allow_missing=True, try_s=wait_s + _RESPONSE_S,
            retry=index is None,  # a retry would block again, and hide the outage
        )  # fmt: skip
        self._values = {
            pair.key.removeprefix(self._prefix): pair.value.decode(errors="surrogateescape")
            for pair in parse_pairs(reply.items)
            if pair.value or not pair.key.endswith("/")  # skip the markers of folders
        }
        self.error = None
        return max(1, number_in(reply.headers, "X-Consul-Index"))

    def _failed(self, error: KvnodeError) -> None:
        if self.error is None:
            _LOG.warning("the configuration under %r may be out of date: %s", self._prefix, error)
        self.error = error

    async def _follow(self, index: int, on_change: Callable[[LiveConfig], object] | None) -> None:
        while True:
            before = self._values
            try:
                # After a failure, read without blocking to clear the error promptly.
                index = await self._update(None if self.error else index)
            except KvnodeError as error:
                self._failed(error)
                await asyncio.sleep(RETRY_S)
            if on_change is not None and self._values != before:
                try:
                    if inspect.isawaitable(result := on_change(self)):
                        await result
                except Exception:  # noqa: BLE001 - logged
                    _LOG.exception("on_change of the configuration under %r failed", self._prefix)


@asynccontextmanager
async def hold_live_config(
    requester: Requester, prefix: str, on_change: Callable[[LiveConfig], object] | None
) -> AsyncIterator[LiveConfig]:
    """Load a prefix, and keep it current for the duration of a block."""
    config = LiveConfig(requester, prefix)
    index = await config._update(None)
    config._process = os.getpid()
    task = asyncio.create_task(config._follow(index, on_change))
    try:
        yield config
    finally:
        config._process = None
        task.cancel()
        await asyncio.wait([task])
