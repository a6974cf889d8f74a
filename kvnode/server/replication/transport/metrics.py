"""Transport counters, and a rate limiter for log lines."""

from collections import OrderedDict
from collections.abc import Container
from dataclasses import dataclass, field

from kvnode.server.core.raft.types import NodeId

PEERS_MAX = 1024
LOGGED_MAX = 256


@dataclass(slots=True)
class PeerCounters:
    """Traffic with one peer since startup, in both directions and on all lanes."""

    frames_out: int = 0
    bytes_out: int = 0
    frames_in: int = 0
    bytes_in: int = 0
    dropped: int = 0
    """Raft messages that were not sent because the lane was down or full."""
    connects: int = 0
    """Successful outgoing connections. More than one per lane indicates reconnects."""
    disconnects: int = 0
    rtt_s: float = 0.0
    """Latest round-trip time of a ping on the fast lane; 0 before the first."""


@dataclass(slots=True)
class TransportMetrics:
    """Counters of one transport. They can be read at any time and are never reset."""

    accepted: int = 0
    refused: int = 0
    """Handshakes rejected by this node or by a peer."""
    secret_refused: int = 0
    """Handshakes in which the peer did not prove the peer secret."""
    tls_refused: int = 0
    """Connections rejected for missing TLS, an invalid certificate or a certificate for another host."""
    protocol_errors: int = 0
    strangers_dropped: int = 0
    """Connections closed before the handshake, because of a connection limit or a timeout."""
    messages_foreign: int = 0
    """Raft messages ignored because the sender belongs to another cluster."""
    identity_conflicts: int = 0
    """Handshakes from a second process with a node's id, or from an old copy of its volume (RC-52, RC-54)."""
    requests_timed_out: int = 0
    snapshots_sent: int = 0
    snapshots_received: int = 0
    peers: dict[NodeId, PeerCounters] = field(default_factory=dict)
    """Counters of configured peers and of nodes that have connected; at most ``PEERS_MAX``."""
    configured: Container[NodeId] = ()
    """The peers that the transport stays connected to."""

    def peer(self, node_id: NodeId) -> PeerCounters:
        """Return a peer's counters, creating them on first use.

        At ``PEERS_MAX``, the oldest are dropped, and those of configured peers last.
        """
        counters = self.peers.get(node_id)
        if counters is None:
            if len(self.peers) >= PEERS_MAX:
                del self.peers[min(self.peers, key=self.configured.__contains__)]
            counters = self.peers[node_id] = PeerCounters()
        return counters


class LogLimiter:
    """Allows one log line per key and interval, and tracks at most ``LOGGED_MAX`` keys.

    With more keys, the oldest is evicted. A flood from many addresses could then log one line per new
    address, so ``total_per_interval`` limits the overall rate too.
    """

    __slots__ = ("_count", "_interval_s", "_next", "_total_max", "_window_end")

    def __init__(self, interval_s: float = 10.0, total_per_interval: int = 20) -> None:
        """Allow one line per key, and ``total_per_interval`` lines overall, in each ``interval_s``."""
        self._interval_s = interval_s
        self._total_max = total_per_interval
        self._next: OrderedDict[str, float] = OrderedDict()
        self._window_end = float("-inf")
        self._count = 0

    def allows(self, key: str, now: float) -> bool:
        """Return whether a line for ``key`` may be logged now, and count it if so."""
        if now < self._next.get(key, float("-inf")):
            return False
        if now >= self._window_end:
            self._window_end, self._count = now + self._interval_s, 0
        if self._count >= self._total_max:
            return False
        self._count += 1
        self._next[key] = now + self._interval_s
        self._next.move_to_end(key)
        if len(self._next) > LOGGED_MAX:
            self._next.popitem(last=False)
        return True
