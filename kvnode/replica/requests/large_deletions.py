"""Deletions of large trees, and ends of sessions and nodes with much on them, on their way into the log.

Such a deletion can be prepared while other entries are applied, by who knows at which index it will come
(``kvnode.store.precompute``). So the leader chooses a place ahead of the log's end. Others' writes go on, and
fill the log up to there; what is missing when every voter is ready is filled with empty entries. (One that
is not would answer no read until it is.) Whatever goes wrong, the deletion is proposed as any other write. A
transaction that deletes a large tree goes the same way, and so does a copy or a move of one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from kvnode.errors import KvnodeError, NotLeader
from kvnode.ports import Hello
from kvnode.raft.types import Index, NodeId
from kvnode.replica.codec import encode
from kvnode.replica.node import Node
from kvnode.replica.requests.pending import KEPT, PendingRequests, WriteRequest
from kvnode.replica.requests.precomputer import Preparer
from kvnode.replica.requests.service import LEVELS
from kvnode.store.commands.base import Command
from kvnode.store.commands.kv import KvDeleteTree
from kvnode.store.precompute import parts_of

AHEAD_MIN: Final = 64
AHEAD_MAX: Final = 8192
"""Entries between the log's end and the place that is chosen: half of what a node keeps at most."""
_S_PER_KEY: Final = 60e-6
"""Twice what preparing a key takes on three nodes that share a machine."""
_RATE_MIN: Final = 100
"""Entries a second that are allowed for, however quiet it was: others may begin to write at any moment. For a
million keys these are 6,000 empty entries at the end, far less work than the deletion.
"""
FILLED_AT_ONCE: Final = 256
"""Empty entries appended at a time, while there is more room than others' writes may take. These wait behind
them, so the next ones come when they are applied."""
FILLED_PER_KEY: Final = 4
"""With more empty entries for each key of a tree it costs less to delete it unprepared."""
NEAR: Final = 16
"""Entries that may come from elsewhere than the queue."""
SLOWER_S: Final = 1.0
"""Other voters are waited for as long as the leader took itself, and this much more."""


