"""Majority arithmetic, as pure functions."""

from collections.abc import Mapping
from enum import Enum

from kvnode.server.core.raft.types import Index, NodeId


class VoteResult(Enum):
    """Outcome of an election or pre-vote so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(count: int) -> int:
    """Return the smallest number that is more than half of ``count`` (>= 1): 2 of 3, 3 of 4."""
    assert count >= 1, "an empty voter set has no majority"
    return count // 2 + 1


def majority_index(voters: frozenset[NodeId], match_index: Mapping[NodeId, Index]) -> Index:
    """Return the highest index that is durable on a majority of ``voters``.

    Args:
        voters: The voting members. Must not be empty.
        match_index: Highest durable index per member. A missing member counts as 0.

    Returns:
        The index, or 0 if no entry is on a majority. After a leader change it can be lower than an
        earlier result, so the caller keeps the maximum. The entry can be *committed* only if it also
        belongs to the leader's term, which the caller checks (Raft §5.4.2).
    """
    indexes = sorted((match_index.get(voter, Index(0)) for voter in voters), reverse=True)
    return indexes[majority(len(voters)) - 1]


def vote_result(voters: frozenset[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    """Tally an election or pre-vote. Votes from nodes outside ``voters`` are ignored."""
    needed = majority(len(voters))
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    if granted >= needed:
        return VoteResult.WON
    open_votes = sum(1 for voter in voters if voter not in votes)
    return VoteResult.PENDING if granted + open_votes >= needed else VoteResult.LOST


def has_majority(voters: frozenset[NodeId], nodes: frozenset[NodeId]) -> bool:
    """Whether ``nodes`` contains a majority of ``voters``. An empty set has none."""
    return 2 * len(voters & nodes) > len(voters)
