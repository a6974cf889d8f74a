"""Spreads the cluster's checks over the live servers by rendezvous hashing.

Every server computes the same assignment from the leader's list. When a server leaves the list, only its own
checks move. Servers of different versions must agree, so the hash must not change without a feature level.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b

from kvnode.store.encoding.catalog import Check, fold


def prober_of(check: Check, probers: Sequence[str]) -> str:
    """Return the server that runs one of the cluster's checks. ``probers`` must not be empty."""
    return max(
        probers, key=lambda name: blake2b(fold(name, check.check_id), digest_size=8).digest()
    )
