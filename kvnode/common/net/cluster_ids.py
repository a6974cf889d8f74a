"""The IDs of recovered clusters.

``kvnode operator recover`` gives the survivor a new cluster ID, so that it and the old nodes reject each
other. The new ID is the old one with a random suffix. Every handshake carries the cluster ID, so
any two nodes know whether one's cluster was recovered from the other's.
"""

import secrets
from typing import Final

_SEPARATOR: Final = "+"


def new_successor_id(cluster_id: str) -> str:
    """Return a new ID for a cluster that is recovered from the data of ``cluster_id``."""
    return f"{cluster_id}{_SEPARATOR}{secrets.token_hex(4)}"


def is_successor(candidate: str, cluster_id: str) -> bool:
    """Return whether ``candidate`` was recovered from ``cluster_id``, by one recovery or by several."""
    return bool(cluster_id) and candidate.startswith(cluster_id + _SEPARATOR)


def is_same_or_successor(candidate: str, cluster_id: str) -> bool:
    """Return whether ``candidate`` is the cluster ``cluster_id``, or was recovered from it."""
    return candidate == cluster_id or is_successor(candidate, cluster_id)


def predecessor_of(cluster_id: str) -> str:
    """Return the ID of the cluster from which this one was recovered, or an empty string."""
    return cluster_id.rpartition(_SEPARATOR)[0]


def is_related(one: str, other: str) -> bool:
    """Return whether two clusters go back to the same bootstrap."""
    return one.partition(_SEPARATOR)[0] == other.partition(_SEPARATOR)[0]


def are_different(one: str, other: str) -> bool:
    """Return whether the IDs name two clusters. An empty ID means that a node has no cluster yet."""
    return bool(one and other) and one != other
