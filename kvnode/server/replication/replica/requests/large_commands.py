"""Schedules large commands on the leader, so that they can be precomputed before they reach the log.

This covers deleting, copying or moving a large tree, also in a transaction, and removing a session or
catalog node that owns many rows.

A node can precompute such a command while it applies other entries, provided that it knows the
command's log index (``store.precompute``). The leader therefore reserves an index beyond the end
of the log. Other writes continue, and use up the indexes before it. The leader fills the rest with empty
entries, the *padding*. It first waits for the voters, because a voter that had not finished precomputing
could serve no linearizable read while it applied the command.

Invariant: the reservation affects only speed. A command that lands on another index is applied without its
precomputation, with the same result. Other writes are therefore never held back to protect a reservation,
and the leader may give it up at any time.

``take_due`` runs before the other writes of each cycle, and handles the first queued command:

1. It has no index yet. Reserve one, but only after the previous command was applied or truncated, because a
   store holds one precomputation at a time. A command that copies a tree also waits for enough free space.
2. A voter is still precomputing. Wait, unless the queued writes could take the reserved index, or the
   command has used half of the time up to its deadline. It needs the other half to be committed and applied.
3. The index is next, another entry has taken it, nothing was precomputed for it, or the padding would cost
   more than it saves. Propose the command now, without padding.
4. The index is far away. Append one batch of padding whenever less than a batch is unapplied, because other
   writes queue behind it. A command that has used half of its time does not wait between batches.
5. The index is near. Append the remaining padding and the command together, before a write can take it.

Example: the log ends at 1000, and a large delete reserves 1601 (case 1). While the voters precompute it,
clients append 200 entries (case 2). That leaves 400 free indexes, so the leader pads 256 of them (case 4).
Clients append 20 more entries. The leader pads the last 124, and proposes the delete at 1601 (case 5).
"""

from collections import deque
from functools import partial
from typing import Final

from kvnode.errors import KvnodeError, NotLeader
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.core.store.commands.base import Command, extents_of
from kvnode.server.core.store.commands.kv import KvDeleteTree
from kvnode.server.replication.replica.codec import encode
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.copy_space import CopySpace
from kvnode.server.replication.replica.requests.pending import (
    DEFERRED,
    PendingRequests,
    WriteRequest,
)
from kvnode.server.replication.replica.requests.precomputer import (
    PREPARE,
    PREPARE_COMMAND,
    Announcement,
    Precomputer,
)

AHEAD_MIN: Final = 64
AHEAD_MAX: Final = 8192
"""Maximum distance from the end of the log to the reserved index: under half of the retained log."""
_S_PER_KEY: Final = 60e-6
"""Twice the time to precompute one key, measured with three nodes on one machine."""
_RATE_MIN: Final = 100
"""The minimum write rate assumed, in entries per second, because an idle cluster may become busy at any
moment. For a million keys this costs 6,000 empty entries, far less work than the delete.
"""
FILL_BATCH_ENTRIES: Final = 256
"""Empty entries appended per step while the index is far away. Other writes queue behind them, so the
next step waits until fewer entries are unapplied.
"""
FILL_PER_KEY_MAX: Final = 4
"""Above this many empty entries per deleted key, it is cheaper to skip the precomputation."""
MARGIN_ENTRIES: Final = 16
"""A margin for entries that bypass the write queue, such as expiries."""
VOTER_GRACE_S: Final = 1.0
"""The leader waits for other voters as long as its own precomputation took, plus this many seconds."""


