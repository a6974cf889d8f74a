"""Tracks the calls of a ``SyncKvnodeClient``, so that another thread or a signal handler can end them."""

import asyncio
import os
import threading
from collections.abc import Coroutine
from typing import Any

from kvnode.client.concurrency import runtime
from kvnode.client.concurrency.scope import CancelScope
from kvnode.client.network.requester import Requester
from kvnode.errors import ClientClosed


class Calls:
    """The calls of a client in one process, from its first use until it is closed."""

    def __init__(self, requester: Requester) -> None:
        self.requester = requester
        self._process = os.getpid()
        self._is_closed = False
        self._pending: dict[CancelScope, tuple[int, bool]] = {}
        """The thread of each call, and whether the call is a cleanup."""

    @property
    def is_gone(self) -> bool:
        """Whether the client was closed, or these are the calls of the parent of a fork."""
        return self._is_closed or self._process != os.getpid()

    def run[T](
        self,
        work: Coroutine[Any, Any, T],
        scope: CancelScope | None = None,
        *,
        is_cleanup: bool = False,
    ) -> T:
        """Run a coroutine in this thread. Closing the client interrupts it, unless it is a cleanup."""
        scope = scope or CancelScope()
        self._pending[scope] = threading.get_ident(), is_cleanup
        try:
            if self.is_gone and not is_cleanup:
                work.close()
                raise ClientClosed(
                    "the client was closed or the process has forked; start the operation again"
                )
            return scope.run(work)
        except asyncio.CancelledError:
            raise ClientClosed(
                "the client was closed during the call, which may have taken effect"
            ) from None
        finally:
            del self._pending[scope]

    async def interrupt(self) -> None:
        """Reject new calls, cancel the pending ones, and wait for those of other threads."""
        self._is_closed = True
        others = set()
        for scope, (thread, is_cleanup) in self._pending.copy().items():
            if not is_cleanup:
                scope.cancel()
            if thread != threading.get_ident():
                others.add(scope)
        await runtime.poll(lambda: others.isdisjoint(self._pending.copy()))
