"""Decides whether this node's clients would be better served by another node.

Each server announces in its handshake whether it is unfit. If all voters are, a load balancer has no ready
server left, so a client whose connection is closed could not return for the requests that still work.
"""

from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.replica.isolation import Isolation
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.membership.operation.lag import LagMonitor
from kvnode.server.replication.replica.node import NodeContext


class Fitness:
    """Compares this node's ability to serve clients with that of the voters."""

    def __init__(
        self, node: NodeContext, book: AddressBook, lag: LagMonitor, isolation: Isolation
    ) -> None:
        self._node = node
        self._book = book
        self._lag = lag
        self._isolation = isolation

    @property
    def is_unfit(self) -> bool:
        """Whether the node is cut off, lags, or is not a running member."""
        is_lagging = not self._lag.start_index or bool(self._lag.problem)
        return is_lagging or self._isolation.is_isolated or not self._node.life.is_running

    def announce(self) -> None:
        """Update the handshake, if this node is a server with an HTTP port.

        Nobody reads an agent's fitness, and a change on hundreds of agents would keep the servers busy.
        """
        transport = self._node.transport
        has_readers = transport.hello.http_address and not self._node.is_read_replica
        if has_readers and transport.hello.is_unfit != self.is_unfit:
            transport.hello = transport.hello._replace(is_unfit=self.is_unfit)

    def unfit_voters(self) -> set[NodeId]:
        """Return the other voters that are known to be unfit. An unreachable one may be serving."""
        connected = self._node.transport.connected()
        hellos = [self._book.hello_of(v) for v in self._other_voters if connected.get(v)]
        return {hello.node_id for hello in hellos if hello is not None and hello.is_unfit}

    @property
    def should_shed_clients(self) -> bool:
        """Whether this node is unfit, and another one may serve its clients better."""
        if not self.is_unfit:
            return False
        return not self._node.life.is_running or self.unfit_voters() != self._other_voters

    @property
    def _other_voters(self) -> frozenset[NodeId]:
        raft = self._node.raft
        return raft.membership.voters - {raft.id}
