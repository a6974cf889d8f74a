"""Logs once per outage that the cluster has had no leader for a while, and which voters are unreachable."""

from __future__ import annotations

from typing import Final

from kvnode.replica.last_contact import LeaderContact
from kvnode.replica.node import NodeContext

OUTAGE_MS: Final = 15_000
"""Longer than an election or a node restart takes."""


class OutageReport:
    """Watches how long this node has been without a leader."""

    def __init__(self, node: NodeContext, contact: LeaderContact) -> None:
        self._node = node
        self._contact = contact
        self._reported = False

    def poll(self) -> None:
        """Log ``no_leader`` once the outage exceeds ``OUTAGE_MS``, at most once per outage."""
        lost_ms = self._contact.lost_ms()
        if lost_ms < OUTAGE_MS:
            self._reported = False
            return
        if self._reported:
            return
        self._reported = True
        node = self._node
        membership = node.raft.membership
        connected = node.transport.connected()
        others = [
            member
            for member in membership.members
            if member.node_id in membership.voters - {node.raft.id}
        ]
        fields = {
            "seconds": lost_ms // 1000,
            "not_reached": [member.name for member in others if not connected.get(member.node_id)],
            "voters": len(membership.voters),
            "needed": len(membership.voters) // 2 + 1,
        }
        node.trace("no_leader", fields)
