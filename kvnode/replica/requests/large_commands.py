"""Schedules large deletes on the leader, so that they can be precomputed before they reach the log.

This covers deleting, copying or moving a large tree, also in a transaction, and removing a session or
catalog node that owns many rows.

A node can precompute such a command while it applies other entries, provided that it knows the
command's log index (``kvnode.store.precompute``). The leader therefore reserves an index beyond the end
of the log. Other writes continue and fill the gap. Once every voter is ready, the rest of the gap is
filled with empty entries. The leader waits for the voters because one that is not ready could serve no
read until it is. If anything goes wrong, the command is proposed like any other write.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Final

from kvnode.errors import KvnodeError, NotLeader
from kvnode.raft.types import Index, NodeId
from kvnode.replica.codec import encode
from kvnode.replica.node import NodeContext
from kvnode.replica.requests.copy_space import CopySpace
from kvnode.replica.requests.pending import DEFERRED, PendingRequests, WriteRequest
from kvnode.replica.requests.precomputer import PREPARE, PREPARE_COMMAND, Announcement, Precomputer
from kvnode.store.commands.base import Command
from kvnode.store.commands.kv import KvDeleteTree
from kvnode.store.precompute import extents_of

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
"""Empty entries appended per step while the gap is large. Other writes queue behind them, so the next
step waits until they have been applied.
"""
FILL_PER_KEY_MAX: Final = 4
"""Above this many empty entries per deleted key, it is cheaper to skip the precomputation."""
MARGIN_ENTRIES: Final = 16
"""A margin for entries that bypass the write queue."""
VOTER_GRACE_S: Final = 1.0
"""The leader waits for other voters as long as its own precomputation took, plus this many seconds."""


class LargeCommands:
    """Queues large deletes, and releases each one when its reserved index is reached."""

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
        self._at = Index(0)
        """The index reserved for the first queued delete, or 0 if none is reserved yet."""
        self._last = Index(0)
        """The index of the previous delete. Another leader may have truncated it."""
        self._until = 0.0
        """The time by which the first queued delete is proposed, whether or not it is precomputed."""
        self._began = self._others_until = 0.0
        """When the precomputation started, and until when the leader waits for other voters."""
        self._preparing: set[NodeId] = set()
        """The voters that were asked to precompute the delete and have not responded yet."""
        self._due: WriteRequest | None = None
        self._copy_space = CopySpace(node, pending)
        self._seen = (0.0, Index(0))
        """The time and the last log index of the previous measurement."""
        self._rate = 0.0
        """The growth of the log in entries per second."""

    def measure(self, now: float) -> None:
        """Measure the growth rate of the log. Called a few times per second."""
        (since, former), last = self._seen, self._node.raft.log.last_index
        if now > since:
            self._rate = max(0, last - former) / (now - since)
        self._seen = now, last

    @property
    def count(self) -> int:
        """The number of queued deletes."""
        return len(self._waiting)

    def defer(self, request: WriteRequest) -> bool:
        """Queue a write if it is a large delete. Return True if the caller must not propose it now."""
        # Nothing is precomputed on a nearly full volume; see ``Precomputer.resume``.
        if request is self._due or self._node.write_refusal or not self.is_large(request):
            return False
        if request.is_batched:
            # Deferring it would delay the rest of its batch. The peer was lagging, and considered it
            # small.
            if request.allows_deferral:
                self._pending.finish(request, None, NotLeader(None))  # the peer resends it alone
            return request.allows_deferral
        settings = self._node.settings
        # If the peer times out sooner, the tree must not be deleted after it has given up.
        wait_s = settings.deletion_wait_s if request.allows_deferral else settings.request_timeout_s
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
        """Return the delete that must be proposed now, ahead of all other writes. Usually there is
        none.

        Raises:
            NotNow: As for ``RawNode.propose``. The delete stays queued.
        """
        node, pending, waiting = self._node, self._pending, self._waiting
        self._due = None
        while waiting and not pending.is_open(waiting[0]):
            waiting.popleft()
            self._at = Index(0)
        if not waiting:
            return []
        log, now = node.raft.log, node.scheduler.time()
        if not self._at:
            is_next = log.applied_index >= self._last or log.last_index < self._last
            if is_next and self._copy_space.admits(waiting[0]):
                part = self._large_part(waiting[0])
                self._at = Index(log.last_index + 1 + self._ahead(part))
                self._until = now + (waiting[0].deadline - now) / 2
                self._began = self._others_until = now
                self._preparing = set()
                if part is not None:  # otherwise it has shrunk, and the next cycle proposes it
                    self._start_precomputation(part)
                node.wake()
            return []
        missing = self._at - 1 - log.last_index
        queued = len(pending.writes) + len(pending.long_writes)
        if self._is_precomputing(now) and missing > queued + MARGIN_ENTRIES and now < self._until:
            return []
        if self._is_worth_filling(missing):
            if missing > FILL_BATCH_ENTRIES + queued + MARGIN_ENTRIES:
                if log.last_index - log.applied_index < FILL_BATCH_ENTRIES or now >= self._until:
                    self._fill(FILL_BATCH_ENTRIES)
                    node.wake()
                return []
            self._fill(missing)  # this cycle's writes would overshoot the reserved index
        self._at = Index(0)
        self._last = Index(log.last_index + 1)
        self._due = waiting.popleft()
        return [self._due]

    def _ahead(self, part: Command | None) -> int:
        """Estimate how many entries other clients may append while ``part`` is precomputed.

        If the estimate is too high, the gap is not worth filling. A small part is therefore counted
        exactly, with more time per row, because a lock or a service takes longer than a key of a tree.
        """
        store, rows_max = self._node.store, 2 * self._node.settings.precompute_keys_min
        size = 0 if part is None else store.size_of(part, rows_max)
        keys = max(4 * rows_max, store.count()) if size is None else 4 * size
        return min(AHEAD_MIN + round(max(self._rate, _RATE_MIN) * _S_PER_KEY * keys), AHEAD_MAX)

    def _is_precomputing(self, now: float) -> bool:
        """Whether this node or a reachable voter that is not overdue is still precomputing."""
        if self._precomputer.is_working(self._at):
            self._others_until = now + (now - self._began) + VOTER_GRACE_S
            return True
        return now < self._others_until and any(map(self._node.raft.is_reachable, self._preparing))

    def _is_worth_filling(self, missing: int) -> bool:
        """Whether the reserved index has a precomputation that saves more than filling the gap costs."""
        precomputed = self._node.store.precomputed
        if precomputed is None or precomputed.at != self._at:
            return False
        return 0 < missing <= AHEAD_MIN + FILL_PER_KEY_MAX * precomputed.keys

    def _fill(self, count: int) -> None:
        """Append empty entries, and exclude them from the measured growth rate."""
        self._node.raft.fill(count)
        since, last = self._seen
        self._seen = since, Index(last + count)

    def _start_precomputation(self, command: Command) -> None:
        """Start the precomputation locally and on every reachable peer that supports it."""
        node, at = self._node, self._at
        self._precomputer.prepare(command, at)
        method, data = PREPARE_COMMAND, encode(command)
        if isinstance(command, KvDeleteTree):
            method, data = PREPARE, command.prefix
        raft = node.raft
        for peer in sorted(raft.reachable() - {raft.id}):
            if node.peers.supports(peer, method):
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
        """Return the queued deletes to the pending requests, because this node can no longer propose
        them.
        """
        deferred, self._waiting = self._waiting, deque()
        self._at = Index(0)
        deadline = self._node.scheduler.time() + self._node.settings.request_timeout_s
        for request in deferred:
            request.deadline = min(request.deadline, deadline)
            if request.local_only:
                leader = None if self._node.is_leader else self._node.raft.leader_id
                self._pending.finish(request, None, NotLeader(leader))
        self._pending.put_back([request for request in deferred if not request.local_only])


def may_be_large(request: WriteRequest) -> bool:
    """Whether a write is of a type that can be a large delete, regardless of the store's contents."""
    return bool(extents_of(request.command))
