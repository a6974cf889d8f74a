"""Brings the data of an older release up to ``LEVEL_FLOOR`` before this node serves it (RC-88).

This build applies the entries of every feature level, but creates entries only for the floor and above.
While its store is below the floor, a node therefore holds all writes and consistent reads, the leader's
timers stand still, and the node is not ready. A follower holds its requests too, because a leader of the
previous release would accept a command with options that an older member ignores.

A leader raises the level immediately, and a quorum suffices. No connected member is too old for the entry,
because the transport rejects such peers, and one dead member must not stop the cluster for good.
"""

from collections.abc import Callable
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError, NoLeader, Reason, cannot_serve
from kvnode.server.core.feature_levels import LEVEL_FLOOR, version_too_old_message
from kvnode.server.core.raft.types import Index
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.first_catch_up import no_data_error
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.node import NodeContext

_LEVEL_BELOW_FLOOR: Final = declare(
    "level_below_floor",
    Severity.PROBLEM,
    meaning="The cluster's feature level is below the lowest one at which this version serves clients.",
    remedy="If the other nodes run 0.10.0, run kvnode operator upgrade finalize on one of them; if a "
    "member that is down prevents that, start this version on the leader too. If they are older, start the "
    "old version on this node again, and follow Upgrade from an older release in "
    "docs/operations/upgrades.md.",
    is_public=True,
    urgency=30,
    stores_writes=True,
)


class LevelFloor:
    """Raises the level to the floor on the leader, and explains the wait on every node."""

    def __init__(self, node: NodeContext, book: AddressBook) -> None:
        self._node = node
        self._book = book
        self._is_proposing = False
        self._logged = ""
        node.conditions.watch(_LEVEL_BELOW_FLOOR, self.describe)

    def tick(self, propose_now: Callable[[Command, Done[Result]], None]) -> None:
        """Log a new cause of the wait. On the leader, propose the floor unless an earlier entry sets it."""
        node = self._node
        if (reason := self.describe()) and reason != self._logged:
            self._logged = reason
            node.trace("level_below_floor", {"reason": reason})
        if self._is_proposing or not node.is_leader or not node.is_below_floor:
            return
        if node.raft.log.term_at(Index(node.store.applied_index)) == node.raft.term:
            self._is_proposing = True
            propose_now(RaiseLevel(LEVEL_FLOOR), self._raised)

    def _raised(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._is_proposing = False
        if result is not None:
            self._node.trace("feature_level_raised", {"feature_level": result.value})

    def held_error(self) -> NoLeader:
        """Return the error of a request that was held until its deadline, although a leader is known."""
        if reason := self.describe():
            return NoLeader(cannot_serve(reason), reason=Reason.AWAITING_DATA)
        return no_data_error()

    def describe(self) -> str:
        """Return the cause of the wait, unless the store merely has to catch up with a higher level."""
        node = self._node
        if not node.is_below_floor:
            return ""
        own, leader_id = node.transport.hello, node.raft.leader_id
        leader = None if leader_id is None else self._book.hello_of(leader_id)
        members = [self._book.hello_of(member.node_id) for member in node.raft.membership.members]
        hellos = [hello for hello in (own, leader, *members) if hello is not None]
        if any(hello.cluster_level >= LEVEL_FLOOR for hello in hellos):
            return ""
        outdated = next((hello for hello in hellos if hello.level < LEVEL_FLOOR), None)
        if outdated is not None and leader_id is None:
            return version_too_old_message(outdated.name, outdated.version, LEVEL_FLOOR)
        if leader is None or leader.version == own.version:
            return ""  # a leader of this version raises the level by itself
        return (
            f"the cluster is at feature level {leader.cluster_level}, and kvnode {own.version} needs "
            f"{LEVEL_FLOOR}; run kvnode operator upgrade finalize on {leader.name}"
        )
