"""Serves the heartbeats of TTL checks that change nothing as renewals, without a log entry (RC-61).

Invariant: a heartbeat is acknowledged without an entry only if, in a single step after it has arrived,

1. a quorum has confirmed the leader since that arrival (``confirmations``);
2. applying the command, with its authorization, to the leader's store would succeed and write nothing;
3. no unapplied entry in the leader's log may change the check or the ACLs (``unapplied_checks``); and
4. the leader restarts the check's TTL.

By 1, this log holds every entry that was committed when the heartbeat arrived. By 2 and 3, the check has
the reported state from the store's index to the end of that log, so an entry would change nothing. An expiry
is appended as soon as it is decided, so 3 also excludes one that is under way. By 4, this leader decides no
other within the TTL. A later leader is elected after the heartbeat arrived, by 1, and every version restarts
all TTLs when it is elected.

Any other heartbeat is an ordinary write: if a condition fails, if the leader is unknown or unreachable, or
after any error. That is always safe, because the attempt has at most extended the TTL. Retries,
deadlines and errors are therefore those of writes.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from kvnode.common.scheduling.steps import finish
from kvnode.errors import KvnodeError, RemoteProtocolError
from kvnode.server.core.raft.types import Index, NodeId, Term
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.acl import Permitted
from kvnode.server.core.store.commands.base import Command, execute
from kvnode.server.core.store.commands.catalog import UpdateCheck
from kvnode.server.core.store.encoding.catalog import Check
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock
from kvnode.server.replication.replica.clocks.renewals import RENEWALS_PER_REQUEST_MAX, REQUESTS_MAX
from kvnode.server.replication.replica.clocks.unapplied_checks import UnappliedChecks
from kvnode.server.replication.replica.codec import decode_foreign, encode
from kvnode.server.replication.replica.methods import Audience, PeerMethod, array_of, tuple_of
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.batching import Arrivals
from kvnode.server.replication.replica.requests.confirmations import Confirmations
from kvnode.server.replication.replica.requests.intake import Intake

MUST_WRITE: Final = 0
"""The outcome of a heartbeat that needs an entry. Any other outcome is the index of the leader's store."""

RENEW_CHECKS: Final = PeerMethod(
    "renew_checks",
    Audience.MEMBERS_OF_LEADER,
    tuple_of(Term, array_of(bytes, 1, RENEWALS_PER_REQUEST_MAX)),
    array_of(int, 0),
)
"""Takes the sender's term and encoded commands, and returns the outcome of each command."""

_Heartbeat = tuple[Command, Done[Result]]


