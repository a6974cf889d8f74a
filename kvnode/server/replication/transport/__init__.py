"""Communication between nodes. Connections are opened, monitored and reopened automatically.

The driver lists the peers to stay connected to (``set_peers``), submits messages, requests and
snapshots, and receives callbacks. This package handles sockets, framing, name resolution and
handshakes. ``DESIGN.md`` describes the wire protocol.

Terms:

- *frame*: a 4-byte length and a msgpack array whose first element is the frame's *kind* (``framing``).
- *handshake*: both ends exchange ``HELLO`` frames (``handshake``). With a peer secret, each is wrapped
  in a *proof* (``secret``). With certificates, all of this runs inside TLS (``peer_tls``). A connection
  is *greeted* once both ends have accepted each other.
- *lane*: the purpose of a connection. *fast* carries heartbeats, votes and Raft responses; *bulk*
  carries entries, requests and their responses; *ask* carries one request to an address; *snapshot*
  carries one snapshot.
- *dialer* and *listener*: the two ends of a connection. Every node dials every peer on two lanes, so
  two nodes share four connections. The dialer sends Raft messages and requests, and the listener sends
  responses to requests and acknowledgements of snapshot chunks.
- *stranger*: an accepted connection that has not completed the handshake.

Invariants:

- Heartbeats are never delayed by client data, because the fast lane carries none (RC-69).
- Everything has a limit: frame size, array length, nesting, unsent bytes per lane, pending requests,
  connections, strangers, unfinished snapshots, tracked node ids, DNS lookups and log lines (RC-67).
- A slow, dead or hostile peer costs a constant amount of memory and affects only its own connection.
- The driver receives Raft messages only from its own cluster or, while it has none, from a cluster that
  it accepts. Each message's sender must match the connection's peer.
- A peer is identified by its node id, never by its address. Names are resolved on every dial, and the
  node that responds must be the expected one (RC-53).
- With a peer secret, nothing is trusted before the proof, not even a rejection that would make this
  node give up its data. With TLS, a peer's certificate must match its address.
- Only the newest process of each node id is accepted (RC-52, RC-54).
- Callbacks are called exactly once, and never from inside the call that registered them.
- A request that was written to a socket may have arrived, so it fails with ``took_effect="unknown"``.
  "no" is reserved for requests that were never written (RC-58).
- ``send_snapshot`` succeeds only after the peer has confirmed that the whole snapshot is durable.

This package does not persist boot numbers (after a restart it accepts the first one it sees), resume
interrupted snapshots, compress data or make membership decisions.
"""

from kvnode.server.replication.transport.handshake import PROTOCOL
from kvnode.server.replication.transport.metrics import PeerCounters, TransportMetrics
from kvnode.server.replication.transport.settings import TransportSettings
from kvnode.server.replication.transport.tcp import TcpTransport

__all__ = [
    "PROTOCOL",
    "PeerCounters",
    "TcpTransport",
    "TransportMetrics",
    "TransportSettings",
]
