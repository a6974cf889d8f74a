"""The Raft core: a deterministic state machine without I/O.

This package uses no clock, disk or socket, and its random generator is passed in. The driver feeds it
messages (``RawNode.step``), time (``tick``), proposals (``propose``, ``propose_membership``), reads
(``read_index``) and completed disk writes (``advance``). In return it takes one ``Ready`` at a time,
which lists the state to persist, the messages to send and the entries to apply. The same inputs in the
same order produce the same outputs, so a whole cluster can be replayed from a seed.

The terms are those of the Raft paper and of etcd. In addition:

- A ``LogId`` is the index and term of an entry, printed as index@term.
- An entry is *stable* once it is synced to this node's disk.
- The *base* is the last compacted entry; the retained log starts after it.
- A *read round* is a numbered round of heartbeats that confirms leadership for pending reads.

Modules:

- ``types``, ``messages``: value types.
- ``quorum``: majority arithmetic.
- ``log``: the in-memory log, and which entries are stable, committed and applied.
- ``progress``: the leader's replication state for one follower.
- ``core``: the state of one node and its role transitions.
- ``election``, ``replication``, ``read_index``, ``lease``, ``confchange``: the parts of the protocol,
  as functions over ``Core``.
- ``rawnode``: the public interface, through which other packages drive the core.

Each invariant is enforced in one place:

- A message that depends on a term, a vote or an entry is sent only after that state is durable
  (``Core.send``, ``RawNode.advance``; RC-1 to RC-4).
- A completed disk write counts only for entries that are still in the log (``RaftLog.stable_to``;
  RC-5).
- Only entries of the leader's own term are committed by counting replicas
  (``replication.advance_commit``; RC-21).
- The log never changes at or below the commit index (``RaftLog.append_after``; RC-24).
- Only locally stable entries are applied, so the store is never ahead of the log (RC-10).
- A read is confirmed by a round that started after it arrived, in a term whose no-op is committed
  (``read_index``; RC-22, RC-30, RC-31), or by a valid lease (``lease``; RC-34).
- At most one membership change is uncommitted. It changes one voter, takes effect when appended and is
  rolled back with the log (``confchange``; RC-42, RC-43, thesis §4.1).

Three features are deliberately omitted: joint consensus (single-voter changes are sufficient and
simpler), proposal forwarding (the driver does it), and reading entries back from disk (the retained log
is held in memory, and compaction limits its size).
"""

from kvnode.server.core.raft.core import RaftConfig, Tracer
from kvnode.server.core.raft.rawnode import RawNode, ReadState, Ready

__all__ = ["RaftConfig", "RawNode", "ReadState", "Ready", "Tracer"]
