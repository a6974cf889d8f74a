"""Says once, for whoever reads the log, that there has been no leader for a while, and who is missing."""

from __future__ import annotations

from typing import Final

from kvnode.replica.last_contact import LeaderContact
from kvnode.replica.node import Node

OUTAGE_MS: Final = 15_000
"""Elections take less, and so does a node that restarts."""


class OutageReport:
    """Looks at how long a node has known no leader."""

    def __init__(self, node: Node, contact: LeaderContact) -> None:
        """Nothing has been said."""
        self._node = node
        self._contact = contact
        self._said = False

    def look(self) -> None:
        """Trace ``no_leader`` once in each time without one."""
        lost_ms = self._contact.lost_ms()
        if lost_ms < OUTAGE_MS:
            self._said = False
            return
        if self._said:
            return
        self._said = True
        node = self._node
        membership = node.raft.membership
        connected = node.transport.connected()
        others = [
            each
            for each in membership.members
            if each.node_id in membership.voters - {node.raft.id}
        ]
        fields = {
            "seconds": lost_ms // 1000,
            "not_reached": [each.name for each in others if not connected.get(each.node_id)],
            "voters": len(membership.voters),
            "needed": len(membership.voters) // 2 + 1,
        }
        node.trace("no_leader", fields)
