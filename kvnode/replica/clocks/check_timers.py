"""When local checks expire, and when the services of critical checks are deregistered.

A TTL starts anew with each report that is applied. Nothing expires while a report is in the log and not
applied yet, and an expiry is appended at once, so that it never stands behind a report that came in time
(RC-61).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.replica.clocks.deadlines import Deadlines
from kvnode.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.store.commands.base import Command
from kvnode.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.store.commands.idempotency import Idempotent
from kvnode.store.commands.txn import Txn
from kvnode.store.encoding.catalog import CRITICAL, Check, fold
from kvnode.store.store import Store

RETRY_S: Final = 1.0
"""Pause before an expiry or a deregistration is proposed again."""
UNAPPLIED_S: Final = 0.1
"""Pause before a check is looked at again about which there is an entry in the log that is not applied."""
WALK_AT_ONCE: Final = 200
"""Checks looked at in one tick, after a change of leader."""
ENDS_AT_ONCE: Final = 200
"""Checks that expire, and services that are deregistered, in one tick."""
DEREGISTER_MIN_S: Final = 60.0
"""A service is not deregistered sooner than this, whatever was asked for, as in Consul."""
EXPIRED: Final = "TTL expired"
OUTPUT_MAX: Final = 4096
"""Characters of output that a check keeps."""


class CheckTimers:
    """The deadlines of all local checks. Empty while this node does not lead."""

    def __init__(
        self, store: Store, clock: LeaderClock, propose: Propose, told_index: Callable[[], int]
    ) -> None:
        """Nothing is counted before ``begin``.

        Args:
            store: Where the checks are.
            clock: What their time is counted by.
            propose: Appends to the log at once.
            told_index: Up to which log index ``changed`` was told of everything. The store may have applied
                more, since it tells of a large batch in several turns.
        """
        self._store = store
        self._clock = clock
        self._propose = propose
        self._told_index = told_index
        self._ttl = Deadlines[bytes]()
        self._critical = Deadlines[bytes]()
        self._reported_at: dict[bytes, int] = {}
        """Index of the newest entry that this leader has appended about a check; nothing expires before
        ``changed`` has heard of it."""
        self._walked: Check | None = None
        """Up to which check those of the store were looked at; None: all were."""

    def begin(self) -> None:
        """Give every check its time in full."""
        self.stop()
        self._walk(None)

    def _walk(self, after: Check | None) -> None:
        page = self._store.registry().checks_after(after, WALK_AT_ONCE)
        for check in page:
            if check.is_local and (check.definition.ttl_ns or check.definition.deregister_ns):
                self._set(check, written=False)
        self._walked = page[-1] if len(page) == WALK_AT_ONCE else None

    def stop(self) -> None:
        """Forget all deadlines."""
        self._ttl.clear()
        self._critical.clear()
        self._reported_at.clear()
        self._walked = None

    def changed(self, check: Check | None) -> None:
        """The store has written or removed a check; None: any may have changed."""
        if self._clock.term is None:
            return
        self._clock.advance()
        if check is None:
            self.begin()
        else:
            self._set(check, written=True)

    def _set(self, check: Check, *, written: bool) -> None:
        key = fold(check.node, check.check_id)
        definition = check.definition
        if not check.is_local or not definition.ttl_ns or _is_expired(check):
            self._ttl.drop(key)
            self._reported_at.pop(key, None)
        elif written or key not in self._ttl:
            self._ttl.set(key, self._clock.now + definition.ttl_ns / 1e9)
        if check.is_local and definition.deregister_ns and check.status == CRITICAL:
            if key not in self._critical or self._critical.is_taken(key):
                self._critical.set(key, self._clock.now + _critical_max_s(check))
        else:
            self._critical.drop(key)

    def appended(self, command: Command, index: int) -> None:
        """This leader has appended a command: no check that it reports on expires before it is applied."""
        if isinstance(command, Idempotent):
            command = command.command
        if isinstance(command, Txn):
            for op in command.ops:
                if op.record is not None and op.record.check is not None:
                    self._note(op.record.check.node, op.record.check.check_id, index)
        elif isinstance(command, UpdateCheck):
            self._note(command.node, command.check_id, index)
        elif isinstance(command, Register):
            for check in command.checks:
                self._note(check.node, check.check_id, index)

    def _note(self, node: str, check_id: str, index: int) -> None:
        key = fold(node, check_id)
        if key in self._ttl or self._walked is not None:  # the walk may yet come to it
            self._reported_at[key] = index

    def run(self) -> None:
        """Propose what is due."""
        if self._walked is not None:
            self._walk(self._walked)
        for key in self._ttl.take_due(self._clock.now, ENDS_AT_ONCE):
            if self._reported_at.get(key, 0) > self._told_index():
                # Its time begins anew then, if the entry was carried out.
                self._ttl.set(key, self._clock.now + UNAPPLIED_S)
                continue
            check = self._find(key)
            if check is not None:
                output = _expired_output(check.output)
                command = UpdateCheck(check.node, check.check_id, check.type, CRITICAL, output)
                self._end(self._ttl, key, command)
        for key in self._critical.take_due(self._clock.now, ENDS_AT_ONCE):
            check = self._find(key)
            if check is not None and check.service_id:
                deregister = Deregister(check.node, check.service_id, if_critical=check.check_id)
                self._end(self._critical, key, deregister)

    def _find(self, key: bytes) -> Check | None:
        node, _, check_id = key.decode("utf-8", "surrogateescape").partition("\0")
        return self._store.registry().check(node, check_id)

    def _end(self, deadlines: Deadlines[bytes], key: bytes, command: Command) -> None:
        def done(carried_out: bool) -> None:
            if not carried_out:
                deadlines.retry(key, self._clock.now + RETRY_S)

        self._propose(command, self._clock.in_this_term(done))


def _is_expired(check: Check) -> bool:
    return check.status == CRITICAL and check.output.startswith(EXPIRED)


def _expired_output(before: str) -> str:
    if not before:
        return EXPIRED
    return f"{EXPIRED} (last output before timeout follows): {before}"[:OUTPUT_MAX]


def _critical_max_s(check: Check) -> float:
    return max(DEREGISTER_MIN_S, check.definition.deregister_ns / 1e9)
