"""The entry point for requests: validates each one and queues it for the ``dispatcher``."""

from collections.abc import Callable
from typing import Any, Final

from kvnode.common.scheduling.budget import WorkQueue
from kvnode.common.scheduling.steps import Steps
from kvnode.errors import (
    AWAITING_DATA,
    KvnodeError,
    NoLeader,
    NotNow,
    Reason,
    ValueTooLarge,
)
from kvnode.server.core.raft.types import Index, Term
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.codec import encode
from kvnode.server.replication.replica.facade import LINEARIZABLE, Consistency, ReadView
from kvnode.server.replication.replica.first_catch_up import FirstCatchUp, no_data_error
from kvnode.server.replication.replica.last_contact import LeaderContact
from kvnode.server.replication.replica.lease import LeaderLease
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.pending import (
    PendingRequests,
    ReadRequest,
    WriteRequest,
)
from kvnode.server.replication.replica.requests.use import UseRecorder
from kvnode.server.replication.replica.unavailable import stopping_error

_DEFAULT: Final = Consistency.DEFAULT
_STALE: Final = Consistency.STALE
_LOCAL: Final = Consistency.LOCAL

READ_INDEX: Final = PeerMethod("read_index", Audience.MEMBERS, None, Index)
LEAD: Final = PeerMethod("lead", Audience.NEWCOMERS, None, Term)


class Intake:
    """Accepts requests from this node's clients, components and peers."""

    def __init__(
        self,
        node: NodeContext,
        pending: PendingRequests,
        contact: LeaderContact,
        apply_soon: Callable[[], None],
        lease: LeaderLease,
        first_catch_up: FirstCatchUp,
    ) -> None:
        """Queue incoming requests in ``pending``.

        ``apply_soon`` makes the next cycle apply all committed entries.
        """
        self._node = node
        self._pending = pending
        self._contact = contact
        self._apply_soon = apply_soon
        self._lease = lease
        self._first_catch_up = first_catch_up
        self._stale = WorkQueue(node.settings.reads_budget_s, node.scheduler)
        self._use = UseRecorder(node, self.write)
        node.serve(READ_INDEX, self.serve_read_index)
        node.serve(LEAD, self.serve_lead)

    def record_use(self, command: Command) -> None:
        """Note a client's command before it is written. It makes this a cluster in use (RC-76)."""
        if self._use.is_due:
            self._use.before(command)

    def write(
        self,
        command: Command,
        done: Done[Result],
        *,
        data: bytes = b"",
        local_only: bool = False,
        is_batched: bool = False,
    ) -> None:
        """Replicate one command; see ``ReplicaFacade.write``.

        Args:
            command: The command.
            done: Receives the result, never during this call.
            data: The output of ``codec.encode(command)``, if the caller already has it.
            local_only: Fail instead of forwarding if this node is not the leader.
            is_batched: The write is part of a forwarded batch with other writes.
        """
        node = self._node
        data = data or encode(command)
        if len(data) > node.settings.command_bytes_max:
            # The entry could never be replicated, so it would block the log.
            error = ValueTooLarge(
                f"the encoded write is {len(data)} bytes; the limit for a log entry is "
                f"{node.settings.command_bytes_max}"
            )
            node.scheduler.call_soon(done, None, error)
            return
        deadline = node.scheduler.time() + node.stall_timeout_s
        self._admit(
            WriteRequest(
                command,
                data,
                done,
                deadline,
                local_only=local_only,
                is_batched=is_batched,
            )
        )

    def read(self, consistency: Consistency, done: Done[ReadView]) -> None:
        """Wait until the store may be read; see ``ReplicaFacade.read``."""
        node = self._node
        if self._needs_no_leader(consistency):
            self._apply_soon()  # the cycle runs before the callback
            node.scheduler.call_soon(
                self._stale.begin, _completing_read(node, done, self._stale_view())
            )
        elif consistency is _STALE and node.raft.leader_id is None and node.life.has_data:
            node.scheduler.call_soon(done, None, no_data_error())
        else:
            deadline = node.scheduler.time() + node.stall_timeout_s
            by_lease = consistency is _DEFAULT
            self._admit(ReadRequest(done, deadline, by_lease=by_lease))

    def read_now(self, consistency: Consistency) -> ReadView | None:
        """Return a view if the store can be read without waiting; see ``ReplicaFacade.read_now``."""
        node = self._node
        if self._needs_no_leader(consistency) and node.life.has_data:
            view = self._stale_view()
        elif consistency is _DEFAULT and self._lease.holds() and node.life.may_serve:
            view = LINEARIZABLE
        else:
            return None
        return view if node.store.applied_index >= node.raft.log.commit_index else None

    def _needs_no_leader(self, consistency: Consistency) -> bool:
        if consistency is _STALE:
            return not self._first_catch_up.is_pending
        return consistency is _LOCAL

    def is_in_sync(self) -> bool:
        """Whether new entries can be expected to reach the store; see ``ReplicaFacade.is_in_sync``."""
        node = self._node
        life, leader = node.life, node.raft.leader_id
        if leader is None or life.is_suspended or not life.may_serve or not life.may_apply:
            return False
        if not node.is_leader and not node.transport.connected().get(leader):
            return False
        return node.store.applied_index >= node.raft.log.commit_index

    def _stale_view(self) -> ReadView:
        """Describe the age of this node's data. Heartbeats do not count while entries cannot be stored."""
        node, contact = self._node, self._contact
        age_ms = contact.age_ms(node.is_leader)
        if contact.stalled_ms:
            return ReadView(False, max(age_ms, contact.stalled_ms))
        return ReadView(node.raft.leader_id is not None, age_ms)

    def serve_read_index(self, _sender: Hello, _payload: None, done: Done[Index]) -> None:
        """Respond to a request for a read index that has no term; see ``confirmations``."""

        def confirmed(index: Index | None, error: KvnodeError | None) -> None:
            done(index, error)
            # The peer waits for this commit index, but the round may have skipped it.
            self._node.raft.spread_commit()

        self.confirm_leader(confirmed)

    def confirm_leader(self, done: Done[Any]) -> None:
        """Call ``done`` with the current commit index once a quorum has confirmed this leader."""
        node = self._node
        deadline = node.scheduler.time() + node.stall_timeout_s
        self._admit(ReadRequest(done, deadline, local_only=True))

    def serve_lead(self, sender: Hello, _payload: None, done: Done[Term]) -> None:
        """Respond with the current term once a quorum has confirmed that this node is the leader."""
        self.serve_read_index(
            sender,
            None,
            lambda _index, error: done(self._node.raft.term if error is None else None, error),
        )

    def _admit(self, request: WriteRequest | ReadRequest) -> None:
        error: KvnodeError
        if not self._node.life.may_serve:
            error = stopping_error()
        elif not self._node.life.has_data:
            error = NoLeader(AWAITING_DATA, reason=Reason.AWAITING_DATA)
        else:
            try:
                self._pending.admit(request)
            except NotNow as rejection:
                error = rejection
            else:
                self._node.wake()
                return
        self._node.scheduler.call_soon(request.done, None, error)


def _completing_read(node: NodeContext, done: Done[ReadView], view: ReadView) -> Steps[None]:
    yield  # wait for an iteration with time budget left
    if not node.life.has_data:
        done(None, NoLeader(AWAITING_DATA, reason=Reason.AWAITING_DATA))
    else:
        done(view, None)
