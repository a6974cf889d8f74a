"""The driver: gives the core its inputs, and does what each ``Ready`` asks, in the one right order.

A turn is a plain function. Everything that came in since the last one (proposals, reads, messages,
completions of the disk) is in the core or among the pending requests; the turn takes it all at once, so
that a whole turn shares one log write, one frame per follower and one read round. Nothing here is a
task; time, disk and network are the ports of ``kvnode.ports``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import partial

from kvnode.errors import InvariantBroken, KvnodeError, MustStop
from kvnode.ports import (
    LogBase,
)
from kvnode.raft import Ready
from kvnode.raft.messages import InstallSnapshot, Message
from kvnode.raft.types import (
    Entry,
    NodeId,
    Role,
    Term,
)
from kvnode.replica.clocks.leader_clock import LeaderClock
from kvnode.replica.clocks.renewals import Renewals
from kvnode.replica.last_contact import LeaderContact
from kvnode.replica.membership.commits import CommitWaiters
from kvnode.replica.membership.peers import PeerFinder
from kvnode.replica.membership.rollback import RollbackDetector
from kvnode.replica.node import Node
from kvnode.replica.requests.dispatcher import Dispatcher
from kvnode.replica.requests.forwarding import Forwarder
from kvnode.replica.requests.large_deletions import LargeDeletions
from kvnode.replica.requests.pending import PendingRequests
from kvnode.replica.requests.precomputer import Preparer
from kvnode.replica.state.applier import Applier
from kvnode.replica.state.restoring import Restorer
from kvnode.replica.state.snapshots import SnapshotReceiver, SnapshotSender


class Driver:
    """Runs the cycles of one node, and tracks the saves and messages that are in progress."""

    def __init__(
        self,
        node: Node,
        *,
        pending: PendingRequests,
        dispatcher: Dispatcher,
        forwarder: Forwarder,
        deletions: LargeDeletions,
        applier: Applier,
        preparer: Preparer,
        restorer: Restorer,
        sender: SnapshotSender,
        receiver: SnapshotReceiver,
        leader_clock: LeaderClock,
        renewals: Renewals,
        contact: LeaderContact,
        commits: CommitWaiters,
        peers: PeerFinder,
        rollback: RollbackDetector,
    ) -> None:
        self._node = node
        self._pending = pending
        self._dispatcher = dispatcher
        self._forwarder = forwarder
        self._deletions = deletions
        self._applier = applier
        self._preparer = preparer
        self._restorer = restorer
        self._sender = sender
        self._receiver = receiver
        self._leader_clock = leader_clock
        self._renewals = renewals
        self._contact = contact
        self._commits = commits
        self._peers = peers
        self._rollback = rollback
        self._outbox: dict[NodeId, list[Message]] = {}
        self._spread_due = False
        self._unsaved: list[Ready] = []
        """What this turn has to save."""
        self._saves: deque[float] = deque()
        """When each save that the journal has not confirmed yet was queued."""
        self._known: tuple[Role, Term, NodeId | None] = (Role.FOLLOWER, Term(0), None)
        self._known_membership = node.raft.membership

    def save_wait_s(self, now: float) -> float:
        """Return the age in seconds of the oldest unconfirmed save, or 0 if there is none."""
        return now - self._saves[0] if self._saves else 0.0

    def wake_if_needed(self) -> None:
        """See ``Node``. Most of what followers answer, and half of what the disk reports, changes nothing."""
        raft = self._node.raft
        if not self._node.is_cycle_due and (
            raft.has_ready(apply=False)
            or self._may_apply
            or (raft.role, raft.term, raft.leader_id) != self._known
            or self._deletions.count  # each turn looks whether it is their time
        ):
            self._node.wake()

    @property
    def _may_apply(self) -> bool:
        """Whether there are entries to apply, and none of them is better left for later."""
        return self._node.raft.has_committed and self._applier.wants_entries

    def run_cycle(self) -> None:
        """Process all input that has arrived since the previous cycle."""
        self._node.is_cycle_due = False
        if self._node.stopped:
            return
        try:
            self._leader_clock.follow()
            self._renewals.flush()
            self._dispatcher.flush()
            self._drain()
            self._dispatcher.answer_reads()
            self._renewals.answer()
            self._send_outbox()
            self._notice_changes()
            self._save()
        except MustStop as error:
            self._node.fail(error)
        except AssertionError:
            raise  # the agent ends the process
        except Exception as error:
            # Half a turn: what was not saved, sent or applied would never be.
            raise InvariantBroken(f"a turn broke off: {error!r}") from error

    def _drain(self) -> None:
        self._applier.resume()
        while not self._node.stopped:
            apply = self._may_apply
            if not self._node.raft.has_ready(apply=apply):
                break
            self._handle(self._node.raft.ready(apply=apply))
        if not self._node.stopped:
            self._preparer.resume()

    def _handle(self, ready: Ready) -> None:
        """Save, send, apply, answer: the contract of ``raft.rawnode``."""
        if ready.snapshot is not None:
            self._save()
            if ready.hard_state is not None:
                # A crash between the two must not leave a log of a later term than the hard state.
                self._node.journal.save(ready.hard_state, (), self._node.journal_done)
            base = LogBase(ready.snapshot.last, ready.snapshot.membership)
            self._node.journal.reset(base, self._node.journal_done)
        if ready.needs_disk:
            self._unsaved.append(ready)
        for message in ready.messages:
            self._post(message)
        if ready.snapshot is not None:
            self._applier.abandon()
            self._restorer.discard()
            self._pending.skipped_to(ready.snapshot.last.index)
            self._commits.skipped_to(ready.snapshot.last.index)
            self._receiver.accepted(ready.snapshot)
            self._peers.refresh()
        if ready.committed:
            self._send_outbox()  # new entries need not wait until others are applied and answered
            self._apply(ready.committed)
        for index, reads in ready.reads:
            self._dispatcher.reads_confirmed(index, reads)
        if ready.failed_reads:
            self._dispatcher.reads_failed(ready.failed_reads)

    def _save(self) -> None:
        """Give the journal what the turn has to save, in order.

        At the turn's end: the disk thread cannot begin before it anyway, and would interrupt it again and
        again to get the interpreter.
        """
        for ready in self._unsaved:
            self._saves.append(self._node.scheduler.time())
            self._node.journal.save(ready.hard_state, ready.entries, partial(self._saved, ready))
        self._unsaved.clear()

    def _saved(self, ready: Ready, error: KvnodeError | None) -> None:
        """The journal has made a ``Ready`` durable: what depended on it may leave."""
        if self._node.stopped:
            return
        if error is not None:
            self._node.fail_disk(error)
            return
        self._saves.popleft()
        for message in self._node.raft.advance(ready):
            self._post(message)
        self._send_outbox()  # the leader waits for it
        self.wake_if_needed()

    def _apply(self, committed: Sequence[Entry]) -> None:
        self._applier.apply(committed)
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
            self._sender.start(message)
        else:
            self._outbox.setdefault(message.to, []).append(message)

    def _send_outbox(self) -> None:
        if self._outbox and not self._node.stopped:
            outbox, self._outbox = self._outbox, {}
            for node, messages in outbox.items():
                self._node.transport.send(node, messages)

    def _notice_changes(self) -> None:
        """Look at what the turn changed in who leads and in who is a member."""
        raft = self._node.raft
        known = (raft.role, raft.term, raft.leader_id)
        if known != self._known:
            self._known = known
            self._contact.leader_known(raft.leader_id is not None)
            self._forwarder.follow(raft.leader_id)
            if raft.leader_id is not None:
                self._node.trace("leader_known", {"term": raft.term, "leader": raft.leader_id})
            self._peers.refresh()
        if raft.membership is not self._known_membership:
            # Also one that was taken back with the log: who is no peer meanwhile gets no answers.
            self._known_membership = raft.membership
            self._peers.refresh()
            self._rollback.members_changed()
        if self._node.is_leader and not raft.is_transferring and self._dispatcher.can_go_on:
            self._node.wake()  # what stayed behind goes out as soon as there is somebody to take it
