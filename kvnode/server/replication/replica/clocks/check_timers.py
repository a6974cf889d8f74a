"""Expires local TTL checks, and deregisters services whose checks stay critical.

Each applied update restarts a check's TTL, and so does a heartbeat that needs no entry (``heartbeats``). A
check does not expire while an update to it is in the log but unapplied. An expiry is appended immediately, so
it never overwrites an update that arrived in time (RC-61).

A probed check deregisters its service only if the node that runs it reports a failure (RC-86).
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvnode.server.core.catalog.assignment import is_run
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, UpdateCheck
from kvnode.server.core.store.encoding.catalog import CRITICAL, TTL_EXPIRED, Check, fold, is_expired
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.clocks.deadlines import Deadlines
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.server.replication.replica.clocks.unapplied_checks import UnappliedChecks

RETRY_S: Final = 1.0
"""The delay before a failed expiry or deregistration is proposed again."""
UNVERIFIED_S: Final = 5.0
"""The delay before a deregistration is considered again, if no node has reported that its check fails."""
UNAPPLIED_S: Final = 0.1
"""The delay before a due check with an unapplied update is evaluated again."""
SCAN_BATCH_MAX: Final = 200
"""Checks scanned per tick after a leader change."""
EXPIRY_BATCH_MAX: Final = 200
"""Maximum number of expiries per tick, and of deregistrations per tick."""
DEREGISTER_MIN_S: Final = 60.0
"""A critical service stays registered for at least this long, whatever its definition says, as in
Consul.
"""
OUTPUT_MAX: Final = 4096
"""Maximum length of a check's output, in characters."""


class CheckTimers:
    """The deadlines of all local checks. Empty unless this node is the leader."""

    def __init__(
        self,
        store: Store,
        clock: LeaderClock,
        propose: Propose,
        unapplied: UnappliedChecks,
        verify_failure: Callable[[Check, Callable[[bool], None]], None],
    ) -> None:
        """Create the timers, which are idle until ``begin``.

        Args:
            store: The store that holds the checks.
            clock: The leader's clock.
            propose: Appends a command to the log immediately.
            unapplied: The checks that this leader's unapplied entries update.
            verify_failure: Reports whether a node runs a check and sees it fail.
        """
        self._store = store
        self._clock = clock
        self._propose = propose
        self._unapplied = unapplied
        self._verify_failure = verify_failure
        self._ttl = Deadlines[bytes]()
        self._critical = Deadlines[bytes]()
        self._walked: Check | None = None
        """The last check that the initial scan has visited, or None once the scan is complete."""

    def begin(self) -> None:
        """Restart the timers of all checks."""
        self.stop()
        self._walk(None)

    def _walk(self, after: Check | None) -> None:
        page = self._store.catalog().checks_after(after, SCAN_BATCH_MAX)
        for check in page:
            if check.is_local and (check.definition.ttl_ns or check.definition.deregister_ns):
                self._set(check, written=False)
        self._walked = page[-1] if len(page) == SCAN_BATCH_MAX else None

    def stop(self) -> None:
        """Clear all deadlines."""
        self._ttl.clear()
        self._critical.clear()
        self._walked = None

    def changed(self, check: Check | None) -> None:
        """Handle a check that the store has written or removed. None means that any may have changed."""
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
        if not check.is_local or not definition.ttl_ns or is_expired(check):
            self._ttl.drop(key)
        elif written or key not in self._ttl:
            self._ttl.set(key, self._clock.now + definition.ttl_ns / 1e9)
        if check.is_local and definition.deregister_ns and check.status == CRITICAL:
            if key not in self._critical or self._critical.is_taken(key):
                self._critical.set(key, self._clock.now + _critical_max_s(check))
        else:
            self._critical.drop(key)

    def run(self) -> None:
        """Propose the expiries and deregistrations that are due."""
        if self._walked is not None:
            self._walk(self._walked)
        if self._unapplied.has_inherited:
            return  # an entry of an earlier leader may update any check
        for key in self._ttl.take_due(self._clock.now, EXPIRY_BATCH_MAX):
            if self._unapplied.is_updated(key):
                # If the update succeeds, it will restart the TTL.
                self._ttl.set(key, self._clock.now + UNAPPLIED_S)
                continue
            check = self._find(key)
            if check is not None:
                output = _expired_output(check.output)
                command = UpdateCheck(check.node, check.check_id, check.type, CRITICAL, output)
                self._end(self._ttl, key, command)
        for key in self._critical.take_due(self._clock.now, EXPIRY_BATCH_MAX):
            check = self._find(key)
            if check is None or not check.service_id:
                continue
            if is_run(check):
                self._verify_failure(check, partial(self._deregister, key, check))
            else:
                self._deregister(key, check, is_failing=True)

    def _deregister(self, key: bytes, check: Check, is_failing: bool) -> None:
        self._clock.follow()
        if not self._critical.is_taken(key):
            return  # the check or the leader has changed during the verification
        if is_failing:
            deregister = Deregister(check.node, check.service_id, if_critical=check.check_id)
            self._end(self._critical, key, deregister)
        else:
            self._critical.retry(key, self._clock.now + UNVERIFIED_S)

    def _find(self, key: bytes) -> Check | None:
        node, _, check_id = key.decode("utf-8", "surrogateescape").partition("\0")
        return self._store.catalog().check(node, check_id)

    def _end(self, deadlines: Deadlines[bytes], key: bytes, command: Command) -> None:
        def done(succeeded: bool) -> None:
            if not succeeded:
                deadlines.retry(key, self._clock.now + RETRY_S)

        self._propose(command, self._clock.in_this_term(done, self))


def _expired_output(before: str) -> str:
    if not before:
        return TTL_EXPIRED
    return f"{TTL_EXPIRED} (last output before timeout follows): {before}"[:OUTPUT_MAX]


def _critical_max_s(check: Check) -> float:
    return max(DEREGISTER_MIN_S, check.definition.deregister_ns / 1e9)
