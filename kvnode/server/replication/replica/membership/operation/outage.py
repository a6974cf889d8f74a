"""Logs that a member has had no leader for a while, which voters it cannot reach, and the recovery."""

from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.server.replication.replica.last_contact import LeaderContact
from kvnode.server.replication.replica.node import NodeContext

OUTAGE_MS: Final = 15_000
"""Longer than an election or a node restart takes."""
REMINDER_MS: Final = 300_000

_NO_LEADER: Final = declare(
    "no_leader",
    Severity.WARNING,
    meaning="The node has known no leader for 15 s, so it serves only stale reads.",
    remedy="Check its connections to the voters.",
)


class OutageReport:
    """Watches how long this node has been without a leader."""

    def __init__(self, node: NodeContext, contact: LeaderContact) -> None:
        self._node = node
        self._contact = contact
        self._member_since: float | None = None
        self._outage_ms = 0
        self._next_report_ms = OUTAGE_MS
        self._is_removed = False
        node.conditions.watch(_NO_LEADER, self._describe)

    def _describe(self) -> str:
        if self._outage_ms < OUTAGE_MS:
            return ""
        cause = ", because the cluster no longer lists it as a member" if self._is_removed else ""
        return f"it has known no leader for {self._outage_ms // 1000} s{cause}"

    def note_removal(self) -> None:
        """Name this node's removal as the cause of the current outage, without waiting for a reminder."""
        if not self._is_removed:
            self._is_removed = True
            self._next_report_ms = OUTAGE_MS

    def poll(self) -> None:
        """Log ``no_leader`` after ``OUTAGE_MS`` and then every ``REMINDER_MS``, and ``outage_ended``.

        Call this only while the node belongs to a cluster. The wait for a bootstrap is not an outage.
        """
        now = self._node.scheduler.time()
        if self._member_since is None:
            self._member_since = now
        lost_ms = min(self._contact.lost_ms(), int((now - self._member_since) * 1000))
        if lost_ms < self._outage_ms and self._next_report_ms > OUTAGE_MS:
            self._node.trace("outage_ended", {"seconds": self._outage_ms // 1000})
            self._next_report_ms = OUTAGE_MS
        if lost_ms < self._outage_ms:
            self._is_removed = False
        self._outage_ms = lost_ms
        if lost_ms >= self._next_report_ms:
            self._next_report_ms = lost_ms + REMINDER_MS
            self._report()

    def _report(self) -> None:
        node = self._node
        membership = node.raft.membership
        connected = node.transport.connected()
        others = membership.voters - {node.raft.id}
        fields = {
            "seconds": self._outage_ms // 1000,
            "not_reached": sorted(
                member.name
                for member in membership.members
                if member.node_id in others and not connected.get(member.node_id)
            ),
            "voters": len(membership.voters),
            "needed": len(membership.voters) // 2 + 1,
        }
        node.trace("no_leader", fields | {"removed": True} if self._is_removed else fields)
