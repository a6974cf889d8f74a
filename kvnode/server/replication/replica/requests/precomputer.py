"""Precomputes large commands in slices, while other entries continue to be applied.

``store.precompute`` does the work. The leader decides what to precompute (``large_commands``).
"""

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Job, Steps
from kvnode.errors import KvnodeError, RemoteProtocolError
from kvnode.server.core.raft.types import Index, Term
from kvnode.server.core.store.commands.base import Command, extents_of
from kvnode.server.core.store.commands.kv import KvDeleteTree
from kvnode.server.core.store.precompute import PrecomputedEntry
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.codec import decode_foreign
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext


class Announcement(NamedTuple):
    """A large command that the leader of ``term`` will append at ``at``."""

    data: bytes
    """The prefix of a tree delete, or any other command in its encoding."""
    at: Index
    term: int


PREPARE: Final = PeerMethod("prepare", Audience.MEMBERS, Announcement, None)
PREPARE_COMMAND: Final = PeerMethod("prepare_command", Audience.MEMBERS, Announcement, None)


class Precomputer:
    """Drives the store's precomputation, one time budget per cycle."""

    def __init__(self, node: NodeContext, is_applying: Callable[[], bool]) -> None:
        """The work pauses while ``is_applying`` returns True."""
        self._node = node
        self._is_applying = is_applying
        self._next: tuple[Command, Index] | None = None
        self._term = Term(0)
        """The term of the latest request. A new leader invalidates the reserved index."""
        self._at_worker: PrecomputedEntry | None = None
        self._waiting_request: tuple[Index, Done[None]] | None = None
        """The index that the leader asked for, and the callback to invoke once it is precomputed."""
        node.serve(PREPARE, self.serve_prepare)
        node.serve(PREPARE_COMMAND, self.serve_prepare_command)

    def prepare(self, command: Command, at: Index) -> None:
        """Precompute ``command`` for log index ``at``, as soon as no entry is being applied."""
        self._next = command, at
        self._term = self._node.raft.term
        self._node.wake()

    def serve_prepare(self, sender: Hello, announced: Announcement, done: Done[None]) -> None:
        """Precompute a tree delete that the leader announces, and respond when done."""
        if self._is_from_leader(sender, announced):
            self._precompute_for_leader(KvDeleteTree(announced.data), announced.at, done)
        else:
            done(None, None)

    def serve_prepare_command(
        self, sender: Hello, announced: Announcement, done: Done[None]
    ) -> None:
        """Precompute any other large command that the leader announces, and respond when done."""
        if self._is_from_leader(sender, announced):
            try:
                command = decode_foreign(announced.data, self._node.settings.command_bytes_max)
            except RemoteProtocolError as error:
                done(None, error)
                return
            if any(extent[0] is command for extent in extents_of(command)):
                self._precompute_for_leader(command, announced.at, done)
                return
        done(None, None)

    def _precompute_for_leader(self, command: Command, at: Index, done: Done[None]) -> None:
        self._respond_to_leader()
        self.prepare(command, at)
        self._waiting_request = at, done

    def _respond_to_leader(self) -> None:
        request, self._waiting_request = self._waiting_request, None
        if request is not None:
            request[1](None, None)

    def _is_from_leader(self, sender: Hello, announced: Announcement) -> bool:
        return (self._node.raft.leader_id, self._node.raft.term) == (sender.node_id, announced.term)

    def is_working(self, at: Index) -> bool:
        """Whether the precomputation for index ``at`` is queued or in progress."""
        if self._next is not None:
            return self._next[1] == at
        precomputed = self._node.store.precomputed
        return precomputed is not None and precomputed.at == at and not precomputed.is_ready

    def resume(self) -> None:
        """Continue the work for one time budget.

        Raises:
            MustStop: As for ``Store.apply_batch``.
        """
        node, store = self._node, self._node.store
        if self._waiting_request is not None and not self.is_working(self._waiting_request[0]):
            self._respond_to_leader()
        has_work = self._next is not None or store.precomputed is not None or bool(store.leftovers)
        if not has_work or self._is_applying():
            return
        if store.leftovers:
            self._free(store.leftovers)
            return
        precomputed = store.precomputed
        if self._next is not None and (
            precomputed is None or precomputed.at > node.raft.log.last_index
        ):
            # Do not replace a precomputation whose entry is already in the log: it is needed first.
            (command, at), self._next = self._next, None
            # Ingesting a precomputed table forces a flush, after which RocksDB may rewrite all the data
            # that is about to be deleted. A nearly full volume has no space for that.
            if at > store.applied_index and not node.space_state.is_short:
                # The write buffer scales with the volume.
                store.precompute(command, at, 2 * node.settings.write_buffer_bytes)
            precomputed = store.precomputed
        if precomputed is None:
            return
        if node.raft.term != self._term:
            store.discard_precomputed()
            return
        if precomputed.is_ready or precomputed is self._at_worker:
            return
        try:
            job = node.run_slice(precomputed.steps)
        except StopIteration:
            job = None
        if job is not None:
            self._delegate(precomputed, job)
        else:
            node.wake()

    def _free(self, leftovers: deque[Steps[None]]) -> None:
        """Free the memory of a finished large command for one time budget. No request waits for this."""
        node = self._node
        try:
            node.run_slice(leftovers[0])
        except StopIteration:
            leftovers.popleft()
        node.wake()

    def _delegate(self, precomputed: PrecomputedEntry, job: Job) -> None:
        node = self._node

        def done(_value: None, error: KvnodeError | None) -> None:
            if precomputed is not self._at_worker or node.stopped:
                return
            self._at_worker = None
            if error is not None and precomputed is node.store.precomputed:
                node.fail_job(error, "an entry could not be precomputed")
            node.wake()

        self._at_worker = precomputed
        node.worker.submit(job, done)