class LargeDeletions:
    """Keeps them until it is their turn."""

    def __init__(
        self,
        node: Node,
        pending: PendingRequests,
        preparer: Preparer,
        hello_of: Callable[[NodeId], Hello | None],
    ) -> None:
        """Start with none; ``hello_of`` says how a peer has introduced itself."""
        self._node = node
        self._pending = pending
        self._preparer = preparer
        self._hello_of = hello_of
        self._waiting: deque[WriteRequest] = deque()
        self._at = Index(0)
        """Place of the first one; 0: not chosen."""
        self._last = Index(0)
        """Where the one before it was appended. Another leader may have cut it off."""
        self._until = 0.0
        """When the first one is proposed at the latest."""
        self._began = self._others_until = 0.0
        """When preparing it began, and until when other voters are waited for."""
        self._preparing: set[NodeId] = set()
        """Voters that were asked to prepare it, and have not answered."""
        self._due: WriteRequest | None = None
        self._seen = (0.0, Index(0))
        """When the log was looked at, and how long it was."""
        self._rate = 0.0
        """Entries a second."""

    def measure(self, now: float) -> None:
        """Look how fast the log grows; called a few times a second."""
        (since, former), last = self._seen, self._node.raft.log.last_index
        if now > since:
            self._rate = max(0, last - former) / (now - since)
        self._seen = now, last

    @property
    def count(self) -> int:
        """How many wait."""
        return len(self._waiting)

    def keep(self, request: WriteRequest) -> bool:
        """Keep a write that is about to be proposed, if it deletes much."""
        # Not on a volume that is nearly full: see ``Preparer.resume``.
        if request is self._due or self._node.write_refusal or not self.is_large(request):
            return False
        if request.has_company:
            # Others would wait as long as it does. The peer was behind, and took it for a small one.
            if request.is_patient:
                self._pending.finish(request, None, NotLeader(None))  # it comes again, alone
            return request.is_patient
        settings = self._node.settings
        # A peer that gives up sooner must not see the tree deleted afterwards.
        wait_s = settings.deletion_wait_s if request.is_patient else settings.request_timeout_s
        self._pending.set_deadline(request, self._node.scheduler.time() + wait_s)
        request.stage = KEPT
        self._waiting.append(request)
        return True

    def is_large(self, request: WriteRequest) -> bool:
        """Whether a write deletes a large tree, or as much in another way."""
        return self._large_part(request) is not None

    def _large_part(self, request: WriteRequest) -> Command | None:
        node = self._node
        return node.store.large_part(request.command, node.settings.prepared_keys_min)

    def take_due(self) -> list[WriteRequest]:
        """Return the one that is to be proposed now, before everything else; most of the time none.

        Raises:
            NotNow: As ``RawNode.propose``. Nothing was taken.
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
            if log.applied_index >= self._last or log.last_index < self._last:
                part = self._large_part(waiting[0])
                self._at = Index(log.last_index + 1 + self._ahead(part))
                self._until = now + (waiting[0].deadline - now) / 2
                self._began = self._others_until = now
                self._preparing = set()
                if part is not None:  # else it has shrunk, and is proposed in the next turn
                    self._prepare(part)
                node.wake()
            return []
        missing = self._at - 1 - log.last_index
        queued = len(pending.writes) + len(pending.long_writes)
        if self._is_being_prepared(now) and missing > queued + NEAR and now < self._until:
            return []
        if self._is_worth_filling(missing):
            if missing > FILLED_AT_ONCE + queued + NEAR:
                if log.last_index - log.applied_index < FILLED_AT_ONCE or now >= self._until:
                    self._fill(FILLED_AT_ONCE)
                    node.wake()
                return []
            self._fill(missing)  # the writes of this turn would pass the place
        self._at = Index(0)
        self._last = Index(log.last_index + 1)
        self._due = waiting.popleft()
        return [self._due]

    def _ahead(self, part: Command | None) -> int:
        """Return how many entries others may append while this is prepared.

        Too many, and they are not worth filling in the end. So a small part is counted, and allowed more for
        each key: a lock or a service takes longer than a key of a tree.
        """
        store, rows_max = self._node.store, 2 * self._node.settings.prepared_keys_min
        size = 0 if part is None else store.size_of(part, rows_max)
        keys = max(4 * rows_max, store.count()) if size is None else 4 * size
        return min(AHEAD_MIN + round(max(self._rate, _RATE_MIN) * _S_PER_KEY * keys), AHEAD_MAX)

    def _is_being_prepared(self, now: float) -> bool:
        """Here, or by another voter. That may take twice as long, and ``SLOWER_S``: else it is in trouble."""
        if self._preparer.is_working(self._at):
            self._others_until = now + (now - self._began) + SLOWER_S
            return True
        return now < self._others_until and any(map(self._node.raft.is_reachable, self._preparing))

    def _is_worth_filling(self, missing: int) -> bool:
        """Whether something is prepared for the chosen place, and saves more than the way there costs."""
        prepared = self._node.store.prepared
        if prepared is None or prepared.at != self._at:
            return False
        return 0 < missing <= AHEAD_MIN + FILLED_PER_KEY * prepared.keys

    def _fill(self, count: int) -> None:
        """Append empty entries. They say nothing about how fast the log grows."""
        self._node.raft.fill(count)
        since, last = self._seen
        self._seen = since, Index(last + count)

    def _prepare(self, command: Command) -> None:
        """Let every node begin, as far as it can be reached and knows how."""
        node, at = self._node, self._at
        self._preparer.prepare(command, at)
        method, what = "prepare_command", encode(command)
        if isinstance(command, KvDeleteTree):
            method, what = "prepare", command.prefix
        raft = node.raft
        for peer in sorted(raft.reachable() - {raft.id}):
            hello = self._hello_of(peer)
            if hello is not None and hello.level >= LEVELS[method]:
                if peer in raft.membership.voters:
                    self._preparing.add(peer)
                done = partial(self._answered, self._preparing, peer)
                wait_s = node.settings.deletion_wait_s
                node.transport.request(peer, method, (what, at, raft.term), wait_s, done)

    def _answered(
        self, preparing: set[NodeId], peer: NodeId, _value: None, _error: KvnodeError | None
    ) -> None:
        """Also after an error: who does not hear of it needs longer to apply it."""
        preparing.discard(peer)
        self._node.wake()

    def give_back(self) -> None:
        """This node takes no writes into its log: they are as if they had just come."""
        kept, self._waiting = self._waiting, deque()
        self._at = Index(0)
        deadline = self._node.scheduler.time() + self._node.settings.request_timeout_s
        for request in kept:
            request.deadline = min(request.deadline, deadline)
            if request.local_only:
                leader = None if self._node.is_leader else self._node.raft.leader_id
                self._pending.finish(request, None, NotLeader(leader))
        self._pending.put_back([request for request in kept if not request.local_only])


def may_be_large(request: WriteRequest) -> bool:
    """Whether a write is of a kind that may be kept, whatever this node's store holds."""
    return bool(parts_of(request.command))
