"""Limits and timeouts of the transport. The defaults suit nodes in one data center."""

from dataclasses import dataclass

from kvnode.server.core.wire_limits import ADDRESS_REQUESTS_MAX, FRAME_BYTES_MAX, UNSENT_BYTES_MAX

MIB = 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class TransportSettings:
    """Transport limits and timeouts. Limits are per connection unless stated otherwise."""

    frame_bytes_max: int = FRAME_BYTES_MAX
    """Maximum size of a frame after the handshake."""
    fast_bytes_max: int = 1 * MIB
    """Raft messages are dropped while a fast lane has more unsent bytes than this (RC-68)."""
    bulk_bytes_max: int = UNSENT_BYTES_MAX
    """Above this many unsent bytes, a bulk lane drops Raft messages and rejects requests with
    ``Overloaded``. The buffer can exceed the limit by one frame.
    """
    requests_max: int = 4096
    """Maximum number of pending requests, enforced by both the sender and the receiver."""
    address_requests_max: int = ADDRESS_REQUESTS_MAX
    """Maximum number of concurrent ``request_address`` calls per node."""
    accepted_max: int = 512
    """Maximum number of incoming connections per node."""
    strangers_max: int = 128
    """Maximum number of incoming connections without a ``Hello``. Above it, the oldest is closed."""
    handshakes_max: int = 128
    """Maximum number of concurrent incoming TLS handshakes. Above it, the oldest is canceled."""
    resolve_timeout_s: float = 2.0
    connect_timeout_s: float = 1.0
    """Timeout per IP address. A peer's candidate addresses are tried in parallel."""
    greet_timeout_s: float = 2.0
    backoff_min_s: float = 0.05
    backoff_max_s: float = 2.0
    """Range of the jittered exponential backoff between dials. A connection from the peer resets it."""
    sweep_s: float = 0.05
    """Deadlines within this time of a check share the next one."""
    ping_s: float = 1.0
    silent_pings_max: int = 4
    """A connection is dead after more silent ping intervals than this. They are counted by the local
    timer, so a pause of this process closes no connection.
    """
    bulk_silent_pings_max: int = 15
    """Replaces ``silent_pings_max`` on bulk and snapshot lanes, where queued data can delay a ping. A
    shrinking write buffer counts as activity, and the bulk lane is also closed when the fast lane
    breaks.
    """
    snapshot_window: int = 64
    """Maximum number of unacknowledged snapshot chunks."""
    snapshot_window_bytes: int = 8 * MIB
    """No further chunk is sent while this many bytes are unacknowledged."""
    snapshot_stall_s: float = 30.0
    """Timeout for one step of a snapshot stream, such as reading a chunk or receiving an
    acknowledgement.
    """
    snapshot_commit_s: float = 120.0
    """Timeout for the receiver to make the whole snapshot durable."""
