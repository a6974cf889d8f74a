"""Follows many single keys over few connections, by listing their folders."""

import json
import time
from collections import deque
from collections.abc import Collection, Iterable
from typing import Final

from kvnode.cli.watching.together import Pairs, changed_pairs, shared_prefix
from kvnode.client import KvnodeClient
from kvnode.client.origin import number_in
from kvnode.client.results import KVPair, parse_pairs
from kvnode.client.routes import Reply, blocking_query, kv_path, make_query, next_after
from kvnode.errors import BadRequest

GROUPS_MAX: Final = 32
_OTHER_KEYS_MAX: Final = 1000
_OTHER_BYTES_MAX: Final = 128 * 1024
"""A listing may have as many unrelated keys and bytes as watched ones, plus these amounts."""
_BUSY_WAKEUPS: Final = 20
_BUSY_S: Final = 20.0
"""A folder is busy if unrelated changes cause ``_BUSY_WAKEUPS`` listings within this time."""


def group_keys(keys: Collection[str]) -> list[frozenset[str]]:
    """Split keys into at most ``GROUPS_MAX`` groups, by their deepest folders. Few keys stay alone."""
    if len(keys) <= GROUPS_MAX:
        return [frozenset([key]) for key in keys]
    folders = {key: tuple(key.split("/")[:-1]) for key in keys}
    distinct = set(folders.values())
    depth = max(map(len, distinct))
    while len({folder[:depth] for folder in distinct}) > GROUPS_MAX:
        depth -= 1
    groups: dict[tuple[str, ...], list[str]] = {}
    for key, folder in folders.items():
        groups.setdefault(folder[:depth], []).append(key)
    return [frozenset(group) for group in groups.values()]


class Listing:
    """Reads a group of keys with one query for their shared prefix."""

    def __init__(self, kv: KvnodeClient, keys: frozenset[str]) -> None:
        self._kv = kv
        self._keys = keys
        self._prefix = shared_prefix(keys)
        self._limit = 2 * len(keys) + _OTHER_KEYS_MAX
        self._index: int | None = None
        self._is_idle = False
        """Whether the latest listing waited, and then showed no change."""
        self._idle_wakeups: deque[float] = deque(maxlen=_BUSY_WAKEUPS)

    async def next(self, known: Pairs, wait_s: float) -> Pairs | None:
        """Return the pairs. After the first call, wait for a change under the prefix first.

        Return None if the prefix cannot be listed, or has too many or too busy other keys.
        """
        try:
            # Consul ignores the limit, so the names are counted before any value is downloaded.
            if self._index is None:
                names = await self._list(make_query(keys=True))
                if next_after(names) or len(json.loads(names.items)) > self._limit:
                    return None
            blocking, wait_s = blocking_query(self._index, wait_s)
            reply = await self._list(make_query(recurse=True) + blocking, wait_s)
            listed = {pair.key: pair for pair in parse_pairs(reply.items)}
            if next_after(reply) or self._is_mostly_unrelated(listed.values()):
                return None
        except BadRequest:
            return None
        pairs = {key: listed.get(key) for key in self._keys}
        self._is_idle = self._index is not None and pairs == known
        self._index = max(1, number_in(reply.headers, "X-Consul-Index"))
        return None if pairs == known and self._note_idle_wakeup() else pairs

    async def confirm(self, known: Pairs, pairs: Pairs) -> bool:
        """Whether the keys that the listing lacks are missing, and not only hidden by an ACL.

        A hidden key that is created changes no listing, so an idle listing confirms all missing keys. If one
        exists, the next listing does not wait.

        Raises:
            PermissionDenied: A key is hidden.
        """
        doubtful = [key for key in self._keys if not pairs[key] and (known[key] or self._is_idle)]
        if await changed_pairs(self._kv, {key: pairs[key] for key in doubtful}):
            self._index = None
        return self._index is not None

    async def _list(self, query: list[tuple[str, str]], wait_s: float = 0) -> Reply:
        return await self._kv.requester.request(
            "GET", kv_path(self._prefix), query + make_query(limit=self._limit),
            safe=True, wait_s=wait_s, allow_missing=True,
        )  # fmt: skip

    def _is_mostly_unrelated(self, pairs: Iterable[KVPair]) -> bool:
        excess = sum(
            (len(pair.key) + len(pair.value)) * (-1 if pair.key in self._keys else 1)
            for pair in pairs
        )
        return excess > _OTHER_BYTES_MAX

    def _note_idle_wakeup(self) -> bool:
        """Count a listing that changed nothing, and return whether the folder is busy."""
        wakeups = self._idle_wakeups
        wakeups.append(time.monotonic())
        return len(wakeups) == _BUSY_WAKEUPS and wakeups[-1] - wakeups[0] < _BUSY_S
