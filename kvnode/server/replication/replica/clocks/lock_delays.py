"""Determines by this node's own clock whether a key's lock-delay has elapsed (RC-62).

The store records the index at which a lock-delay began and its duration, but not the time. Every node
therefore records when it applied the end of each session, so that a new leader can continue the count.
After a restart or a snapshot, a node counts from that moment, so a delay may be extended but never
shortened.

This state is not replicated and does not use the wall clock. The leader only decides whether to propose
a lock. The store rejects the lock if a delay began after that decision (``KvLock.as_of``).
"""

from bisect import bisect_left
from collections.abc import Callable
from typing import Final

from kvnode.server.core.store.commands.base import DECLARATIONS, Command, rewrap, unwrap
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.txn import Txn
from kvnode.server.core.store.encoding.records import LOCK_DELAY_MAX_NS
from kvnode.server.core.store.results import Result, TxnError, TxnErrorReason, TxnOutcome
from kvnode.server.core.store.store import Store

MARKS_MAX: Final = 4096
"""Maximum number of timestamps retained. Beyond that, the oldest delays are treated as more recent."""
_LONGEST_S: Final = LOCK_DELAY_MAX_NS / 1e9


class LockDelays:
    """The local times at which this node learned that sessions had ended."""

    def __init__(self, store: Store, time: Callable[[], float]) -> None:
        """Delays that are already in the store count from now. ``time`` returns monotonic seconds."""
        self._store = store
        self._time = time
        self._indexes: list[int] = []
        self._times: list[float] = []
        """At ``_times[i]``, this node knew of all sessions that ended up to index ``_indexes[i]``."""
        self._over = 0
        """Sessions that ended up to this index did so longer ago than the maximum lock-delay."""
        self._reserved_in: Callable[[Command], list[int]] = lambda _command: []
        self.restart()

    def consult(self, reserved_in: Callable[[Command], list[int]]) -> None:
        """Set the callback that finds a command's acquires of keys that are reserved for a waiter.

        The callback, ``LockQueues.proposing``, returns the positions of those acquires in the
        command. ``check`` rejects them as if their keys had a lock-delay.
        """
        self._reserved_in = reserved_in

    def restart(self) -> None:
        """Count all delays from now, because the store's state has been replaced."""
        self._indexes, self._times = [self._store.data_index], [self._time()]

    def ended(self, index: int) -> None:
        """Record that this node has just applied the end of a session at ``index``."""
        now = self._time()
        if index <= self._indexes[-1]:
            return
        if self._times[-1] == now:
            self._indexes[-1] = index
            return
        self._indexes.append(index)
        self._times.append(now)
        if len(self._indexes) > MARKS_MAX:
            # The oldest sessions now use the second timestamp, which can only extend their delays.
            del self._indexes[0], self._times[0]

    def elapsed_up_to(self) -> int:
        """Return the index up to which every lock-delay has elapsed, whatever its duration."""
        horizon = self._time() - _LONGEST_S
        count = bisect_left(self._times, horizon)
        if count:
            self._over = max(self._over, self._indexes[count - 1])
            if count == len(self._times):
                count -= 1
            del self._indexes[:count], self._times[:count]
        return self._over

    def is_running(self, key: bytes) -> bool:
        """Whether a lock-delay is in effect for the key."""
        found = self._store.lock_delay(key)
        if found is None:
            return False
        index, delay_ns = found
        if index <= self._over:
            return False
        at = bisect_left(self._indexes, index)
        if at == len(self._times):
            return True  # the session has only just ended
        return self._time() - self._times[at] < delay_ns / 1e9

    def check(self, command: Command) -> Result | Command:
        """Apply lock-delays to a command that may lock keys, before the leader proposes it.

        Returns:
            The command to propose, stamped with the index up to which lock-delays were checked. If a
            lock-delay is in effect, the result to return instead. For a transaction, that result lists
            only the failed locks.
        """
        locks = DECLARATIONS[type(inner := unwrap(command))].locks
        if locks is None:
            return command
        keys, reserved = locks(inner), self._reserved_in(inner)
        if not keys:
            return command
        index = self._store.data_index
        delayed = [at for at, key in keys.items() if at in reserved or self.is_running(key)]
        # Only the store knows whether an idempotent write has a result already. If not, 0 makes it fail.
        if not delayed or isinstance(unwrap(command, Idempotent), Idempotent):
            return rewrap(command, inner._replace(as_of=0 if delayed else index))
        errors = tuple([TxnError(at, int(TxnErrorReason.LOCK_DELAY)) for at in delayed])
        return Result(TxnOutcome((), errors) if isinstance(inner, Txn) else False, index)
