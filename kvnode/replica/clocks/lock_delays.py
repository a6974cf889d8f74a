"""Whether the lock-delay of a key is over, by this node's own clock (RC-62).

The store knows at which index the lock-delay of a key began and how long it is, but not when that was. So
every node notes at what time it learned of the ends of sessions, and the next leader can go on counting. A
node that starts, or that gets a snapshot, counts from that moment: a delay may become longer, never shorter.

Nothing here reads the wall clock, and nothing of it is replicated. The leader only decides whether it
proposes a lock, and the store refuses a lock that the leader decided on too early (``KvLock.as_of``).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Final

from kvnode.store.commands.base import Command
from kvnode.store.commands.idempotency import Idempotent
from kvnode.store.commands.sessions import KvLock, KvPut, PutMode
from kvnode.store.commands.txn import Txn, Verb
from kvnode.store.encoding.records import LOCK_DELAY_MAX_NS
from kvnode.store.results import Result, TxnError, TxnErrorReason, TxnOutcome
from kvnode.store.store import Store

MARKS_MAX: Final = 4096
"""Times remembered; when there are more, the oldest delays are taken for younger than they are."""
_LONGEST_S: Final = LOCK_DELAY_MAX_NS / 1e9


class LockDelays:
    """When sessions ended, as far as this node knows."""

    def __init__(self, store: Store, time: Callable[[], float]) -> None:
        """Count from now for everything that the store holds already. ``time``: monotonic seconds."""
        self._store = store
        self._time = time
        self._indexes: list[int] = []
        self._times: list[float] = []
        """The sessions that ended up to ``_indexes[i]`` were known here at ``_times[i]``."""
        self._over = 0
        """The sessions that ended up to here have been known for longer than any lock-delay lasts."""
        self.restart()

    def restart(self) -> None:
        """The store's state came from elsewhere: count from now."""
        self._indexes, self._times = [self._store.data_index], [self._time()]

    def ended(self, index: int) -> None:
        """A session ended at ``index``, as this node learns now."""
        now = self._time()
        if index <= self._indexes[-1]:
            return
        if self._times[-1] == now:
            self._indexes[-1] = index
            return
        self._indexes.append(index)
        self._times.append(now)
        if len(self._indexes) > MARKS_MAX:
            # What the first mark stood for is timed by the second now: later, so longer.
            del self._indexes[0], self._times[0]

    def over_upto(self) -> int:
        """Return up to which index every lock-delay is over, whatever its length."""
        horizon = self._time() - _LONGEST_S
        count = bisect_left(self._times, horizon)
        if count:
            self._over = max(self._over, self._indexes[count - 1])
            if count == len(self._times):
                count -= 1
            del self._indexes[:count], self._times[:count]
        return self._over

    def is_running(self, key: bytes) -> bool:
        """Whether the key is in a lock-delay."""
        found = self._store.lock_delay(key)
        if found is None:
            return False
        index, delay_ns = found
        if index <= self._over:
            return False
        at = bisect_left(self._indexes, index)
        if at == len(self._times):
            return True  # it ended just now
        return self._time() - self._times[at] < delay_ns / 1e9

    def judge(self, command: KvLock | Txn | KvPut | Idempotent) -> Result | Command:
        """Decide whether the leader proposes a command that may lock keys.

        Returns:
            The command, with the index up to which lock-delays were taken into account. Or, if a lock-delay
            runs, the answer to give without proposing it; for a transaction it names only the locks.
        """
        index = self._store.data_index
        if isinstance(command, Idempotent):
            # It may have been executed already, and then that is the answer: so the log decides.
            return command._replace(command=self._stamp(command.command))
        if isinstance(command, KvPut) and command.mode != PutMode.LOCK:
            return command
        if isinstance(command, (KvLock, KvPut)):
            if self.is_running(command.key):
                return Result(False, index)
            return command._replace(as_of=index)
        locks = [(at, op) for at, op in enumerate(command.ops) if op.verb == Verb.LOCK]
        delayed = [at for at, op in locks if self.is_running(op.key)]
        if delayed:
            problems = tuple([TxnError(at, int(TxnErrorReason.LOCK_DELAY)) for at in delayed])
            return Result(TxnOutcome((), problems), index)
        return command._replace(as_of=index) if locks else command

    def _stamp(self, command: Command) -> Command:
        """Write into a command up to which index lock-delays were taken into account; 0 if one runs that
        concerns it, so that the store refuses the lock.
        """
        keys: list[bytes] = []
        if isinstance(command, (KvLock, KvPut)):
            keys = [command.key]
        elif isinstance(command, Txn):
            keys = [op.key for op in command.ops if op.verb == Verb.LOCK]
        if not keys or not isinstance(command, (KvLock, KvPut, Txn)):
            return command
        running = any(map(self.is_running, keys))
        return command._replace(as_of=0 if running else self._store.data_index)
