"""Spreads the cluster's checks over the live servers by rendezvous hashing.

Every server computes the same assignment from the leader's list. When a server leaves the list, only its own
checks move. Servers of different versions must agree, so the hash must not change without a feature level.
"""

from collections.abc import Sequence
from hashlib import blake2b

from kvnode.server.core.catalog.check_kinds import (
    PROBED_TYPES,
)
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check, fold


def is_run(check: Check) -> bool:
    """Whether a node must run a check, as opposed to a client that reports its status."""
    return check.is_local and (check.type in PROBED_TYPES or check.type in ("alias", "script"))


def is_confirmable(check: Check) -> bool:
    """Whether any server can probe a check. The target of a node's own check may be local to that node."""
    return check.is_local and check.node == CLUSTER_NODE and check.type in PROBED_TYPES


def prober_of(check: Check, probers: Sequence[str]) -> str:
    """Return the server that runs one of the cluster's checks. ``probers`` must not be empty."""
    return max(
        probers, key=lambda name: blake2b(fold(name, check.check_id), digest_size=8).digest()
    )
