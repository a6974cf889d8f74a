"""Parked readers: who waits for which key or prefix to change (RC-65).

A watcher is one-shot: it is called once, after the batch that changed what it watches was applied,
and then forgotten; whoever wants more watches again. It is registered in the same call-back that read
the store, so no change can slip between the read and the watch. A change costs one dictionary look-up
per distinct length of watched prefix, however many watchers there are: it is noted for what they watch,
not for each of them. Watchers that are not concerned are not touched.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable

from kvnode.errors import Overloaded

RECENT_MAX = 8192
"""How many of the newest changes are remembered."""
RECENT_BYTES_MAX = 1024 * 1024
"""The same in bytes of their names."""


class Watcher:
    """One parked reader."""

    __slots__ = ("callback", "is_prefix", "key")

    def __init__(self, key: bytes, *, is_prefix: bool, callback: Callable[[int], None]) -> None:
        """See ``Watches.watch``."""
        self.key = key
        self.is_prefix = is_prefix
        self.callback = callback


class Watches:
    """All watchers of one node. Bounded (RC-67)."""

    def __init__(self, count_max: int, known_from: int) -> None:
        """Refuse the watcher after the ``count_max``-th; changes are told from ``known_from`` on."""
        self._count_max = count_max
        self._recent: deque[tuple[int, bytes, bool]] = deque()
        self._recent_bytes = 0
        self._known_from = known_from
        self._keys: dict[bytes, dict[Watcher, int]] = {}
        """The watchers of each key, in the order in which they came, and how many came before each."""
        self._prefixes: dict[bytes, dict[Watcher, int]] = {}
        self._came = 0
        self._lengths: Counter[int] = Counter()
        """How many distinct prefixes of each length are watched."""
        self._hit: dict[tuple[bytes, bool], tuple[int, int]] = {}
        """For a key, or a prefix (True): the index of its newest change, and how many watchers had come by
        then. Later ones have seen it."""
        self.count = 0
        self.settled = known_from
        """Whoever was parked all the time has missed nothing up to this index. Within a call-back: up to
        the one before the batch that it is about."""

    def watch(self, key: bytes, *, is_prefix: bool, callback: Callable[[int], None]) -> Watcher:
        """Call ``callback`` once, as soon as the key, or anything under the prefix, has changed.

        It is given the index of the newest such change.

        Raises:
            Overloaded: There are too many watchers; nothing was registered.
        """
        if self.count >= self._count_max:
            raise Overloaded(f"more than {self._count_max} parked queries on this node")
        watcher = Watcher(key, is_prefix=is_prefix, callback=callback)
        table = self._prefixes if is_prefix else self._keys
        if is_prefix and key not in table:
            self._lengths[len(key)] += 1
        table.setdefault(key, {})[watcher] = self._came
        self._came += 1
        self.count += 1
        return watcher

    def cancel(self, watcher: Watcher) -> None:
        """Forget a watcher. Idempotent, also after its call."""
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
        """Whether anything under ``prefix`` has changed after ``index``; None: that is not known.

        A parked list need not be read in full only to learn that it is still the same.
        """
        if index < self._known_from:
            return None
        for at, key, tree in reversed(self._recent):
            if at <= index:
                return False
            if key.startswith(prefix) or (tree and prefix.startswith(key)):
                return True
        return False

    # -- the store's side -------------------------------------------------------------------------

    def changed(self, index: int, key: bytes, tree: bool) -> None:
        """The store applied a change of ``key``, or deleted everything under it (``tree``).

        The store calls it for each ``KeyChange``; it only notes who is concerned.
        """
        recent = self._recent
        recent.append((index, key, tree))
        self._recent_bytes += len(key)
        while len(recent) > RECENT_MAX or self._recent_bytes > RECENT_BYTES_MAX:
            self._known_from, forgotten, _ = recent.popleft()
            self._recent_bytes -= len(forgotten)
        if not self.count:
            return
        change = (index, self._came)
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
        """Call everybody who is concerned, in the order in which they were noted.

        ``applied`` is the store's index, up to which all changes have been noted, for who asks ``settled``.
        """
        while self._hit:
            hit, self._hit = self._hit, {}
            spent = [
                self._take(key, is_prefix, came) for (key, is_prefix), (_, came) in hit.items()
            ]
            for group, (index, _) in zip(spent, hit.values(), strict=True):
                for watcher in group:
                    watcher.callback(index)
        self.settled = max(self.settled, applied)

    def _take(self, key: bytes, is_prefix: bool, came: int) -> dict[Watcher, int]:
        """Forget and return those watchers of a key or a prefix that were among the first ``came``."""
        table = self._prefixes if is_prefix else self._keys
        group = table.get(key)
        if group is None:
            return {}
        if came < self._came and max(group.values()) >= came:
            table[key] = {watcher: at for watcher, at in group.items() if at >= came}
            group = {watcher: at for watcher, at in group.items() if at < came}
        else:
            self._drop(key, is_prefix=is_prefix)
        self.count -= len(group)
        return group
