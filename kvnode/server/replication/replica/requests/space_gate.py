"""Rejects or delays the writes for which the cluster has no disk space (RC-70).

Only the leader decides. A follower stores every committed entry anyway, so it would save no space by
rejecting its own clients' writes.
"""

from collections.abc import Callable

from kvnode.errors import DiskNearlyFull
from kvnode.server.core.raft.types import Index
from kvnode.server.core.store.commands.base import Command, adds_data
from kvnode.server.core.store.commands.restore import RestorePiece
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.pending import (
    DEFERRED,
    PendingRequests,
    WriteRequest,
)
from kvnode.server.replication.space.policy import largest_write, write_demand
from kvnode.server.replication.space.window import EntryWindow


class SpaceGate:
    """Screens the writes that a leader is about to propose."""

    def __init__(
        self, node: NodeContext, pending: PendingRequests, expects_successor: Callable[[], bool]
    ) -> None:
        """``expects_successor`` returns whether a voter with free space may be about to take over."""
        self._node = node
        self._pending = pending
        self._expects_successor = expects_successor
        self._held: list[WriteRequest] = []
        """The writes that wait for a successor. The limits and deadlines of ``pending`` still apply."""
        self._window = EntryWindow(
            lambda: node.raft.log.bytes_after(Index(node.store.applied_index))
        )
        self._excess: list[WriteRequest] = []
        """The writes that wait for earlier ones to be applied, under the same limits and deadlines."""

    def admit(self, batch: list[WriteRequest]) -> list[WriteRequest]:
        """Return the writes of a non-empty batch that may be proposed now. The others fail or wait."""
        node = self._node
        if node.rejects_new_data:
            batch = self.screen(batch)
        if largest_write(node.free_bytes) < node.settings.command_bytes_max:
            batch = self._reject_oversized(batch)
        if not batch or batch[0].stage == DEFERRED:
            return batch  # a precomputed command comes alone, and would lose its reserved index
        limit = node.volume.thresholds.unapplied_log_at(node.free_bytes)
        count = 0 if self._excess else self._window.admit([len(r.data) for r in batch], limit)
        self._excess += batch[count:]
        return batch[:count]

    def _reject_oversized(self, batch: list[WriteRequest]) -> list[WriteRequest]:
        """Fail each write that could fill the volume by itself. A restore checks its own space."""
        free = self._node.free_bytes  # 0 before the first measurement
        accepted = []
        for request in batch:
            command = request.command
            demand = write_demand(free, len(request.data))
            if (
                free > 0
                and not demand.fits
                and adds_data(command)
                and type(command) is not RestorePiece
            ):
                error = DiskNearlyFull(
                    f"the write needs up to {demand.needed >> 10} KiB, but the leader's volume has "
                    f"{free >> 10} KiB free; write less at a time"
                )
                self._pending.finish(request, None, error)
            else:
                accepted.append(request)
        return accepted

    def screen(self, batch: list[WriteRequest]) -> list[WriteRequest]:
        """Return the writes that a shortage permits. The others fail, or wait for a successor."""
        node = self._node
        should_hold = self._expects_successor()
        accepted = []
        for request in batch:
            if not node.is_volume_full and not self._needs_space(request.command):
                accepted.append(request)
            elif should_hold:
                self._held.append(request)
            else:
                error = DiskNearlyFull(node.space_refusal)
                self._pending.finish(request, None, error)
        return accepted

    def tick(self) -> None:
        """Return delayed writes to the queue, so that ``admit`` checks them again.

        Writes that waited for earlier entries to be applied always return. Writes that wait for a
        voter with free space to take over leadership return once that is no longer expected.
        """
        due, self._excess = self._excess, []
        if self._held and not self._expects_successor():
            due = self._held + due
            self._held = []
        if due:
            self._pending.put_back(due)
            self._node.wake()

    def _needs_space(self, command: Command) -> bool:
        """The first piece of a restore does not, so that a small archive can replace a full node's data."""
        if type(command) is RestorePiece:
            return command.number > 0
        return adds_data(command)
