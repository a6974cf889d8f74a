"""The Raft loop: feeds the core and handles each ``Ready`` in the order that Raft requires.

A *cycle* is one call of ``Driver.run_cycle``, scheduled on the event loop by ``NodeContext.wake``. All input
since the previous cycle (proposals, reads, messages, disk completions) is waiting in the core or among
the pending requests. The cycle processes it together, so that it shares one log write, one frame per
follower and one read round. There are no tasks: time, disk and network are the interfaces in
``kvnode.server.replication.ports``.

Each ``Ready`` takes four steps:

1. *Send* the messages that do not depend on its disk write.
2. *Apply* the committed entries, which are already durable here.
3. *Save* its hard state and entries. They go to the journal at the end of the cycle, and the journal
   completes the write later. Only a snapshot resets the journal before the other steps.
4. *Advance* the core once the write is durable, and send the messages that had to wait for it.

The driver knows only ``RequestFlow`` and ``StateMachine``. Other components learn of a new leader, a new
membership or an accepted snapshot through ``NodeEvents``.
"""

from collections import deque
from collections.abc import Sequence
from functools import partial

from kvnode.errors import InvariantBroken, KvnodeError, MustStop
from kvnode.server.core.raft import Ready
from kvnode.server.core.raft.messages import InstallSnapshot, Message
from kvnode.server.core.raft.types import (
    Entry,
    NodeId,
    Role,
    Term,
)
from kvnode.server.replication.ports import (
    LogBase,
)
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.request_flow import RequestFlow
from kvnode.server.replication.replica.state.state_machine import StateMachine
from kvnode.server.replication.replica.statistics import RaftStatistics


