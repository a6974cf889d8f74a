"""Finds the health checks that the entries in the leader's log may change, before they are applied."""

from collections import Counter, deque
from collections.abc import Callable, Hashable
from typing import Final

from kvnode.server.core.store.commands.base import DECLARATIONS, Command
from kvnode.server.core.store.commands.catalog import UpdateCheck
from kvnode.server.core.store.commands.check_names import names_of
from kvnode.server.core.store.encoding.catalog import Check, fold
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock

_UPDATED: Final = "updated"
"""Distinguishes the key of an updated check from the name of a touched one."""


class UnappliedChecks:
    """The checks that the unapplied entries declare. Empty unless this node is the leader.

    An entry counts from the moment it is appended, whatever happens to its request, because an entry that
    has timed out may still be committed.
    """

    def __init__(self, clock: LeaderClock, notified_index: Callable[[], int]) -> None:
        """``notified_index`` returns the log index up to which the store has reported all changes.

        Later entries count as unapplied, because the store reports a large batch over several iterations.
        """
        self._clock = clock
        self._notified_index = notified_index
        self._entries: deque[tuple[int, set[Hashable]]] = deque()
        """The index of each entry, and the items that it has added to ``_counts``."""
        self._counts: Counter[Hashable] = Counter()
        """The number of entries that touch each name, update each check, and carry each ``UpdateCheck``."""

    @property
    def has_inherited(self) -> bool:
        """Whether an entry of an earlier leader is unapplied. It may concern any check."""
        return self._notified_index() < self._clock.inherited_index

    def begin(self) -> None:
        """Start a term. Earlier entries are covered by ``LeaderClock.inherited_index``."""
        self.stop()

    def stop(self) -> None:
        """Forget all entries, because another leader may replace them."""
        self._entries.clear()
        self._counts.clear()

    def run(self) -> None:
        """Forget the entries that have been applied."""
        notified = self._notified_index()
        while self._entries and self._entries[0][0] <= notified:
            for item in self._entries.popleft()[1]:
                self._counts[item] -= 1
                if not self._counts[item]:
                    del self._counts[item]

    def appended(self, command: Command, index: int) -> None:
        """Record a command, without its wrappers, that this leader has appended."""
        declared = DECLARATIONS[type(command)]
        items: set[Hashable] = set()
        if declared.touches_checks:
            items.update(declared.touches_checks(command))
        if declared.checks:
            items.update((_UPDATED, fold(c.node, c.check_id)) for c in declared.checks(command))
        if type(command) is UpdateCheck:
            items.add(command)
        if items:
            self._entries.append((index, items))
            self._counts.update(items)

    def is_updated(self, key: bytes) -> bool:
        """Whether an unapplied entry restarts a check's TTL if it succeeds. ``key`` is ``fold(node, id)``."""
        self.run()
        return (_UPDATED, key) in self._counts

    def may_change(self, check: Check, update: UpdateCheck) -> bool:
        """Whether an unapplied entry may change a check, which the store has in the state of ``update``.

        Copies of that update change nothing. If they counted, concurrent heartbeats would keep each other
        in the log indefinitely.
        """
        if self.has_inherited:
            return True
        self.run()
        touching = sum(self._counts[name] for name in names_of(check))
        return touching > self._counts[update]
