"""Rejects or delays the writes for which the cluster has no disk space (RC-70).

Only the leader decides. A follower stores every committed entry anyway, so it would save no space by
rejecting its own clients' writes.
"""

from __future__ import annotations

from collections.abc import Callable

from kvnode.errors import DiskNearlyFull
from kvnode.features import Feature
from kvnode.replica.node import NodeContext
from kvnode.replica.requests.pending import PendingRequests, WriteRequest
from kvnode.store.commands.base import Command, adds_data
from kvnode.store.commands.restore import RestorePiece


class SpaceGate:
    """Screens the writes that a leader is about to propose while space is short."""

    def __init__(
        self, node: NodeContext, pending: PendingRequests, expects_successor: Callable[[], bool]
    ) -> None:
        """``expects_successor`` returns whether a voter with free space may be about to take over."""
        self._node = node
        self._pending = pending
        self._expects_successor = expects_successor
        self._held: list[WriteRequest] = []
        """The writes that wait for a successor. The limits and deadlines of ``pending`` still apply."""

    def screen(self, batch: list[WriteRequest]) -> list[WriteRequest]:
        """Return the writes that may be proposed. The others fail, or wait for a successor."""
        node = self._node
        should_hold = self._expects_successor()
        accepted = []
        for request in batch:
            if not node.is_volume_full and not self._needs_space(request.command):
                accepted.append(request)
            elif should_hold:
                self._held.append(request)
            else:
                error = DiskNearlyFull(node.write_refusal or node.quorum_refusal)
                self._pending.finish(request, None, error)
        return accepted

    def tick(self) -> None:
        """Requeue the held writes once the search for a successor has ended, whatever its outcome."""
        if self._held and not self._expects_successor():
            held, self._held = self._held, []
            self._pending.put_back(held)
            self._node.wake()

    def _needs_space(self, command: Command) -> bool:
        """The first piece of a restore does not, so that a small archive can replace a full node's data."""
        if (
            type(command) is RestorePiece
            and self._node.store.level() >= Feature.ATOMIC_RESTORE.level
        ):
            return command.number > 0
        return adds_data(command)
