"""Remembers the IDs that were recently deregistered from this node."""

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from kvnode.common.scheduling.expiring import ExpiringMap
from kvnode.server.core.store.encoding.catalog import fold

REMEMBERED_S: Final = 600.0
_REMEMBERED_MAX: Final = 10_000


class RecentRemovals:
    """Keeps a repeated or late request for a node's own record away from the cluster's record with its ID."""

    def __init__(self, node: str, clock: Callable[[], float]) -> None:
        self._node = fold(node)
        self._removed: ExpiringMap[bool] = ExpiringMap(clock, _REMEMBERED_MAX)

    def deregistered(self, node: str, raw: bytes) -> None:
        """Handle the store's ``Deregistered``."""
        if fold(node) == self._node:
            self._removed.put(_digest(raw), True, REMEMBERED_S)

    def includes(self, raw: bytes) -> bool:
        """Whether the service or check with this raw key was recently deregistered."""
        return bool(self._removed.get(_digest(raw)))


def _digest(raw: bytes) -> bytes:
    return blake2b(raw, digest_size=16).digest()  # an ID can have several KiB
