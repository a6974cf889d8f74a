"""What a node knows about its own checks beyond the catalog.

Without a leader, no result can be written and no TTL expires. The agent API reports this node's checks
with these results applied, so that a load balancer that polls it still notices a failed service.
"""

import time
from collections.abc import Callable
from typing import NamedTuple

from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, CRITICAL, Check


class _Heartbeat(NamedTuple):
    received_at: float
    status: str
    output: str


def probe_key(check: Check) -> str:
    """Return a key that is unique among a node's own checks and the cluster's."""
    return f"{CLUSTER_NODE}\0{check.check_id}" if check.node == CLUSTER_NODE else check.check_id


class LocalHealth:
    """The check results of one node that are not in the catalog.

    Attributes:
        unsaved: Probed checks with their latest result, by ``probe_key``, until the local store has it.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self.unsaved: dict[str, Check] = {}
        self._isolated_at: float | None = None
        self._heartbeats: dict[str, _Heartbeat] = {}
        """The latest update of each TTL check since this node was cut off from the leader."""

    @property
    def is_isolated(self) -> bool:
        """Whether this node is cut off from the leader, and therefore times its TTL checks itself."""
        return self._isolated_at is not None

    def set_isolated(self, is_isolated: bool) -> None:
        """Record whether this node is cut off. All TTLs restart when that begins, so none expires early."""
        if is_isolated != self.is_isolated:
            self._isolated_at = self._clock() if is_isolated else None
            self._heartbeats.clear()

    def note_heartbeat(self, check: Check, status: str, output: str) -> None:
        """Record an authorized update of a TTL check, which cannot be written while this node is cut off."""
        if self.is_isolated:
            self._heartbeats[check.check_id] = _Heartbeat(self._clock(), status, output)

    def cache_key(self) -> object:
        """Return a key for responses that use ``latest``. It is unique while any result may differ."""
        return object() if self.unsaved or self.is_isolated else None

    def latest(self, check: Check) -> Check:
        """Return a stored check with its latest known status and output."""
        unsaved = self.unsaved.get(probe_key(check))
        if unsaved is not None and unsaved.definition == check.definition:
            return check._replace(status=unsaved.status, output=unsaved.output)
        if self._isolated_at is None or not (check.is_local and check.definition.ttl_ns):
            return check
        if check.node == CLUSTER_NODE:  # its heartbeats may reach other nodes
            return check
        stored = _Heartbeat(self._isolated_at, check.status, check.output)
        received_at, status, output = self._heartbeats.get(check.check_id, stored)
        if status != CRITICAL and self._clock() - received_at > check.definition.ttl_ns / 1e9:
            status, output = CRITICAL, "TTL expired"
        return check._replace(status=status, output=output)
