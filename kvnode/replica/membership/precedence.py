"""Decides which of two clusters keeps serving when their nodes meet (RC-76, decision 0017). No I/O.

Each node decides only whether it must yield itself, by comparing its current standing with an earlier
one of the other node. Logs only grow, so two leaders that decide concurrently do not both yield.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from kvnode.net.cluster_ids import is_related, is_successor


class Standing(NamedTuple):
    """A node's description of its cluster for one node of another cluster. New fields are appended."""

    cluster_id: str
    is_superseded: bool
    """The node has yielded already."""
    is_serving: bool
    """The node is a voter that has a leader and has caught up with it."""
    has_leader: bool
    is_read_replica: bool
    is_in_charge: bool
    """The node is the leader, or it is the only voter and is about to become the leader."""
    is_tentative: bool
    """The cluster was recovered without ``--force``, has one voter, and has changed no key or session."""
    has_data: bool
    """Clients have written keys or registered services."""
    voters: int
    last_index: int
    has_found_peer: bool
    """The node has reached the other cluster at the address of a member or at a configured address."""
    lists_peer: bool
    """``--retry-join`` or ``--join-srv`` leads to the other cluster."""
    has_peer_name: bool
    """A member has the other node's name."""

    @staticmethod
    def parse(payload: Any) -> Standing | None:
        """Parse a peer's standing, or return None if it is malformed."""
        types = (str, bool, bool, bool, bool, bool, bool, bool, int, int, bool, bool, bool)
        fields = payload[: len(types)] if isinstance(payload, (list, tuple)) else ()
        return Standing(*fields) if tuple(map(type, fields)) == types else None

    @property
    def rank(self) -> tuple[bool, int, int, str]:
        """The sort key of the cluster. The higher one keeps serving."""
        is_used = self.has_data and not self.is_tentative
        return is_used, self.voters, self.last_index, self.cluster_id


def must_yield(ours: Standing, theirs: Standing) -> bool:
    """Return whether this node must stop serving in favor of the other node's cluster."""
    if theirs.is_superseded:
        return False
    serves_alone = theirs.is_serving and not ours.has_leader
    if is_successor(theirs.cluster_id, ours.cluster_id):
        return ours.has_found_peer and (serves_alone or not theirs.is_tentative)
    if ours.is_read_replica:  # the operator may have repeated a recovery from the same copy
        return (
            serves_alone and ours.has_found_peer and is_related(ours.cluster_id, theirs.cluster_id)
        )
    if not ours.is_in_charge:
        return False  # a follower's view may be outdated, so its leader decides
    if is_successor(ours.cluster_id, theirs.cluster_id):
        return ours.is_tentative and theirs.is_serving
    has_quorum = theirs.is_serving or theirs.is_in_charge
    return has_quorum and _are_configured_as_one(ours, theirs) and theirs.rank > ours.rank


def _are_configured_as_one(ours: Standing, theirs: Standing) -> bool:
    """Return whether the operator meant both to be one cluster, as opposed to one wrong address."""
    if is_related(ours.cluster_id, theirs.cluster_id):
        return ours.has_found_peer
    if ours.voters > 1:
        return ours.lists_peer and theirs.lists_peer
    # The node that the others join often has no addresses of its own.
    return ours.lists_peer or (theirs.lists_peer and theirs.has_peer_name and theirs.voters > 1)
