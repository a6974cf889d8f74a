"""Expires sessions, keys and checks, and tracks the members' health, by the leader's clock."""

from collections.abc import Callable
from functools import partial

from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import (
    Done,
)
from kvnode.server.replication.replica.clocks.check_timers import CheckTimers
from kvnode.server.replication.replica.clocks.heartbeats import Heartbeats
from kvnode.server.replication.replica.clocks.key_timers import KeyTimers
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock
from kvnode.server.replication.replica.clocks.probers import ProberMonitor
from kvnode.server.replication.replica.clocks.registrar import Registrar
from kvnode.server.replication.replica.clocks.renewals import Renewals
from kvnode.server.replication.replica.clocks.sessions import SessionManager
from kvnode.server.replication.replica.clocks.timekeeper import Timekeeper
from kvnode.server.replication.replica.clocks.unapplied_checks import UnappliedChecks
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.probing import Probing
from kvnode.server.replication.replica.subsystems.membership import Members
from kvnode.server.replication.replica.subsystems.requests import Requests
from kvnode.server.replication.replica.subsystems.watchers import Watchers


class Timers:
    """The components of ``kvnode.server.replication.replica.clocks``."""

    def __init__(
        self,
        node: NodeContext,
        watchers: Watchers,
        requests: Requests,
        members: Members,
        clock: LeaderClock,
        timekeeper: Timekeeper,
        sessions: SessionManager,
        propose_now: Callable[[Command, Done[Result]], None],
    ) -> None:
        """``propose_now`` is that of ``Dispatcher``."""
        self.leader_clock = clock
        propose_here = partial(requests.intake.write, local_only=True)
        self.sessions = sessions
        self.key_timers = KeyTimers(node.store, clock, timekeeper, propose_here)
        self.renewals = Renewals(
            node,
            clock,
            renew=self.sessions.timers.renew,
            confirmations=requests.confirmations,
        )
        self.probing = Probing(node, watchers.isolation)
        self.probers = ProberMonitor(node, clock, self.probing)
        self.unapplied_checks = UnappliedChecks(
            clock, lambda: watchers.keys.settled - node.store.meta.index_offset
        )
        self.check_timers = CheckTimers(
            node.store, clock, propose_now, self.unapplied_checks, self.probers.verify_failure
        )
        self.heartbeats = Heartbeats(
            node,
            clock,
            requests.intake,
            requests.confirmations,
            self.unapplied_checks,
            restart_ttl=self.check_timers.changed,
        )
        self.registrar = Registrar(node, clock, members.book, self.probers, propose_now)
        clock.drive(
            self.unapplied_checks,
            self.probers,
            self.check_timers,
            self.registrar,
            self.sessions,
            timekeeper,
            self.key_timers,
        )

    def tick(self) -> None:
        """Advance the leader's clock, which expires everything that is due."""
        self.leader_clock.tick()

    def sweep(self, now: float) -> None:
        """Fail the renewals whose deadline has passed."""
        self.renewals.sweep(now)

    def maintain(self) -> None:
        """Delete the lock-delays that have ended."""
        self.sessions.reap()
