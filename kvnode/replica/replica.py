"""The driver: gives the core its inputs, and does what each ``Ready`` asks, in the one right order.

A turn is a plain function. Everything that came in since the last one (proposals, reads, messages,
completions of the disk) is in the core or among the pending requests; the turn takes it all at once, so
that a whole turn shares one log write, one frame per follower and one read round. Nothing here is a
task; time, disk and network are the ports of ``kvnode.ports``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from kvnode.errors import InvariantBroken, KvnodeError, MustStop
from kvnode.ports import LogBase
from kvnode.raft import Ready
from kvnode.raft.messages import InstallSnapshot, Message
from kvnode.raft.types import Entry
from kvnode.replica.isolation import LEADERLESS_MS
from kvnode.replica.parts import Parts

SWEEP_TICKS = 5
"""Deadlines are looked at every so many ticks: answers may be this much late."""


class Replica(Parts):
    """One node of the cluster; see ``replica.facade`` for what callers may ask."""

    def start(self) -> None:
        """Begin to tick, to talk, and to look for a cluster."""
        self.state = "running" if self.cluster_id else "joining"
        if not self.cluster_id and self.settings.bootstrap_expect:
            self.state = "bootstrapping"
        if self.applier.loading:
            self.receiver.discard_loaded()
        self.peers.refresh()
        self.formation.start()
        if self.raft.membership.voters == {self.raft.id}:
            self.raft.campaign()
        self._ticked_at = self.scheduler.time()
        self.scheduler.call_later(self.settings.tick_s, self._tick)
        self.wake()

    # -- time ---------------------------------------------------------------------------------------

    def _tick(self) -> None:
        if self.stopped:
            return
        self.scheduler.call_later(self.settings.tick_s, self._tick)
        self._ticks += 1
        try:
            self._run_jobs(self.scheduler.time())
        except MustStop as error:
            self.fail(error)
        self.wake()

    def _run_jobs(self, now: float) -> None:
        """What is due at every tick, at every sweep, and about once a second."""
        self.raft.tick()
        self.lease.tick()
        self.applier.apply_soon()
        self._watch_loop(now)
        self.leader_clock.follow()
        self.dispatcher.propose_stragglers()
        self.leader_clock.tick()
        self.history.look()
        self.handover.slow_disk.tick()
        if self._ticks % SWEEP_TICKS == 0:
            has_leader = self.raft.leader_id is not None
            self.pending.sweep(now, self.raft.log.commit_index, has_leader=has_leader)
            self.renewals.sweep(now)
            self.commits.sweep(now)
            self.deletions.measure(now)
            self.peers.look(now)
            self.lag.learn_start()
            stalled_s = now - self._saves[0] if self._saves else 0.0
            self.lag.tick(SWEEP_TICKS, stalled_s)
            self._watch_disk(stalled_s)
            self._watch_isolation(stalled_s)
            if self.cluster_id:
                self.outage.look()
                self.upgrade.run()
                self.membership_manager.run(now)
                self.autopilot.run(now)
                self.handover.run(now)
        if self._ticks % (4 * SWEEP_TICKS) == 0 and self.cluster_id:
            self.upkeep.run(now)
            self.sessions.reap()
            self.comparison.run(now)
            self.scaling.run(now)

    def _watch_loop(self, now: float) -> None:
        """Say when the loop stood still for long enough to cost a leader its leadership (RC-69).

        Nothing else needs to be done: others may lead by now, and no read is answered without a round.
        """
        stalled = now - self._ticked_at - self.settings.tick_s
        self._ticked_at = now
        if stalled > self.settings.election_ticks * self.settings.tick_s / 2:
            self.trace("loop_stalled", {"seconds": round(stalled, 3)})

    def _watch_disk(self, stalled_s: float) -> None:
        """Transfer leadership if the disk hangs: the node would keep leading but serve no write (RC-69)."""
        if (
            stalled_s > self.settings.disk_stall_s
            and self.is_leader
            and not self.raft.is_transferring
        ):
            self.trace("disk_stalled", {"seconds": round(stalled_s, 3), "term": self.raft.term})
            self.leadership.transfer_here(None, lambda _value, _error: None)

    def _watch_isolation(self, stalled_s: float) -> None:
        """Notify long waits and stale reads when new entries no longer reach this node's store."""
        hung_s = stalled_s if stalled_s > self.settings.disk_stall_s else 0.0
        # A leader's data is never behind an acknowledged write.
        behind_s = 0.0 if self.is_leader else max(hung_s, self.lag.own_stuck_s)
        self.contact.stalled_ms = int(behind_s * 1000)
        self.isolation.update(behind_s > 0 or self.contact.lost_ms() >= LEADERLESS_MS)

    # -- the turn -----------------------------------------------------------------------------------

    def go_on(self) -> None:
        """See ``Node``. Most of what followers answer, and half of what the disk reports, changes nothing."""
        raft = self.raft
        if not self._turn_due and (
            raft.has_ready(apply=False)
            or self._may_apply
            or (raft.role, raft.term, raft.leader_id) != self._known
            or self.deletions.count  # each turn looks whether it is their time
        ):
            self.wake()

    @property
    def _may_apply(self) -> bool:
        """Whether there are entries to apply, and none of them is better left for later."""
        return self.raft.has_committed and self.applier.wants_entries

    def _turn(self) -> None:
        self._turn_due = False
        if self.stopped:
            return
        try:
            self.leader_clock.follow()
            self.renewals.flush()
            self.dispatcher.flush()
            self._drain()
            self.dispatcher.answer_reads()
            self.renewals.answer()
            self._send_outbox()
            self._notice_changes()
            self._save()
        except MustStop as error:
            self.fail(error)
        except AssertionError:
            raise  # the agent ends the process
        except Exception as error:
            # Half a turn: what was not saved, sent or applied would never be.
            raise InvariantBroken(f"a turn broke off: {error!r}") from error

    def _drain(self) -> None:
        self.applier.resume()
        while not self.stopped:
            apply = self._may_apply
            if not self.raft.has_ready(apply=apply):
                break
            self._handle(self.raft.ready(apply=apply))
        if not self.stopped:
            self.preparer.resume()

    def _handle(self, ready: Ready) -> None:
        """Save, send, apply, answer: the contract of ``raft.rawnode``."""
        if ready.snapshot is not None:
            self._save()
            if ready.hard_state is not None:
                # A crash between the two must not leave a log of a later term than the hard state.
                self.journal.save(ready.hard_state, (), self.journal_done)
            base = LogBase(ready.snapshot.last, ready.snapshot.membership)
            self.journal.reset(base, self.journal_done)
        if ready.needs_disk:
            self._unsaved.append(ready)
        for message in ready.messages:
            self._post(message)
        if ready.snapshot is not None:
            self.applier.abandon()
            self.restorer.discard()
            self.pending.skipped_to(ready.snapshot.last.index)
            self.commits.skipped_to(ready.snapshot.last.index)
            self.receiver.accepted(ready.snapshot)
            self.peers.refresh()
        if ready.committed:
            self._send_outbox()  # new entries need not wait until others are applied and answered
            self._apply(ready.committed)
        for index, reads in ready.reads:
            self.dispatcher.reads_confirmed(index, reads)
        if ready.failed_reads:
            self.dispatcher.reads_failed(ready.failed_reads)

    def _save(self) -> None:
        """Give the journal what the turn has to save, in order.

        At the turn's end: the disk thread cannot begin before it anyway, and would interrupt it again and
        again to get the interpreter.
        """
        for ready in self._unsaved:
            self._saves.append(self.scheduler.time())
            self.journal.save(ready.hard_state, ready.entries, partial(self._saved, ready))
        self._unsaved.clear()

    def _saved(self, ready: Ready, error: KvnodeError | None) -> None:
        """The journal has made a ``Ready`` durable: what depended on it may leave."""
        if self.stopped:
            return
        if error is not None:
            self.fail_disk(error)
            return
        self._saves.popleft()
        for message in self.raft.advance(ready):
            self._post(message)
        self._send_outbox()  # the leader waits for it
        self.go_on()

    def _apply(self, committed: Sequence[Entry]) -> None:
        self.applier.apply(committed)
        if self.is_leader and not self._spread_due:
            self._spread_due = True
            self.scheduler.call_later(self.settings.commit_spread_s, self._spread_commit)

    def _spread_commit(self) -> None:
        self._spread_due = False
        if self.is_leader and not self.stopped:
            self.raft.spread_commit()
            self.go_on()

    def _post(self, message: Message) -> None:
        if isinstance(message, InstallSnapshot):
            self.sender.start(message)
        else:
            self._outbox.setdefault(message.to, []).append(message)

    def _send_outbox(self) -> None:
        if self._outbox and not self.stopped:
            outbox, self._outbox = self._outbox, {}
            for node, messages in outbox.items():
                self.transport.send(node, messages)

    def _notice_changes(self) -> None:
        """Look at what the turn changed in who leads and in who is a member."""
        raft = self.raft
        known = (raft.role, raft.term, raft.leader_id)
        if known != self._known:
            self._known = known
            self.contact.leader_known(raft.leader_id is not None)
            self.forwarder.follow(raft.leader_id)
            if raft.leader_id is not None:
                self.trace("leader_known", {"term": raft.term, "leader": raft.leader_id})
            self.peers.refresh()
        if raft.membership is not self._known_membership:
            # Also one that was taken back with the log: who is no peer meanwhile gets no answers.
            self._known_membership = raft.membership
            self.peers.refresh()
            self.rollback.members_changed()
        if self.is_leader and not raft.is_transferring and self.dispatcher.can_go_on:
            self.wake()  # what stayed behind goes out as soon as there is somebody to take it
