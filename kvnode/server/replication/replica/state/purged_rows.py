"""Removes purged values from the files of the storage engine, in steps on the sweeper thread (RC-84)."""

from functools import partial
from typing import Final

from kvnode.errors import KvnodeError
from kvnode.server.core.store.encoding.records import CHANGES, KV, REVISIONS, key_range
from kvnode.server.core.store.engine import Engine, Erasure, Obstacle
from kvnode.server.replication.replica.node import NodeContext

PAUSE_S: Final = 5.0
"""The minimum time between two rounds, so that a series of purges shares their cost."""
_RETRY_S: Final = 0.5


def covering(prefix: bytes | None, key: bytes) -> bytes:
    """Return the longest prefix that covers both an optional prefix and a key."""
    if prefix is None:
        return key
    while not key.startswith(prefix):
        prefix = prefix[:-1]
    return prefix


class RowEraser:
    """Runs one ``Engine.erasing`` at a time. Purges that arrive meanwhile share the next round.

    Attributes:
        obstacle: The reason why the current round is waiting, if it is.
        is_running: Whether a step may be using temporary space.
    """

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._waiting: bytes | None = None
        self._sweep_age_s = 0
        self._active: bytes | None = None
        self._is_active = False
        self._not_before = float("-inf")
        self.obstacle: Obstacle | None = None
        self.is_running = False

    @property
    def is_done(self) -> bool:
        """Whether the files hold no value that was purged before the latest ``add``."""
        return self._waiting is None and not (self._sweep_age_s or self._is_active)

    def add(self, prefix: bytes) -> None:
        """Schedule the keys under a prefix, whose purge has been applied."""
        self._waiting = covering(self._waiting, prefix)

    def sweep(self, age_s: int) -> None:
        """Schedule the history's tables, and the rows of any key that were replaced ``age_s`` ago."""
        self._sweep_age_s = age_s

    def advance(self, now: float) -> None:
        """Start a round if one is due."""
        if self.is_done or self._is_active or now < self._not_before:
            return
        self._active, age_s, self._is_active = self._waiting, self._sweep_age_s, True
        self._waiting, self._sweep_age_s = None, 0
        keys = [] if self._active is None else [key_range(KV, self._active)]
        ranges = [key_range(CHANGES, b""), *keys, key_range(REVISIONS, b"")]
        engine = self._node.store.engine
        self._step(engine, engine.erasing(ranges, self._usable_bytes, age_s))

    def _usable_bytes(self) -> int:
        """Return the space that a step may use without causing writes or entries to be rejected."""
        volume = self._node.volume
        is_short = self._node.space_state.is_short
        return volume.policy.erasure_budget(volume.free_bytes(), is_short=is_short)

    def _step(self, engine: Engine, erasure: Erasure) -> None:
        if not self._node.stopped:
            self.is_running = True
            done = partial(self._stepped, engine, erasure)
            self._node.volume.sweeper.submit(lambda: next(erasure, True), done)

    def _stepped(
        self,
        engine: Engine,
        erasure: Erasure,
        outcome: Obstacle | bool | None,
        error: KvnodeError | None,
    ) -> None:
        node = self._node
        self.is_running = False
        self.obstacle = None
        if engine is not node.store.engine:
            # The new state may come from a snapshot, so nothing is assumed about its files.
            if self._active is not None:
                self.add(self._active)
            self._is_active = False
        elif error is not None:
            node.fail_job(error, "purged values could not be erased")
        elif outcome is None:
            self._step(engine, erasure)
        elif isinstance(outcome, Obstacle):
            self.obstacle = outcome
            node.scheduler.call_later(_RETRY_S, self._step, engine, erasure)
        else:
            self._is_active = False
            self._not_before = node.scheduler.time() + PAUSE_S