class Driver:
    """Runs the cycles of one node, and tracks the saves and messages that are in progress."""

    def __init__(self, node: NodeContext, requests: RequestFlow, state: StateMachine) -> None:
        self._node = node
        self._requests = requests
        self._state = state
        self.statistics = RaftStatistics()
        self._outbox: dict[NodeId, list[Message]] = {}
        self._spread_due = False
        self._unsaved: list[Ready] = []
        """The ``Ready`` values that the current cycle has yet to pass to the journal."""
        self._saves: deque[float] = deque()
        """The time at which each unconfirmed save was queued, oldest first."""
        self._known: tuple[Role, Term, NodeId | None] = (Role.FOLLOWER, Term(0), None)
        self._known_membership = node.raft.membership

    def save_wait_s(self, now: float) -> float:
        """Return the age in seconds of the oldest unconfirmed save, or 0 if there is none."""
        return now - self._saves[0] if self._saves else 0.0

    def wake_if_needed(self) -> None:
        """Schedule a cycle if the core's latest input left any work.

        Most replies from followers and half of the disk completions leave none.
        """
        raft = self._node.raft
        if not self._node.is_cycle_due and (
            raft.has_ready(apply=False)
            or self._may_apply
            or (raft.role, raft.term, raft.leader_id) != self._known
            or self._requests.has_deferred
        ):
            self._node.wake()

    @property
    def _may_apply(self) -> bool:
        """Whether there are committed entries that should be applied now rather than deferred."""
        return self._node.raft.has_committed and self._state.wants_entries

    def run_cycle(self) -> None:
        """Process all input that has arrived since the previous cycle."""
        if not self._node.begin_cycle():
            return
        try:
            self._requests.submit()
            self._drain()
            self._requests.complete()
            self._send_outbox()
            self._announce_changes()
            self._save()
        except MustStop as error:
            self._node.fail(error)
        except AssertionError:
            raise  # the agent exits the process
        except Exception as error:
            # The rest of the cycle's saves, messages and entries would be lost, so the node must stop.
            raise InvariantBroken(f"unexpected error in the Raft loop: {error!r}") from error

    def step_snapshot(self, message: InstallSnapshot) -> None:
        """Pass a fully received, durable snapshot to the core, and act on its decision immediately."""
        try:
            if not self._node.life.is_suspended:
                self._node.raft.step(message)
        except MustStop as error:
            self._node.fail(error)
            return
        self.run_cycle()

    def _drain(self) -> None:
        self._state.resume()
        while not self._node.stopped:
            apply = self._may_apply
            if not self._node.raft.has_ready(apply=apply):
                break
            self._handle(self._node.raft.ready(apply=apply))
        if not self._node.stopped:
            self._state.precompute()

    def _handle(self, ready: Ready) -> None:
        """Queue the save, then send, apply and serve reads, as the contract of ``raft.rawnode`` requires."""
        self._queue_save(ready)
        for message in ready.messages:
            self._post(message)
        if ready.snapshot is not None:
            for listener in self._node.events.snapshot_accepted:
                listener(ready.snapshot)
        if ready.committed:
            # Replicate new entries without waiting for older ones to be applied.
            self._send_outbox()
            self._apply(ready.committed)
        self._requests.resolve_reads(ready)

    def _queue_save(self, ready: Ready) -> None:
        """Queue new state for ``_save``. A snapshot resets the journal now, after the earlier saves."""
        if ready.snapshot is not None:
            self._save()
            if ready.hard_state is not None:
                # Save the hard state first, so that a crash cannot leave a log with a later term.
                self._node.journal.save(ready.hard_state, (), self._node.journal_done)
            base = LogBase(ready.snapshot.last, ready.snapshot.membership)
            self._node.journal.reset(base, self._node.journal_done)
        if ready.needs_disk:
            self._unsaved.append(ready)
            if ready.entries and self._node.is_leader:
                self.statistics.appended(ready.entries[-1].index, self._node.scheduler.time())

    def _save(self) -> None:
        """Pass the cycle's unsaved state to the journal, in order.

        This happens at the end of the cycle. The disk thread could make no progress earlier, and would
        repeatedly interrupt the cycle to acquire the GIL.
        """
        for ready in self._unsaved:
            self._saves.append(self._node.scheduler.time())
            self._node.journal.save(ready.hard_state, ready.entries, partial(self._advance, ready))
        self._unsaved.clear()

    def _advance(self, ready: Ready, error: KvnodeError | None) -> None:
        """Report to the core that ``ready`` is durable, and send the messages that waited for that."""
        if self._node.stopped:
            return
        if error is not None:
            self._node.fail_disk(error)
            return
        self._saves.popleft()
        for message in self._node.raft.advance(ready):
            self._post(message)
        self._send_outbox()  # the leader is waiting for the acknowledgement
        self._state.note_saved(ready.entries)
        self.wake_if_needed()

    def _apply(self, committed: Sequence[Entry]) -> None:
        if self._node.is_leader:
            self.statistics.committed(committed[-1].index, self._node.scheduler.time())
        self._state.apply(committed)
        if self._node.is_leader and not self._spread_due:
            self._spread_due = True
            self._node.scheduler.call_later(
                self._node.settings.commit_spread_s, self._spread_commit
            )

    def _spread_commit(self) -> None:
        self._spread_due = False
        if self._node.is_leader and not self._node.stopped:
            self._node.raft.spread_commit()
            self.wake_if_needed()

    def _post(self, message: Message) -> None:
        if isinstance(message, InstallSnapshot):
            self._state.send_snapshot(message)
        else:
            self._outbox.setdefault(message.to, []).append(message)

    def _send_outbox(self) -> None:
        if self._outbox and not self._node.stopped:
            outbox, self._outbox = self._outbox, {}
            for node, messages in outbox.items():
                self._node.transport.send(node, messages)

    def _announce_changes(self) -> None:
        """Notify components if the cycle changed the leader, the term, the role or the membership."""
        raft = self._node.raft
        known = (raft.role, raft.term, raft.leader_id)
        if known != self._known:
            self._known = known
            has_leader = raft.leader_id is not None
            self.statistics.leadership_changed(
                raft.term, has_leader=has_leader, is_leader=self._node.is_leader
            )
            for on_leader in self._node.events.leader_changed:
                on_leader(raft.leader_id)
        if raft.membership is not self._known_membership:
            # This includes a change undone by log truncation: only current peers receive replies.
            self._known_membership = raft.membership
            for on_membership in self._node.events.membership_changed:
                on_membership()
        if self._node.is_leader and not raft.is_transferring and self._requests.can_submit:
            self._node.wake()  # the leader can now accept requests that are still queued
