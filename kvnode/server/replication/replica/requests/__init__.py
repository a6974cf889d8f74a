"""The path of a request: admission, queueing, and forwarding to the leader.

- ``intake`` accepts reads and writes. ``pending`` tracks them until they complete, under a common limit.
- ``dispatcher`` passes them to the Raft core, or to ``forwarding`` if another node is the leader.
- ``batching`` decides when they wait, so that more of them share one Raft round.
- ``large_commands`` and ``precomputer`` compute large deletes in advance, so that other writes continue.
- ``space_gate`` and ``copy_space`` reject the writes for which the cluster has no disk space.
- ``use`` records that clients have written to this cluster.
- ``service`` authorizes the requests of peers and routes them to components.

Each request completes exactly once, and an error states whether it may have taken effect (RC-58). A
request is forwarded at most one hop (RC-59). A write is retried internally only if it was definitely
not appended or has an idempotency key.
"""