class Heartbeats:
    """The pending heartbeats of this node's clients and peers."""

    def __init__(
        self,
        node: NodeContext,
        clock: LeaderClock,
        intake: Intake,
        confirmations: Confirmations,
        unapplied: UnappliedChecks,
        restart_ttl: Callable[[Check], None],
    ) -> None:
        """Create an empty queue.

        Args:
            node: This node.
            clock: The clock that measures TTLs while this node is the leader.
            intake: Takes the commands that need a log entry.
            confirmations: Confirms that this node is the leader.
            unapplied: The checks that this leader's unapplied entries may change.
            restart_ttl: Updates the leader's timers as if an entry had rewritten a stored check.
        """
        self._node = node
        self._clock = clock
        self._intake = intake
        self._confirmations = confirmations
        self._unapplied = unapplied
        self._restart_ttl = restart_ttl
        self._waiting: deque[_Heartbeat] = deque()
        self._arrivals = Arrivals(node)
        self._requests = 0
        """The number of batches in flight."""
        self._sent = 0
        """The number of heartbeats in those batches."""
        node.serve(RENEW_CHECKS, self.serve_renew_checks)

    @property
    def count(self) -> int:
        """The number of pending heartbeats."""
        return len(self._waiting) + self._sent

    # -- the node that received the heartbeat -------------------------------------------------------

    def write(self, command: Command, done: Done[Result]) -> None:
        """Execute a client's command; see ``ReplicaFacade.write``.

        The local store may lag. It only spares a heartbeat that reports a change a needless attempt.
        """
        node = self._node
        self._intake.record_use(command)
        if (
            repeated_check(node.store, command) is None
            or not node.life.may_serve
            or self.count >= node.settings.waiting_requests_max
        ):
            self._intake.write(command, done)
            return
        self._waiting.append((command, done))
        node.wake()

    def flush(self) -> None:
        """Start the queued heartbeats on the leader, or forward them to it. Called in every cycle."""
        if self._arrivals.should_wait(len(self._waiting)):
            return
        node = self._node
        while self._waiting and self._requests < REQUESTS_MAX:
            leader = node.raft.leader_id
            if leader is None:
                self.write_all()
            elif node.is_leader:
                commands, done = self._take_batch()
                self._renew_confirmed(leader, None, commands, done)
            else:
                self._forward(leader)

    def _forward(self, leader: NodeId) -> None:
        node, term = self._node, self._confirmations.term_for(leader)
        if term is None:
            self.write_all()
            return
        commands, done = self._take_batch()
        request = (term, [encode(command) for command in commands])
        node.peers.call(leader, RENEW_CHECKS, request, node.settings.read_index_timeout_s, done)

    def _take_batch(self) -> tuple[list[Command], Done[Sequence[int]]]:
        """Return the commands of the next batch, and the callback for their outcomes."""
        size = min(len(self._waiting), RENEWALS_PER_REQUEST_MAX)
        batch = [self._waiting.popleft() for _ in range(size)]
        self._requests += 1
        self._sent += size
        return [command for command, _ in batch], partial(self._on_response, batch)

    def _on_response(
        self, batch: list[_Heartbeat], outcomes: Sequence[int] | None, _error: KvnodeError | None
    ) -> None:
        self._requests -= 1
        self._sent -= len(batch)
        if outcomes is None or len(outcomes) != len(batch):
            outcomes = [MUST_WRITE] * len(batch)
        for (command, done), index in zip(batch, outcomes, strict=True):
            if index <= MUST_WRITE:
                self._intake.write(command, done)
                continue
            try:
                done(Result(True, index), None)
            except Exception as failure:  # noqa: BLE001  # reported; must not affect other heartbeats
                self._node.trace("completion_failed", {"error": repr(failure)})
        if self._waiting:
            self._node.wake()

    def write_all(self) -> None:
        """Turn the queued heartbeats into ordinary writes, which fail if the node is stopping."""
        while self._waiting:
            command, done = self._waiting.popleft()
            self._intake.write(command, done)

    # -- the leader ---------------------------------------------------------------------------------

    def serve_renew_checks(
        self, sender: Hello, batch: tuple[Term, Sequence[bytes]], done: Done[Sequence[int]]
    ) -> None:
        """Serve a peer's heartbeats. The peer itself writes those that need an entry (RC-59)."""
        bytes_max = self._node.settings.command_bytes_max
        try:
            commands = [decode_foreign(data, bytes_max) for data in batch[1]]
        except RemoteProtocolError as error:
            done(None, error)
            return
        self._renew_confirmed(sender.node_id, batch[0], commands, done)

    def _renew_confirmed(
        self,
        requester: NodeId,
        term: Term | None,
        commands: list[Command],
        done: Done[Sequence[int]],
    ) -> None:
        """Decide on heartbeats once this leader is confirmed.

        Their TTLs also restart now, so that a slow confirmation expires no check whose heartbeat arrived in
        time. That needs no confirmation, because it can only delay an expiry.
        """
        self._clock.follow()
        for command in commands:
            check = repeated_check(self._node.store, command)
            if check is not None:
                self._restart_ttl(check)
        self._confirmations.confirm(requester, term, partial(self._on_confirmed, commands, done))

    def _on_confirmed(
        self,
        commands: list[Command],
        done: Done[Sequence[int]],
        index: Index | None,
        _error: KvnodeError | None,
    ) -> None:
        self._clock.follow()
        if index is None or self._clock.term is None:
            done([MUST_WRITE] * len(commands), None)
        else:
            done([self._renew(command) for command in commands], None)

    def _renew(self, command: Command) -> int:
        """Restart a check's TTL if its heartbeat needs no entry, and return the outcome."""
        store, update = self._node.store, _update_in(command)
        check = repeated_check(store, command)
        if check is None or update is None or self._unapplied.may_change(check, update):
            return MUST_WRITE
        if not _succeeds_without_writing(store, command):
            return MUST_WRITE
        self._restart_ttl(check)
        return store.data_index


def _update_in(command: Command) -> UpdateCheck | None:
    """Return the update that a command is or authorizes, or None for any other command."""
    inner = command.command if type(command) is Permitted else command
    return inner if type(inner) is UpdateCheck else None


def repeated_check(store: Store, command: Command) -> Check | None:
    """Return the stored check whose status and output a command repeats, or None."""
    update = _update_in(command)
    if update is None:
        return None
    check = store.catalog().check(update.node, update.check_id)
    reported = (update.type, update.status, update.output)
    return check if check and (check.type, check.status, check.output) == reported else None


def _succeeds_without_writing(store: Store, command: Command) -> bool:
    """Run a command's handler on a batch that is discarded, so that its rules are not repeated here."""
    batch = Batch(store.engine, store.meta)
    outcome = execute(batch, store.data_index + 1, command)
    result = outcome if isinstance(outcome, Result) else finish(outcome)
    return result.value is True and not batch.overlay
