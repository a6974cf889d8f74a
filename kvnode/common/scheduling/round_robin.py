"""A queue whose groups of items take turns."""

from collections import deque


class RoundRobin[T]:
    """Items in named groups. Each group is first in, first out."""

    def __init__(self) -> None:
        self._groups: dict[str, deque[T]] = {"": deque()}
        self._current = ""
        """The group of the latest turn. It is the only one that may be empty."""
        self._next: deque[str] = deque()
        """The other groups, in the order of their turns."""

    @property
    def has_items(self) -> bool:
        """Whether any group has an item."""
        return bool(self._next or self._groups[self._current])

    def count(self, group: str) -> int:
        """Return the number of items in a group."""
        items = self._groups.get(group)
        return 0 if items is None else len(items)

    def is_near(self, group: str) -> bool:
        """Return whether a group has the current turn or the next one."""
        return group == self._current or (bool(self._next) and group == self._next[0])

    def add(self, group: str, item: T) -> None:
        """Append an item to its group."""
        items = self._groups.get(group)
        if items is None:
            items = self._groups[group] = deque()
            self._next.append(group)
        items.append(item)

    def remove(self, group: str, item: T) -> None:
        """Remove an item that is in the queue. This takes linear time."""
        items = self._groups[group]
        items.remove(item)
        if not items and group != self._current:
            del self._groups[group]
            self._next.remove(group)

    def next_turn(self) -> deque[T]:
        """Return the items of the next group, which the caller may pop until it calls this again.

        The previous group moves to the end only now, behind the groups that have arrived since its turn.
        The result is empty only if all groups are.
        """
        if self._next:
            if self._groups[self._current]:
                self._next.append(self._current)
            else:
                del self._groups[self._current]
            self._current = self._next.popleft()
        return self._groups[self._current]
