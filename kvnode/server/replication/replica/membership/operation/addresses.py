"""Candidate addresses of peers. An address is only a hint, never an identity (RC-53).

The sources, in order of preference:

1. Discovered addresses whose host is named after the member.
2. The address in the peer's latest ``Hello``, received directly or relayed by another node. Relaying is
   the only way for two nodes to reconnect if both moved while they were disconnected.
3. The address stored in the membership when the peer joined.
4. Any other discovered address.

Dialing the wrong node is harmless, because the handshake detects it.
"""

from collections import OrderedDict
from collections.abc import Iterable
from itertools import islice
from typing import NamedTuple

from kvnode.common.net.cluster_ids import are_different
from kvnode.server.core.raft.types import Member, Membership, NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.node import NodeContext

CANDIDATES_MAX = 16
KNOWN_MAX = 1024
RECENTLY_SEEN_MAX = 16


def host_label(address: str) -> str:
    """Return the first label of the host, such as ``kvnode-1`` for ``kvnode-1.kvnode.default.svc:8300``."""
    return address.rsplit(":", 1)[0].split(".", 1)[0]


class AddressBook:
    """A size-limited record of where peers were last seen."""

    def __init__(self) -> None:
        self._heard: OrderedDict[NodeId, Hello] = OrderedDict()
        self._relayed: OrderedDict[NodeId, tuple[int, str]] = OrderedDict()
        """Boot numbers and addresses relayed by other nodes, if they are newer than ``_heard``."""
        self._displaced: dict[tuple[NodeId, str], Hello] = {}
        """Each ``Hello`` that another cluster's node with the same ID has replaced, by node and cluster."""
        self.seeds: list[str] = []
        """The latest addresses from discovery, in their original order."""

    def learn_seeds(self, addresses: Iterable[str]) -> None:
        """Replace ``seeds``."""
        self.seeds = list(addresses)

    def learn(self, hello: Hello) -> bool:
        """Record a peer's ``Hello`` and return whether it differs from the previous one."""
        known = self._heard.pop(hello.node_id, None)
        self._heard[hello.node_id] = hello
        has_room = len(self._displaced) < KNOWN_MAX
        if known is not None and has_room and are_different(known.cluster_id, hello.cluster_id):
            self._displaced[known.node_id, known.cluster_id] = known
        if len(self._heard) > KNOWN_MAX:
            self._heard.popitem(last=False)
        relayed = self._relayed.get(hello.node_id)
        if relayed is not None and relayed[0] <= hello.boot:
            del self._relayed[hello.node_id]
        return known is None or known != hello

    def forget_other_clusters(self, cluster_id: str) -> None:
        """Drop the nodes of other clusters, which an empty node accepts.

        A recovered copy has the ID of a member, so its address would pass for that member's (RC-76). The
        member's own ``Hello`` is restored, because a connected member does not repeat it.
        """
        displaced, self._displaced = self._displaced, {}
        for node_id, hello in list(self._heard.items()):
            if are_different(hello.cluster_id, cluster_id):
                del self._heard[node_id]
                if (member := displaced.get((node_id, cluster_id))) is not None:
                    self._heard[node_id] = member

    def learn_address(self, node_id: NodeId, boot: int, address: str) -> bool:
        """Record an address relayed by another node, and return whether it is newer than the known one."""
        direct, relayed = self._heard.get(node_id), self._relayed.get(node_id)
        if (direct is not None and direct.boot >= boot) or (
            relayed is not None and relayed[0] >= boot
        ):
            return False
        self._relayed[node_id] = boot, address
        if len(self._relayed) > KNOWN_MAX:
            self._relayed.popitem(last=False)
        return True

    def hello_of(self, node_id: NodeId) -> Hello | None:
        """Return the latest ``Hello`` received from a node, if any."""
        return self._heard.get(node_id)

    def recently_seen(self, cluster_id: str) -> frozenset[NodeId]:
        """Return the most recently seen nodes of a cluster, even if they are not in the local
        membership.
        """
        hellos = (hello for hello in reversed(self._heard.values()) if hello.cluster_id)
        last = islice(hellos, RECENTLY_SEEN_MAX)
        return frozenset(hello.node_id for hello in last if hello.cluster_id == cluster_id)

    def address(self, member: Member) -> str:
        """Return a member's most recent known address, for display."""
        hello = self._heard.get(member.node_id)
        return hello.address if hello is not None and hello.address else member.address

    def candidates(self, node_id: NodeId, membership: Membership, own: str) -> tuple[str, ...]:
        """Return the distinct addresses to try for a node, best first, excluding this node's ``own``
        address.
        """
        return self.all_candidates([node_id], membership, own)[node_id]

    def all_candidates(
        self, node_ids: Iterable[NodeId], membership: Membership, own: str
    ) -> dict[NodeId, tuple[str, ...]]:
        """Return the ``candidates`` of several nodes in one pass."""
        members = {member.node_id: member for member in membership.members}
        seeds = self._seeds_with_owners(membership)
        return {
            node_id: self._candidates(node_id, members.get(node_id), seeds, own)
            for node_id in node_ids
        }

    def _candidates(
        self, node_id: NodeId, member: Member | None, seeds: list[_Seed], own: str
    ) -> tuple[str, ...]:
        found: list[str] = []
        if member is not None:
            found += [seed.address for seed in seeds if seed.label == member.name]
        if node_id in self._relayed:
            found.append(self._relayed[node_id][1])
        hello = self._heard.get(node_id)
        if hello is not None:
            found.append(hello.address)
        if member is not None:
            found.append(member.address)
            found += [seed.address for seed in seeds if seed.may_be(member)]
        unique = dict.fromkeys(address for address in found if address and address != own)
        return tuple(unique)[:CANDIDATES_MAX]

    def _seeds_with_owners(self, membership: Membership) -> list[_Seed]:
        names = {member.name for member in membership.members}
        heard_at: dict[str, set[NodeId]] = {}
        for member in membership.members:
            if member.node_id in self._heard:
                heard_at.setdefault(self.address(member), set()).add(member.node_id)
        labels = [(seed, host_label(seed)) for seed in self.seeds]
        return [
            _Seed(seed, label, label in names, heard_at.get(seed, set())) for seed, label in labels
        ]


class _Seed(NamedTuple):
    """A discovered address and the members known to be listening there."""

    address: str
    label: str
    is_name: bool
    """Whether the label is a member's name."""
    heard: set[NodeId]

    def may_be(self, member: Member) -> bool:
        """Whether the address could be ``member``'s, because it is not known to belong to another
        member.
        """
        is_named_after_another = self.is_name and self.label != member.name
        return not is_named_after_another and self.heard <= {member.node_id}


def current_address(node: NodeContext, book: AddressBook, member: Member) -> str:
    """Return a member's current address, for display and for the catalog.

    A node receives no ``Hello`` from itself, so its own address comes from the transport.
    """
    own = member.node_id == node.raft.id
    return node.transport.hello.address if own else book.address(member)
