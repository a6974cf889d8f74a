"""Decides which of two clusters keeps serving when their nodes meet (RC-76, decision 0017). No I/O.

Each node decides only whether it must yield itself, by comparing its current standing with an earlier
one of the other node. Logs only grow, so two leaders that decide concurrently do not both yield.
"""

from __future__ import annotations

from typing import NamedTuple

from kvnode.net.cluster_ids import is_related, is_successor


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
        return False
    if (
        ours.is_read_replica
    ):  # it decides only for itself, and rejoins through its configured addresses
        is_expected = ours.lists_peer if has_addresses else ours.has_peer_as_member
        is_kin = is_related(ours.cluster_id, theirs.cluster_id) and not theirs.has_moved
        return is_expected and is_kin and not ours.has_leader
    if not _is_outranked(ours, theirs):
        return False
    if _are_configured_as_one(ours, theirs):
        return True
    if ours.voters > 1 or not ours.is_in_charge:
        return False
    if not has_addresses and theirs.lists_peer and theirs.has_peer_as_member and theirs.voters > 1:
        return True  # the server that the others join has bootstrapped again
    # A server that nothing depends on yields on its own evidence.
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
