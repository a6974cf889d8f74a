"""A queue that is fair both to groups and to their items."""

from collections import deque

from kvnode.common.scheduling.round_robin import RoundRobin


class _Entry[T]:
    def __init__(self, group: str, item: T) -> None:
        self.group = group
        self.item = item
        self.is_taken = False


class Turns[T]:
    """Groups take turns, and every second turn belongs to the oldest items.

    Turns alone would starve a large group among many small ones, such as the clients behind a balancer. The
    oldest items therefore get as many places as the preceding group has used, unless their own group has
    just had its turn or has the next one. Each group is first in, first out.
    """

    def __init__(self, turn_max: int) -> None:
        """Allow at most ``turn_max`` items in a turn."""
        self.count = 0
        self._turn_max = turn_max
        self._groups: RoundRobin[_Entry[T]] = RoundRobin()
        self._arrivals: deque[_Entry[T]] = deque()
        """All entries, oldest first. Taken ones stay until they reach the front."""
        self._turn = self._arrivals
        """The entries of the current turn: those of one group, or ``_arrivals``."""
        self._taken = 0
        """The number of items that the current turn has used."""

    def add(self, group: str, item: T) -> None:
        """Append an item to its group."""
        entry = _Entry(group, item)
        self._groups.add(group, entry)
        self._arrivals.append(entry)
        self.count += 1

    def next_turn(self) -> int:
        """Begin a turn, and return how many items it may ``pop``. The queue must not be empty."""
        taken, self._taken = self._taken, 0
        arrivals = self._arrivals
        if taken and self._turn is not arrivals and not self._groups.is_near(arrivals[0].group):
            self._turn = arrivals
            return min(taken, self.count)
        self._turn = self._groups.next_turn()
        return min(len(self._turn), self._turn_max)

    def peek(self) -> T:
        """Return the next item of the current turn without removing it."""
        return self._turn[0].item

    def pop(self) -> T:
        """Remove and return the next item of the current turn."""
        entry, arrivals = self._turn[0], self._arrivals
        if self._turn is arrivals:
            self._groups.remove(entry.group, entry)
        else:
            self._turn.popleft()
        entry.is_taken = True
        while arrivals and arrivals[0].is_taken:
            arrivals.popleft()
        self._taken += 1
        self.count -= 1
        return entry.item
