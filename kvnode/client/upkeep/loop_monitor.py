"""Decides whether a lock or registration is still renewed for the event loop that started it."""

import math
import time
from contextlib import suppress
from typing import Final

from kvnode.client.concurrency import runtime

WARN_AFTER_S: Final = 30.0


class LoopProbe:
    """Probes the running event loop, if there is one, from the thread that renews."""

    def __init__(self, subject: str, frozen_after_s: float | None) -> None:
        """``subject`` names what is renewed. See ``KvnodeClient`` for ``frozen_after_s``."""
        self._subject, self._limit_s = subject, frozen_after_s
        self._loop = None if frozen_after_s == math.inf else runtime.running_loop()
        self._probed_at = math.inf
        """The time of the probe to which the loop has not responded yet."""
        self._has_warned = False

    @property
    def is_abandoned(self) -> bool:
        """Whether the loop has ended and the client has a limit.

        Without one, ``asyncio.run(lock.acquire())`` keeps its lock, because programs rely on that.
        """
        return bool(self._limit_s and self._loop and self._loop.is_closed())

    def may_renew(self) -> bool:
        """Probe the loop again. With a limit, return False if it has ended or is blocked for longer."""
        is_closed = self._loop is not None and self._loop.is_closed()
        blocked_s = time.monotonic() - self._probed_at
        if is_closed or blocked_s >= (self._limit_s or WARN_AFTER_S):
            self._warn("has ended" if is_closed else f"has been blocked for {blocked_s:.0f} s")
            return not self._limit_s
        if self._loop is not None and self._probed_at == math.inf:
            self._probed_at = time.monotonic()
            with suppress(RuntimeError):  # the loop has just been closed
                self._loop.call_soon_threadsafe(self._respond)
        return True

    def _respond(self) -> None:
        self._probed_at, self._has_warned = math.inf, False

    def _warn(self, state: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            advice = "it is still renewed; pass frozen_after_s= to the client to set a limit"
            effect = "it is not renewed" if self._limit_s else advice
            runtime.LOG.warning("kvnode: the event loop of %s %s; %s", self._subject, state, effect)
