"""Limits how long a node authorizes stale reads with ACLs that no leader has confirmed.

A partitioned node does not learn that a token was deleted. Every node therefore performs a linearizable read
once per second. When such a read completes, the node has every ACL change that was committed before it began.
Hearing from a leader would not be enough, because the node may be far behind, or the leader may be deposed.
"""

from collections.abc import Callable
from typing import Final

from kvnode.errors import KvnodeError, NoLeader, NotNow, Overloaded, Reason
from kvnode.server.replication.ports import Done, Scheduler, Timer
from kvnode.server.replication.replica.facade import Consistency, ReadView, ReplicaFacade

OUTAGE_S: Final = 30.0
"""Stale reads are served for at least this long after an outage begins."""
REFRESH_S: Final = 1.0
"""Interval between two confirmations in the background."""


class StaleAcls(NoLeader):
    """A stale read was rejected because the node's ACLs may be out of date."""

    reason = Reason.ACLS_UNCONFIRMED

    def __init__(self) -> None:
        """Start the message with the words that Consul's clients match on."""
        super().__init__(
            f"No cluster leader has confirmed this node's ACLs for more than {OUTAGE_S:g} s, so it rejects "
            "stale reads too (see acl_unlimited_stale_reads). A token with the global-management policy can "
            "still save a stale snapshot"
        )


class AclFreshness:
    """Tracks when a leader last confirmed that this node has the latest ACLs."""

    def __init__(self, replica: ReplicaFacade, clock: Callable[[], float]) -> None:
        """Begin unconfirmed: a node that has just started does not know how old its data is."""
        self._replica = replica
        self._clock = clock
        self._confirmed_at = float("-inf")
        self._timer: Timer | None = None
        self._scheduler: Scheduler | None = None
        """None unless the background confirmations are running."""
        self.is_needed = True
        """If False, the background confirmations pause, so that they cost the leader nothing."""

    @property
    def is_fresh(self) -> bool:
        """Whether the local ACLs may authorize a stale read."""
        # The last confirmation can precede the outage by one interval.
        return self._clock() - self._confirmed_at <= OUTAGE_S + REFRESH_S

    def confirm(self, done: Done[ReadView]) -> None:
        """Wait until this node has the latest ACLs. Fails with ``StaleAcls`` if no leader responds."""
        began = self._clock()

        def completed(view: ReadView | None, error: KvnodeError | None) -> None:
            if error is None:
                self._confirmed_at = max(self._confirmed_at, began)
            elif isinstance(error, NotNow) and not isinstance(error, Overloaded):
                error = StaleAcls()
            done(view, error)

        self._replica.read(Consistency.CONSISTENT, completed)

    def start(self, scheduler: Scheduler) -> None:
        """Confirm the ACLs in the background, so that an outage always begins with fresh ones."""
        self._scheduler = scheduler
        self._refresh()

    def stop(self) -> None:
        """Stop the background confirmations. Idempotent."""
        self._scheduler = None
        if self._timer is not None:
            self._timer.cancel()

    def _refresh(self) -> None:
        self._replica.read(Consistency.LOCAL, self._confirm_if_leader_known)

    def _confirm_if_leader_known(self, view: ReadView | None, _error: KvnodeError | None) -> None:
        # Without a leader the read would only wait, and a node that is shutting down waits for pending reads.
        if self.is_needed and self._scheduler is not None and view and view.known_leader:
            self.confirm(self._schedule)
        else:
            self._schedule(None, None)

    def _schedule(self, _view: ReadView | None, _error: KvnodeError | None) -> None:
        if self._scheduler is not None:
            self._timer = self._scheduler.call_later(REFRESH_S, self._refresh)
