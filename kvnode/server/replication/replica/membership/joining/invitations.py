"""Decides whether a formed cluster invites an empty node that it finds at one of its addresses (RC-85).

An outdated join address may lead to a node that is about to form another cluster. If it joined, it would
bring the other servers of that cluster along. Such a node has its own ``bootstrap_expect``, so it is invited
only if it has a member's name, or if it may be a late server of a cluster that has just formed.

A node that lists this cluster joins without an invitation. ``manual_joins`` handles an operator's ``join``.
"""

from collections.abc import Callable, Collection
from typing import Final

from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.membership.joining.bootstrap import (
    LEVEL_INDEX,
    WHO,
    WhoRequest,
    bootstrap_time,
)
from kvnode.server.replication.replica.membership.joining.manual_joins import QUERY_TIMEOUT_S
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address

NEW_CLUSTER_S: Final = 60.0
"""For how long after its bootstrap a cluster invites every empty node that it lists."""
REPORT_ROUND: Final = 2
"""The round in which an uninvited node is logged. A node that lists the cluster has joined by then."""


class Invitations:
    """The invitations that one member sends."""

    def __init__(self, node: NodeContext, wall_clock: Callable[[], float]) -> None:
        self._node = node
        self._wall_clock = wall_clock
        self._new_until: float | None = None
        """By the scheduler's clock. None until the log shows the cluster's age."""
        self._uninvited: dict[tuple[str, NodeId], int] = {}
        """How often each uninvited node was found, by address and ID."""

    @property
    def is_cluster_new(self) -> bool:
        """Whether the cluster is known to have formed within the last ``NEW_CLUSTER_S``."""
        return self._new_until is not None and self._node.scheduler.time() < self._new_until

    def learn_age(self, now: float) -> None:
        """Read the cluster's age from the start of the log, unless it is known already.

        The uptime would not do, because a restart or a new member does not make a cluster new.
        """
        if self._new_until is not None:
            return
        log = self._node.raft.log
        if log.last_index < LEVEL_INDEX:
            return
        self._new_until = now
        if log.first_index <= LEVEL_INDEX:
            (entry,) = log.slice(LEVEL_INDEX, Index(LEVEL_INDEX + 1), 0)
            if (formed_at := bootstrap_time(entry)) is not None:
                self._new_until += NEW_CLUSTER_S - abs(self._wall_clock() - formed_at)

    def consider(self, address: str, hello: Hello) -> None:
        """Invite the empty node at a listed address or at a member's, or log how to add it."""
        node = self._node
        if node.settings.kubernetes_statefulset or node.settings.join_srv:
            return  # pods find each other, and their addresses are quickly reused by other clusters
        has_members_name = node.raft.membership.by_name(hello.name) is not None
        if not hello.expect or has_members_name or self.is_cluster_new:
            request = WhoRequest(is_caller=True, wants_neighbors=False)
            call_address(
                node.transport, address, WHO, request, QUERY_TIMEOUT_S, lambda _value, _error: None
            )
            return
        key = (address, hello.node_id)
        self._uninvited[key] = self._uninvited.get(key, 0) + 1
        if self._uninvited[key] == REPORT_ROUND:
            node.trace(
                "node_not_invited", {"name": hello.name, "command": f"kvnode join {address}"}
            )

    def retain(self, nodes: Collection[tuple[str, NodeId]]) -> None:
        """Forget the uninvited nodes, except those with these addresses and IDs."""
        self._uninvited = {key: count for key, count in self._uninvited.items() if key in nodes}
