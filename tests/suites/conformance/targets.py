"""The node that a conformance test runs against."""

from typing import NamedTuple

from tests.support.replicas import ObservedReplica


class Target(NamedTuple):
    """The node that a test sends requests to."""

    host: str
    port: int
    replica: ObservedReplica | None


TTL_MIN_MS = 500
"""The ``session_ttl_min`` of every target, low enough that no test waits twenty seconds."""
