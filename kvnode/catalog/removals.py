"""Remembers the IDs that were recently deregistered from this node and from others."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from kvnode.scheduling.expiring import ExpiringMap
from kvnode.store.encoding.catalog import CLUSTER_NODE, fold

REMEMBERED_S: Final = 600.0
_REMEMBERED_MAX: Final = 10_000


class RecentRemovals:
    """Keeps a repeated or late request for a node's own record away from the cluster's record with its ID."""

    def __init__(self, node: str, clock: Callable[[], float]) -> None:
        self._node = fold(node)
        self._removed: ExpiringMap[bool] = ExpiringMap(clock, _REMEMBERED_MAX)
        self._removed_elsewhere: ExpiringMap[bool] = ExpiringMap(clock, _REMEMBERED_MAX)
        """Has its own limit, so that other nodes' removals do not evict this node's."""

    def deregistered(self, node: str, raw: bytes) -> None:
        """Handle the store's ``Deregistered``."""
        if fold(node) == self._node:
            self._removed.put(_digest(raw), True, REMEMBERED_S)
        elif node != CLUSTER_NODE:
            self._removed_elsewhere.put(_digest(raw), True, REMEMBERED_S)

    def includes(self, raw: bytes) -> bool:
        """Whether the service or check with this raw key was recently deregistered."""
        digest = _digest(raw)
        return bool(self._removed.get(digest) or self._removed_elsewhere.get(digest))


def _digest(raw: bytes) -> bytes:
    return blake2b(raw, digest_size=16).digest()  # an ID can have several KiB