class LargeCommands:
    """Queues large commands, and releases each one when its reserved index is reached."""

    def __init__(
        self,
        node: NodeContext,
        pending: PendingRequests,
        precomputer: Precomputer,
    ) -> None:
        self._node = node
        self._pending = pending
        self._precomputer = precomputer
        self._waiting: deque[WriteRequest] = deque()
        self._reserved = Index(0)
        """The index reserved for the first queued command, or 0 if none is reserved yet."""
        self._previous = Index(0)
        """The index of the previous command. Another leader may have truncated it."""
        self._until = 0.0
        """The time from which the first queued command waits neither for voters nor between batches."""
        self._began = self._others_until = 0.0
        """When the precomputation started, and until when the leader waits for other voters."""
        self._preparing: set[NodeId] = set()
        """The voters that were asked to precompute the delete and have not responded yet."""
        self._due: WriteRequest | None = None
        self._copy_space = CopySpace(node, pending)
        self._last_sample = (0.0, Index(0))
        """The time and the last log index of the previous measurement."""
        self._rate = 0.0
        """The growth of the log in entries per second."""

    def measure(self, now: float) -> None:
        """Measure the growth rate of the log. Called a few times per second."""
        (since, former), last = self._last_sample, self._node.raft.log.last_index
        if now > since:
            self._rate = max(0, last - former) / (now - since)
        self._last_sample = now, last

    @property
    def count(self) -> int:
        """The number of queued commands."""
        return len(self._waiting)

    def defer(self, request: WriteRequest) -> bool:
        """Queue a write if it is a large command. Return True if the caller must not propose it now."""
        # Nothing is precomputed on a nearly full volume; see ``Precomputer.resume``.
        if request is self._due or self._node.space_state.is_short or not self.is_large(request):
            return False
        if request.is_batched:
            # The forwarding node batched it, because its outdated store showed a small tree. Deferring it
            # would delay the rest of that batch.
            self._pending.finish(request, None, NotLeader(None))  # the peer resends it alone
            return True
        wait_s = self._node.settings.deletion_wait_s
        self._pending.set_deadline(request, self._node.scheduler.time() + wait_s)
        request.stage = DEFERRED
        self._waiting.append(request)
        return True

    def is_large(self, request: WriteRequest) -> bool:
        """Whether a write deletes a large tree or changes a similar number of rows."""
        return self._large_part(request) is not None

    def _large_part(self, request: WriteRequest) -> Command | None:
        node = self._node
        return node.store.large_part(request.command, node.settings.precompute_keys_min)

    def take_due(self) -> list[WriteRequest]:
        """Advance the first queued command. Return it in a list if it must be the next proposal.

        The case numbers refer to the docstring of this module.

        Raises:
            NotNow: As for ``RawNode.propose``. The command stays queued.
        """
        node = self._node
        pending = self._pending
        waiting = self._waiting
        self._due = None
        while waiting and not pending.is_open(waiting[0]):
            waiting.popleft()
            self._reserved = Index(0)
        if not waiting:
            return []
        log = node.raft.log
        now = node.scheduler.time()
        if not self._reserved:
            self._try_to_reserve(waiting[0], now)  # case 1
            return []
        padding = self._reserved - 1 - log.last_index
        queued = len(pending.writes) + len(pending.long_writes)
        if self._is_precomputing(now) and padding > queued + MARGIN_ENTRIES and now < self._until:
            return []  # case 2
        if self._is_worth_padding(padding):  # otherwise case 3
            if padding > FILL_BATCH_ENTRIES + queued + MARGIN_ENTRIES:
                if log.last_index - log.applied_index < FILL_BATCH_ENTRIES or now >= self._until:
                    self._pad(FILL_BATCH_ENTRIES)
                    node.wake()
                return []  # case 4
            self._pad(padding)  # case 5
        self._reserved = Index(0)
        self._previous = Index(log.last_index + 1)
        self._due = waiting.popleft()
        return [self._due]

    def _try_to_reserve(self, request: WriteRequest, now: float) -> None:
        """Reserve an index and start the precomputation, unless the command has to wait."""
        log = self._node.raft.log
        is_next = log.applied_index >= self._previous or log.last_index < self._previous
        if not is_next or not self._copy_space.admits(request):
            return
        part = self._large_part(request)
        self._reserved = Index(log.last_index + 1 + self._ahead(part))
        self._until = now + (request.deadline - now) / 2
        self._began = now
        self._others_until = now
        self._preparing = set()
        if part is not None:  # otherwise it has shrunk, and the next cycle proposes it
            self._start_precomputation(part)
        self._node.wake()

    def _ahead(self, part: Command | None) -> int:
        """Estimate how many entries other clients may append while ``part`` is precomputed.

        If the estimate is too high, the padding is not worthwhile. A small part is therefore counted
        exactly, with more time per row, because a lock or a service takes longer than a key of a tree.
        """
        store, rows_max = self._node.store, 2 * self._node.settings.precompute_keys_min
        size = 0 if part is None else store.size_of(part, rows_max)
        keys = max(4 * rows_max, store.count()) if size is None else 4 * size
        return min(AHEAD_MIN + round(max(self._rate, _RATE_MIN) * _S_PER_KEY * keys), AHEAD_MAX)

    def _is_precomputing(self, now: float) -> bool:
        """Whether this node or a reachable voter that is not overdue is still precomputing."""
        if self._precomputer.is_working(self._reserved):
            self._others_until = now + (now - self._began) + VOTER_GRACE_S
            return True
        return now < self._others_until and any(map(self._node.raft.is_reachable, self._preparing))

    def _is_worth_padding(self, padding: int) -> bool:
        """Whether the reserved index has a precomputation that saves more than the padding costs."""
        precomputed = self._node.store.precomputed
        if precomputed is None or precomputed.at != self._reserved:
            return False
        return 0 < padding <= AHEAD_MIN + FILL_PER_KEY_MAX * precomputed.keys

    def _pad(self, count: int) -> None:
        """Append empty entries, and exclude them from the measured growth rate."""
        self._node.raft.fill(count)
        since, last = self._last_sample
        self._last_sample = since, Index(last + count)

    def _start_precomputation(self, command: Command) -> None:
        """Start the precomputation locally and on every reachable peer."""
        node, at = self._node, self._reserved
        self._precomputer.prepare(command, at)
        method, data = PREPARE_COMMAND, encode(command)
        if isinstance(command, KvDeleteTree):
            method, data = PREPARE, command.prefix
        raft = node.raft
        for peer in sorted(raft.reachable() - {raft.id}):
            if peer in raft.membership.voters:
                self._preparing.add(peer)
            done = partial(self._on_peer_response, self._preparing, peer)
            wait_s = node.settings.deletion_wait_s
            node.peers.call(peer, method, Announcement(data, at, raft.term), wait_s, done)

    def _on_peer_response(
        self, preparing: set[NodeId], peer: NodeId, _value: None, _error: KvnodeError | None
    ) -> None:
        """Stop waiting for a peer, even after an error: it will merely apply the delete more slowly."""
        preparing.discard(peer)
        self._node.wake()

    def requeue(self) -> None:
        """Return the queued commands to the pending requests, because this node can no longer propose
        them.
        """
        deferred, self._waiting = self._waiting, deque()
        self._reserved = Index(0)
        deadline = self._node.scheduler.time() + self._node.settings.request_timeout_s
        for request in deferred:
            request.deadline = min(request.deadline, deadline)
            if request.local_only:
                leader = None if self._node.is_leader else self._node.raft.leader_id
                self._pending.finish(request, None, NotLeader(leader))
        self._pending.put_back([request for request in deferred if not request.local_only])


def may_be_large(request: WriteRequest) -> bool:
    """Whether a write is of a type that can be a large command, regardless of the store's contents."""
    return bool(extents_of(request.command))
