"""Decides which peers to stay connected to, and searches for unreachable ones (RC-53, RC-56)."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Membership, NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.membership.joining.admission import JOIN, JoinRequest
from kvnode.server.replication.replica.membership.joining.bootstrap import Pledge
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.methods import Audience, PeerMethod, array_of
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address

WHERE_MAX = 64
"""Maximum number of nodes in one ``where`` request."""
WHERE_TIMEOUT_S = 1.0


class _Location(NamedTuple):
    node_id: NodeId
    boot: int
    address: str


WHERE: Final = PeerMethod(
    "where", Audience.MEMBERS, array_of(NodeId, 0, WHERE_MAX), array_of(_Location | None, 0)
)


class PeerFinder:
    """Keeps the transport's peers and their candidate addresses up to date."""

    def __init__(
        self, node: NodeContext, book: AddressBook, discover: Callable[[Done[list[str]]], None]
    ) -> None:
        self._node = node
        self._book = book
        self._discover = discover
        self._discovering = False
        self._next_search_at = 0.0
        self._peers: dict[NodeId, tuple[str, ...]] = {}
        self._pledge: Pledge | None = None
        """The latest pledge of this process, even if the node has joined a cluster since."""
        node.serve(WHERE, self.serve_where)

    def on_hello(self, hello: Hello) -> None:
        """Record a peer's ``Hello``, which may contain a new address."""
        if self._book.learn(hello):
            self.refresh()
            for listener in self._node.events.peer_changed:
                listener()

    def poll(self, now: float) -> None:
        """While a member is unreachable, ask the other members and discovery for addresses (RC-53)."""
        node = self._node
        if self._discovering or now < self._next_search_at or not node.cluster_id:
            return
        connected = node.transport.connected()
        membership = node.raft.membership
        needed = [n for n in self._peers if membership.member(n) is not None] or list(self._peers)
        missing = [peer for peer in needed if not connected.get(peer)]
        if needed and not missing and membership.members:
            return
        self._request_addresses(missing, [peer for peer in needed if connected.get(peer)])
        if not node.settings.has_discovery:
            self._next_search_at = now + self._pause()
            return
        self._discovering = True

        def on_discovered(addresses: list[str] | None, _error: KvnodeError | None) -> None:
            self._discovering = False
            self._next_search_at = node.scheduler.time() + self._pause()
            if addresses and not node.stopped:
                self._book.learn_seeds(addresses)
                self.refresh()
                self._repeat_join_request(addresses)

        self._discover(on_discovered)

    def _repeat_join_request(self, addresses: list[str]) -> None:
        """Repeat the join request if this node was admitted but no leader has contacted it since.

        Its log is empty, so it knows no member to dial. It may have been removed before any member
        dialed it, in which case the contacted node reports that (RC-47). If it is still a member, the
        request has no effect.
        """
        node = self._node
        if node.raft.membership.members or node.raft.leader_id is not None:
            return
        address = node.rng.choice(addresses)
        payload = join_request(node, read_replica=node.settings.read_replica)
        timeout = node.settings.leader_wait_s
        call_address(node.transport, address, JOIN, payload, timeout, lambda _value, _error: None)

    def _pause(self) -> float:
        return self._node.settings.discovery_interval_s * (1 + 2 * self._node.rng.random())

    def _request_addresses(self, missing: list[NodeId], connected: list[NodeId]) -> None:
        """Ask a random connected peer for the addresses of the unreachable ones."""
        node = self._node
        if not missing or not connected:
            return

        def on_response(
            rows: Sequence[_Location | None] | None, _error: KvnodeError | None
        ) -> None:
            if rows and not node.stopped and _learn_addresses(self._book, missing, rows):
                self.refresh()

        payload = missing[:WHERE_MAX]
        target = node.rng.choice(connected)
        node.peers.call(target, WHERE, payload, WHERE_TIMEOUT_S, on_response)

    def serve_where(
        self, _sender: Hello, nodes: Sequence[NodeId], done: Done[Sequence[_Location]]
    ) -> None:
        """Respond with the ID, boot number and address of each requested node that is known."""
        hellos = filter(None, map(self._book.hello_of, nodes))
        done([_Location(hello.node_id, hello.boot, hello.address) for hello in hellos], None)

    def refresh(self) -> None:
        """Pass the current peers and their candidate addresses to the transport."""
        node = self._node
        membership = node.raft.membership
        wanted = set(membership.voters | membership.learners)
        pledge = own_pledge(node)
        if pledge is not None:
            self._pledge = pledge
            wanted |= {member.node_id for member in pledge.members}
            membership = Membership(members=pledge.members)
        else:
            # The local membership may be stale or missing, and a leader or candidate that is not in it
            # still needs responses (RC-20). Removed nodes are excluded only once the removal is
            # committed, because that same leader may be about to roll it back (RC-42).
            log = node.raft.log
            removed = log.membership_at(log.commit_index).removed
            wanted |= self._book.recently_seen(node.cluster_id) - frozenset(removed)
            # The bootstrapper's connection may predate the cluster, so that its ``Hello`` names none. It
            # cannot win the first election without responses.
            kept = self._pledge
            if kept is not None and kept.cluster_id == node.cluster_id and not membership.members:
                wanted.add(kept.bootstrapper)
                membership = Membership(members=kept.members)
        if node.raft.id in membership.read_replicas:
            # Read replicas do not talk to each other; a hundred would need ten thousand connections.
            wanted -= membership.read_replicas
        wanted.discard(node.raft.id)
        own = node.transport.hello.address
        peers = self._book.all_candidates(sorted(wanted), membership, own)
        if peers != self._peers:
            self._peers = peers
            node.transport.set_peers(peers)


def own_pledge(node: NodeContext) -> Pledge | None:
    """Return this node's pledge to a cluster that is being bootstrapped, if any."""
    text = node.identity.record.pledge
    return Pledge.decode(text) if text else None


def join_request(node: NodeContext, *, read_replica: bool) -> JoinRequest:
    """Return the payload of this node's join request; see ``admission``."""
    member = node.own_member()
    return JoinRequest(member.node_id, member.name, member.address, read_replica)


def _learn_addresses(
    book: AddressBook, queried: list[NodeId], rows: Sequence[_Location | None]
) -> bool:
    """Record the valid, requested rows of a ``where`` response, and return whether any was new."""
    changed = False
    for row in rows:
        if row is not None and row.node_id in queried and 0 < len(row.address) <= 512:
            changed |= book.learn_address(row.node_id, row.boot, row.address)
    return changed
