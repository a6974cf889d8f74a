"""Decides which of two clusters keeps serving when their nodes meet (RC-76, decision 0017). No I/O.

A recovery or a second bootstrap can leave two clusters where the operator wants one. Their logs cannot be
merged, so one must *yield*: it stops serving until an operator intervenes. But clusters also meet by
accident, because addresses are reused and staging is built from copies of production.

Two clusters are *related* if they go back to the same bootstrap. A *successor* was recovered from the other
cluster. A node *lists* a cluster if one of its configured join addresses leads there.

Invariant: a server yields only if all three conditions hold. Otherwise it continues, and reports the
conflict.

A. The other cluster can serve, so that yielding does not leave the clients without a cluster.
B. The other cluster is the one to keep, so that they do not both yield.
C. The operator meant both to be one cluster, or stopping this one loses nothing.

Cases of B (``_is_outranked``):

1. Theirs is our successor. It wins if it was recovered with ``--force``, or once a client has written to it.
   Until then the recovery is *tentative*, and may be a mistake behind a partition, so it wins only if we have
   no leader. Any of our servers may decide this, because a cluster that needed a recovery may have no leader.
2. Ours is their successor. Conversely, we lose only while we are tentative and they have a leader.
3. Otherwise the higher ``rank`` wins. It compares whether a cluster is *used*, which means that it has client
   writes that the other may lack, then the number of voters, the last log index and the cluster ID. Each node
   compares its current rank with an earlier one of the other node. Logs only grow, so two leaders that decide
   concurrently do not both yield, unless one of them removes a voter at that moment.

Cases 2 and 3 are decided only by a node that is *in charge*: a leader or sole voter that has applied all
acknowledged writes. A follower may not know the latest ones.

Cases of C:

4. Each lists the other. One direction is not enough, because it may be an outdated address.
5. They are related, and each side meets one of two conditions: it was recovered from the other, or it has the
   other node as a member, by ID and address. The recovery then ran in place. A node that has moved since may
   be a copy that merely took over the address, so it does not count.
6. We are a single server without join addresses, so case 4 can never apply. A larger cluster lists us and
   has a member with our name and address: we are its first server, and have bootstrapped again on an empty
   volume. We yield even if clients have written to us since.
7. We are a single unused server, so no write is lost. We yield if we were recovered from them. We also yield
   if we list them, unless agents depend on us.

A read replica or agent decides only for itself and holds no unique data, so it needs A, but not B or C. When
it has lost its leader, it yields to a related cluster, provided that the other node has not moved and is at
one of its join addresses, or is one of its members if it has no such addresses.

Example: a, b and c form a cluster. A partition isolates c, and an operator recovers c in place. When the
partition heals, A and case 5 hold on both sides. If no client has written to c, it is tentative, and a and b
have a leader, so c yields (case 2). If a client has, a and b yield (case 1). Had the operator recovered and
used a copy of c at an address that a and b do not know, C would fail, and neither cluster would yield.
"""

from typing import NamedTuple

from kvnode.common.net.cluster_ids import is_related, is_successor


class Standing(NamedTuple):
    """A node's description of its cluster for one node of another cluster. New fields are appended."""

    cluster_id: str
    is_superseded: bool
    """The node has yielded already."""
    is_serving: bool
    """The node is a voter that has a leader and has caught up with it."""
    has_leader: bool
    """The node has a leader, or its cluster may still elect one."""
    is_read_replica: bool
    is_in_charge: bool
    """The node has applied all acknowledged writes, and is the leader or the only voter."""
    is_tentative: bool
    """The cluster was recovered without ``--force``, and no client has written to it since the two
    clusters diverged.
    """
    has_data: bool
    """Clients have written to the cluster, or to one from which it was recovered."""
    voters: int
    last_index: int
    has_found_peer: bool
    """The node has reached the other cluster at the address of a member or at a configured address."""
    lists_peer: bool
    """``--retry-join`` or ``--join-srv`` leads to the other cluster."""
    has_peer_as_member: bool
    """The other node is at the address of a member, and has that member's ID. If the clusters are
    unrelated, it has that member's name instead.
    """
    has_moved: bool = False
    """The cluster was recovered, and the node has run at another address since. It may belong to a copy,
    and have taken over the address of a member.
    """

    @property
    def is_serving_voter(self) -> bool:
        """Whether the node votes in a cluster that has a quorum and has not yielded."""
        return not self.is_superseded and (self.is_serving or self.is_in_charge)

    @property
    def is_used(self) -> bool:
        """Whether the cluster has writes of clients that the other one may lack."""
        return self.has_data and not self.is_tentative

    @property
    def rank(self) -> tuple[bool, int, int, str]:
        """The sort key of the cluster. The higher one keeps serving."""
        return self.is_used, self.voters, self.last_index, self.cluster_id


def must_yield(ours: Standing, theirs: Standing, *, has_addresses: bool, has_agents: bool) -> bool:
    """Return whether this node must stop serving in favor of the other node's cluster.

    Args:
        ours: This node's standing.
        theirs: The other node's standing.
        has_addresses: Whether this node is configured with the address of any other node.
        has_agents: Whether this node's cluster has agents or read replicas.
    """
    if not theirs.is_serving_voter:
        return False  # condition A
    if ours.is_read_replica:
        is_expected = ours.lists_peer if has_addresses else ours.has_peer_as_member
        has_same_origin = is_related(ours.cluster_id, theirs.cluster_id) and not theirs.has_moved
        return is_expected and has_same_origin and not ours.has_leader
    if not _is_outranked(ours, theirs):
        return False  # condition B
    if _are_configured_as_one(ours, theirs):
        return True  # cases 4 and 5
    if ours.voters > 1 or not ours.is_in_charge:
        return False  # the remaining cases are for a single server
    if not has_addresses and theirs.lists_peer and theirs.has_peer_as_member and theirs.voters > 1:
        return True  # case 6: the server that the others join has bootstrapped again
    # Case 7: an unused server yields even if the other cluster does not list it.
    is_stray = is_successor(ours.cluster_id, theirs.cluster_id) or (
        ours.lists_peer and not has_agents
    )
    return is_stray and not ours.is_used


def _are_configured_as_one(ours: Standing, theirs: Standing) -> bool:
    """Return whether the operator meant both to be one cluster, as opposed to a reused address or a copy."""
    if ours.lists_peer and theirs.lists_peer:
        return True
    # The recovery ran on a member of the old cluster, or two recoveries ran on each other's members.
    return is_related(ours.cluster_id, theirs.cluster_id) and all(
        (one.has_peer_as_member and not other.has_moved)
        or is_successor(one.cluster_id, other.cluster_id)
        for one, other in ((ours, theirs), (theirs, ours))
    )


def _is_outranked(ours: Standing, theirs: Standing) -> bool:
    """Return whether the other cluster would be the one to keep, if both were meant to be one."""
    if is_successor(theirs.cluster_id, ours.cluster_id):
        return not theirs.is_tentative or (theirs.is_serving and not ours.has_leader)
    if not ours.is_in_charge:
        return False  # a follower's view may be outdated, so its leader decides
    if is_successor(ours.cluster_id, theirs.cluster_id):
        return ours.is_tentative and theirs.is_serving
    return theirs.rank > ours.rank
