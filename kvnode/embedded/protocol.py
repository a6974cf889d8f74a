"""The messages between an application and the process of its embedded node.

The node writes JSON lines to its standard error: log events and status reports. The application writes single
bytes to the node's standard input.
"""

from typing import Final, NamedTuple

FLAGS_VARIABLE: Final = "_KVNODE_EMBEDDED_FLAGS"
"""Holds the node's flags, which may contain secrets."""

ALIVE: Final = b"."
"""The response to a status report."""
STOP: Final = b"s"
STOP_AFTER_QUORUM: Final = b"q"
"""Stop once the other nodes have a quorum without this one."""


class StatusReport(NamedTuple):
    """The node's view of the cluster."""

    http_port: int = 0
    leader_address: str = ""
    """The peer address of the leader, or empty."""
    is_leader: bool = False
    valid_until: float = 0.0
    """The ``time.monotonic()`` after which the report is outdated. All processes share this clock."""
