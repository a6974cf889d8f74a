"""Whom to stay connected with, and looking for those who cannot be reached (RC-53, RC-56)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvnode.errors import KvnodeError, RemoteProtocolError
from kvnode.ports import Done, Hello
from kvnode.raft.types import Membership, NodeId
from kvnode.replica.membership.addresses import AddressBook
from kvnode.replica.membership.bootstrap import Pledge
from kvnode.replica.node import Node

WHERE_MAX = 64
"""Nodes asked for in one question."""
WHERE_TIMEOUT_S = 1.0


class PeerFinder:
    """Keeps the transport's list of peers and their candidate addresses true."""

    def __init__(
        self, node: Node, book: AddressBook, discover: Callable[[Done[list[str]]], None]
    ) -> None:
        """Know nobody."""
        self._node = node
        self._book = book
        self._discover = discover
        self._looking = False
        self._next_look = 0.0
        self._peers: dict[NodeId, tuple[str, ...]] = {}

    def on_hello(self, hello: Hello) -> None:
        """A peer introduced itself, perhaps from a new address."""
        if self._book.learn(hello):
            self.refresh()

    def look(self, now: float) -> None:
        """While a member cannot be reached, ask the others and discovery for addresses (RC-53)."""
        node = self._node
        if self._looking or now < self._next_look or not node.cluster_id:
            return
        connected = node.transport.connected()
        membership = node.raft.membership
        needed = [n for n in self._peers if membership.member(n) is not None] or list(self._peers)
        missing = [peer for peer in needed if not connected.get(peer)]
        if needed and not missing:
            return
        self._ask(missing, [peer for peer in needed if connected.get(peer)])
        if not node.settings.has_discovery:
            self._next_look = now + self._pause()
            return
        self._looking = True

        def found(addresses: list[str] | None, _error: KvnodeError | None) -> None:
            self._looking = False
            self._next_look = node.scheduler.time() + self._pause()
            if addresses and not node.stopped:
                self._book.seeds = list(addresses)
                self.refresh()
                self._ask_to_join_again(addresses)

        self._discover(found)

    def _ask_to_join_again(self, addresses: list[str]) -> None:
        """A node that was let in and has not heard of anybody since asks to be let in again.

        Its log is empty, so it knows no member to dial, and was removed perhaps before anybody dialled it:
        whoever is asked says so (RC-47). For a member the answer changes nothing.
        """
        node = self._node
        if node.raft.membership.members or any(node.transport.connected().values()):
            return
        address = node.rng.choice(addresses)
        payload = join_request(node)
        timeout = node.settings.leader_wait_s
        node.transport.request_address(
            address, "join", payload, timeout, lambda _value, _error: None
        )

    def _pause(self) -> float:
        return self._node.settings.discovery_interval_s * (1 + 2 * self._node.rng.random())

    def _ask(self, missing: list[NodeId], connected: list[NodeId]) -> None:
        """Ask one of those we see where those are that we do not see: it may have heard from them."""
        node = self._node
        if not missing or not connected:
            return

        def answered(value: Any, error: KvnodeError | None) -> None:
            if error is None and not node.stopped and _take(self._book, missing, value):
                self.refresh()

        payload = [str(peer) for peer in missing[:WHERE_MAX]]
        asked = node.rng.choice(connected)
        node.transport.request(asked, "where", payload, WHERE_TIMEOUT_S, answered)

    def refresh(self) -> None:
        """Tell the transport whom to stay connected with, and where they may be found."""
        node = self._node
        membership = node.raft.membership
        wanted = set(membership.voters | membership.learners)
        pledge = own_pledge(node)
        if pledge is not None:
            wanted |= {member.node_id for member in pledge.members}
            membership = Membership(members=pledge.members)
        else:
            # Our membership may be old, or not there yet: a leader, or a candidate, that we do not know
            # as a member needs our answers all the same (RC-20). Those who were removed do not; but a
            # removal that is not committed may be one that just this leader is going to take back (RC-42).
            log = node.raft.log
            removed = log.membership_at(log.commit_index).removed
            wanted |= self._book.seen_lately(node.cluster_id) - frozenset(removed)
        if node.raft.id in membership.read_replicas:
            # They have nothing to tell each other, and a hundred would keep ten thousand connections.
            wanted -= membership.read_replicas
        wanted.discard(node.raft.id)
        own = node.transport.hello.address
        peers = self._book.all_candidates(sorted(wanted), membership, own)
        if peers != self._peers:
            self._peers = peers
            node.transport.set_peers(peers)


def own_pledge(node: Node) -> Pledge | None:
    """The promise that this node has given to a cluster that is being founded, if any."""
    text = node.identity.record.pledge
    return Pledge.decode(text) if text else None


def join_request(node: Node) -> list[Any]:
    """What a node says when it asks to be let in; see ``requests.service``."""
    member: list[Any] = list(node.own_member())
    return [*member, True] if node.settings.read_replica else member


def serve_where(book: AddressBook, _sender: Hello, payload: Any, done: Done[Any]) -> None:
    """Answer a member with id, boot number and address of the nodes it asks for that were heard of here."""
    if (
        not isinstance(payload, (list, tuple))
        or len(payload) > WHERE_MAX
        or not all(isinstance(node, str) for node in payload)
    ):
        done(None, RemoteProtocolError("a question about addresses has the wrong form"))
        return
    heard = [book.hello_of(NodeId(node)) for node in payload]
    done([[hello.node_id, hello.boot, hello.address] for hello in heard if hello is not None], None)


def _take(book: AddressBook, asked: list[NodeId], answer: Any) -> bool:
    """Note what another node heard; what does not answer the question is dropped. Returns news."""
    news = False
    for row in answer if isinstance(answer, (list, tuple)) else ():
        match row:
            case [str(node), int(boot), str(address)] if node in asked and 0 < len(address) <= 512:
                news |= book.learn_address(NodeId(node), boot, address)
            case _:
                continue
    return news
