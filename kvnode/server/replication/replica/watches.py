"""Watches on keys and prefixes, on which blocking queries are built (RC-65).

A watcher is one-shot: it is called once, after the batch that changed its key has been applied, and is
then removed. Callers register it in the same callback in which they read the store, so no change can
fall between the read and the watch. A change costs one dictionary lookup per distinct length of watched
prefix, regardless of the number of watchers, because it is recorded per key and not per watcher.
Unaffected watchers are not visited.
"""

from collections import Counter, deque
from collections.abc import Callable

from kvnode.errors import Overloaded

RECENT_MAX = 8192
"""Maximum number of recent changes retained for ``changed_since``."""
RECENT_BYTES_MAX = 1024 * 1024
"""Maximum total size of the keys of the retained changes."""


class Watcher:
    """One registered watch on a key or prefix."""

    __slots__ = ("callback", "is_prefix", "key")

    def __init__(self, key: bytes, *, is_prefix: bool, callback: Callable[[int], None]) -> None:
        self.key = key
        self.is_prefix = is_prefix
        self.callback = callback


class Watches:
    """A size-limited set of watchers (RC-67), and the recent changes to the keys they can watch."""

    def __init__(self, count_max: int, known_from: int) -> None:
        """Allow ``count_max`` watchers. All changes after index ``known_from`` will be reported."""
        self._count_max = count_max
        self._recent: deque[tuple[int, bytes, bool]] = deque()
        self._recent_bytes = 0
        self._known_from = known_from
        self._keys: dict[bytes, dict[Watcher, int]] = {}
        """The watchers of each key in registration order, each with its sequence number."""
        self._prefixes: dict[bytes, dict[Watcher, int]] = {}
        self._next_sequence = 0
        self._lengths: Counter[int] = Counter()
        """The number of distinct watched prefixes of each length."""
        self._hit: dict[tuple[bytes, bool], tuple[int, int]] = {}
        """For each changed ``(key, is_prefix)``: the index of its latest change, and the next watcher
        sequence number at that time. Watchers that registered later have already seen the change.
        """
        self.count = 0
        self.settled = known_from
        """All watchers have been notified of changes up to this index. During a callback, it is the
        index before the batch that triggered the callback.
        """

    @property
    def is_full(self) -> bool:
        """Whether ``watch`` would fail."""
        return self.count >= self._count_max

    def watch(self, key: bytes, *, is_prefix: bool, callback: Callable[[int], None]) -> Watcher:
        """Call ``callback`` once when the key, or any key under the prefix, changes.

        The callback receives the index of the latest such change.

        Raises:
            Overloaded: There are too many watchers. Nothing was registered.
        """
        if self.count >= self._count_max:
            raise Overloaded(f"more than {self._count_max} blocking queries on this node")
        watcher = Watcher(key, is_prefix=is_prefix, callback=callback)
        table = self._prefixes if is_prefix else self._keys
        if is_prefix and key not in table:
            self._lengths[len(key)] += 1
        table.setdefault(key, {})[watcher] = self._next_sequence
        self._next_sequence += 1
        self.count += 1
        return watcher

    def cancel(self, watcher: Watcher) -> None:
        """Remove a watcher. Has no effect if it has already fired or been cancelled."""
        table = self._prefixes if watcher.is_prefix else self._keys
        group = table.get(watcher.key)
        if group is None or group.pop(watcher, None) is None:
            return
        self.count -= 1
        if not group:
            self._drop(watcher.key, is_prefix=watcher.is_prefix)

    def _drop(self, key: bytes, *, is_prefix: bool) -> None:
        if not is_prefix:
            del self._keys[key]
            return
        del self._prefixes[key]
        self._lengths[len(key)] -= 1
        if not self._lengths[len(key)]:
            del self._lengths[len(key)]

    def changed_since(self, index: int, prefix: bytes) -> bool | None:
        """Whether any key under ``prefix`` has changed after ``index``, or None if that is unknown.

        This saves a blocking list query from reading all its keys only to find them unchanged.
        """
        if index < self._known_from:
            return None
        for at, key, tree in reversed(self._recent):
            if at <= index:
                return False
            if key.startswith(prefix) or (tree and prefix.startswith(key)):
                return True
        return False

    # -- notifications from the store ---------------------------------------------------------------

    def changed(self, index: int, key: bytes, tree: bool) -> None:
        """Record a change to ``key`` or, with ``tree``, the deletion of everything under it.

        The store calls this for each ``KeyChange``. Watchers are not called until ``wake``.
        """
        recent = self._recent
        recent.append((index, key, tree))
        self._recent_bytes += len(key)
        while len(recent) > RECENT_MAX or self._recent_bytes > RECENT_BYTES_MAX:
            self._known_from, evicted_key, _ = recent.popleft()
            self._recent_bytes -= len(evicted_key)
        if not self.count:
            return
        change = (index, self._next_sequence)
        if tree:
            self._note_tree(change, key)
            return
        if key in self._keys:
            self._hit[key, False] = change
        for length in self._lengths:
            if length <= len(key) and key[:length] in self._prefixes:
                self._hit[key[:length], True] = change

    def _note_tree(self, change: tuple[int, int], prefix: bytes) -> None:
        for key in self._keys:
            if key.startswith(prefix):
                self._hit[key, False] = change
        for watched in self._prefixes:
            if watched.startswith(prefix) or prefix.startswith(watched):
                self._hit[watched, True] = change

    def wake(self, applied: int = 0) -> None:
        """Call the affected watchers, in the order in which the changes were recorded.

        ``applied`` is the store index up to which all changes have been recorded. It becomes
        ``settled``.
        """
        while self._hit:
            hit, self._hit = self._hit, {}
            triggered = [
                self._take(key, is_prefix, before) for (key, is_prefix), (_, before) in hit.items()
            ]
            for group, (index, _) in zip(triggered, hit.values(), strict=True):
                for watcher in group:
                    watcher.callback(index)
        self.settled = max(self.settled, applied)

    def _take(self, key: bytes, is_prefix: bool, before: int) -> dict[Watcher, int]:
        """Remove and return the watchers of a key or prefix with a sequence number below ``before``."""
        table = self._prefixes if is_prefix else self._keys
        group = table.get(key)
        if group is None:
            return {}
        if before < self._next_sequence and max(group.values()) >= before:
            table[key] = {watcher: at for watcher, at in group.items() if at >= before}
            group = {watcher: at for watcher, at in group.items() if at < before}
        else:
            self._drop(key, is_prefix=is_prefix)
        self.count -= len(group)
        return group
