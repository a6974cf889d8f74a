"""Checks whether the other voters keep a quorum when this node stops (RC-57).

A rolling restart does not always check the other nodes. The controller of a ``Parallel`` StatefulSet
restarts the highest pod even while another is down, which leaves a three-node cluster without a quorum.
A stopping node therefore waits until the other voters that the leader considers healthy are a majority.

A node announces its shutdown in ``Hello.stopping``. That resolves two
cases:

- If all reachable voters are stopping, the whole cluster is shutting down and no node waits.
- If some voters stop at the same time and others stay, they stop in the order of their ids, each after
  the previous ones are back.
"""

from collections.abc import Callable, Set

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.quorum import has_majority, majority
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import ClusterHealth
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.node import NodeContext


class QuorumCheck:
    """A stopping node's view of the other voters."""

    def __init__(
        self,
        node: NodeContext,
        book: AddressBook,
        query_health: Callable[[Done[ClusterHealth]], None],
    ) -> None:
        self._node = node
        self._book = book
        self._query_health = query_health
        self._is_querying = False
        self._healthy: frozenset[NodeId] = frozenset()
        """The healthy voters in the leader's latest report; empty while there is no leader."""

    def start(self) -> None:
        """Request a health report from the leader. ``missing`` uses the latest response."""
        if self._is_querying:
            return
        self._is_querying = True

        def on_response(health: ClusterHealth | None, _error: KvnodeError | None) -> None:
            self._is_querying = False
            servers = health.servers if health is not None else ()
            self._healthy = frozenset(s.node_id for s in servers if s.healthy and s.voter)

        self._query_health(on_response)

    @property
    def is_possible(self) -> bool:
        """Whether waiting can help. It cannot with only one or two voters, or if this node is a learner."""
        raft = self._node.raft
        return is_expendable(raft.id, raft.membership.voters) and not self._node.life.is_suspended

    @property
    def is_removable(self) -> bool:
        """Whether the connected voters are a quorum of those that remain if this node is removed."""
        raft, connected = self._node.raft, self._node.transport.connected()
        others = raft.membership.voters - {raft.id}
        reachable = frozenset(n for n in others if connected.get(n))
        return has_majority(others, reachable)

    def staying(self) -> frozenset[NodeId]:
        """Return the other voters that are connected and not stopping."""
        connected = self._node.transport.connected()
        others = self._node.raft.membership.voters - {self._node.raft.id}
        return frozenset(n for n in others if connected.get(n)) - self._stopping()

    def missing(self) -> list[str]:
        """Return the names of the voters that this node is waiting for; empty if it may stop."""
        raft = self._node.raft
        missing = missing_voters(
            raft.id, raft.membership.voters, self._healthy, self._stopping(), self.staying()
        )
        members = [raft.membership.member(node_id) for node_id in missing]
        return sorted(member.name for member in members if member is not None)

    def _stopping(self) -> frozenset[NodeId]:
        hellos = map(self._book.hello_of, self._node.raft.membership.voters)
        return frozenset(hello.node_id for hello in hellos if hello and hello.stopping)


def is_expendable(own: NodeId, voters: Set[NodeId]) -> bool:
    """Return whether ``own`` is a voter and the other voters are numerous enough to form a quorum."""
    return own in voters and len(voters) - 1 >= majority(len(voters))


def missing_voters(
    own: NodeId,
    voters: Set[NodeId],
    healthy: Set[NodeId],
    stopping: Set[NodeId],
    staying: Set[NodeId],
) -> Set[NodeId]:
    """Return the other voters that ``own`` is waiting for, or an empty set if it may stop.

    Args:
        own: The node that wants to stop.
        voters: All voters.
        healthy: The voters that are up and caught up.
        stopping: The voters that announced their shutdown, including those that have since exited.
        staying: The voters that are connected and have not announced a shutdown.
    """
    others = voters - {own}
    if not is_expendable(own, voters) or not staying:
        return frozenset()
    before = {node_id for node_id in stopping if node_id < own}
    available = (healthy & others) - before
    return frozenset() if len(available) >= majority(len(voters)) else others - available
