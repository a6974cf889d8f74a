"""One node of the cluster: connects the Raft core, the log, the store and the peers.

``Replica`` is synchronous, callback-based code on top of the interfaces in ``ports``. The agent
supplies the event loop, disk threads and TCP. The simulator supplies virtual time, a faulty disk and a
faulty network, and runs the same code. There are no tasks or futures: a callback runs in the event-loop
iteration that determines its result.

Terms: a driver *cycle* processes all input since the previous cycle. A request is *pending* until it
completes. A *local-only* request is never forwarded to the leader. A *read round* is one exchange of
heartbeats that confirms the leader (Raft's ReadIndex). A *pledge* binds an empty node to one cluster
during bootstrap.

Modules:

- ``facade``: the interface for callers. ``replica``: holds the ``subsystems``, which build the components.
- ``node``: the context that all components share, built from the ``node_inputs``.
- ``driver``: the Raft loop. ``request_flow``: its interface to requests. ``events``: its announcements.
- ``lifecycle``: the states of the node, and their transitions. ``methods``: the declaration of peer methods.
- ``peer_client``: calls the methods of peers.
- ``listener``: events from the transport. ``codec``: the encoding of commands and results.
- ``probing``: the requests that servers exchange about health checks.
- ``long_reads``: limits the disk space that slow readers retain.
- ``wall_clock``: the time of day. Every node compares it with the voters' (RC-83).
- ``watches``: change notifications. ``isolation``, ``last_contact``: loss of contact with the leader.
- ``lease``: lease-based reads. ``status``, ``node_query``: the status of this node and of its peers.
- ``requests``: accepting, queueing, forwarding and completing requests.
- ``membership``: bootstrap, joining, promotion, removal, scaling, shutdown and peer addresses.
- ``clocks``: expiry of sessions, checks and keys; lock-delays; the health of members.
- ``state``: applying entries, snapshots, recovery, compaction and consistency checks.

Invariants:

- A ``Ready`` is saved before the messages that depend on it are sent, and an entry is applied only once it
  is durable locally (``Driver._handle``, ``Driver._advance``).
- Each request completes exactly once, and an error states whether it may have taken effect
  (``requests.pending``; RC-58).
- A request is forwarded at most one hop (RC-59). A write is retried internally only if it was definitely not
  appended or has an idempotency key.
- Discovery only supplies addresses to try. It never adds, removes or counts a member (RC-56).
- A cluster is created only after every expected node has durably pledged itself to it (RC-55).
- Nothing is applied while a snapshot or a restore replaces the store (RC-38). A long command delays later
  entries, but nothing else.
- A key with a TTL is never deleted early, or after it has been rewritten (``clocks.key_timers``).
- A session never expires before its TTL, and an expiry is never forwarded to another leader (RC-61). A
  lock-delay may be extended, but is never shortened (RC-62).
- A scale-down removes a member only after a recent, conclusive response from the Kubernetes API server, if
  the member asks for it or has been unreachable for a grace period, and while a majority of the others
  responds (``membership.operation.scaling``, ``membership.leaving.graceful_shutdown``).

``DESIGN.md`` explains the ordering and crash behaviour of the harder parts.
"""

from kvnode.server.replication.replica.facade import (
    Consistency,
    MemberStatus,
    ReadView,
    ReplicaFacade,
    Status,
)
from kvnode.server.replication.replica.replica import Replica
from kvnode.server.replication.replica.settings import ReplicaSettings

__all__ = [
    "Consistency",
    "MemberStatus",
    "ReadView",
    "Replica",
    "ReplicaFacade",
    "ReplicaSettings",
    "Status",
]
