"""The replicated state machine: keys, sessions, the catalog, ACL rows and their indexes.

The replica passes committed entries to ``Store.apply_batch`` in index order. The store executes them and
returns results that are identical on every node. Reads return this node's current state; the caller decides
whether that is fresh enough.

Terms
    - *Engine*: the ordered map of bytes that holds the data. A *batch* is written to it atomically.
    - *Raw key*: a table byte followed by a key. *Record*: the encoded value of a row.
    - *Mark*: the 16-byte hash at the start of a record. The *digest* is the sum of all marks.
    - *Meta record*: the applied index, table indexes, counters and digest.
    - *Tree*: all keys under a prefix.
    - *Tombstone*: the record of a deleted key or tree. It keeps the index of a list from decreasing.
    - *Change*: the effect of one entry on one key. The *history* retains the changes above its *floor*.
    - *Steps*: a generator that yields wherever long work may pause (``kvnode.common.scheduling.steps``).

Invariants
    - Each call of ``apply_batch`` is one engine batch, so the writes, the applied index and the digest reach
      the disk together or not at all (RC-6). A crash loses only a suffix of the batches, which the Raft log
      replays (RC-10).
    - A long batch runs in steps (``Store.applying``). Readers see the old state until the whole batch is
      committed, and the pauses do not affect the result.
    - Entries are applied exactly once and in order. A missing or repeated entry, or an unknown command,
      stops the node (RC-29, RC-75).
    - Results, records and the digest depend only on the entries: not on clocks, randomness, set iteration
      order or batch boundaries (RC-28).
    - Clients see *data indexes*: an entry's log index plus an offset that only a restore raises.
      ``create_index <= modify_index <= kv_index <= data_index``. A write that changes nothing leaves the
      first three unchanged and notifies no listener.
    - Only an existing session can hold a lock, and the entry that destroys the session releases the lock. A
      lock request that was proposed before the leader saw that entry fails if it has a lock-delay (RC-62).
    - A key expires only through a command that names the index at which its TTL started, so a key that was
      rewritten in the meantime survives.
    - A write with an idempotency key is executed once, and retries return the stored result (RC-58).
    - A session is invalidated by the same entry that makes one of its checks critical, removes the check or
      deregisters its node. The index of each kind of catalog read never decreases.
    - A transaction is one entry with one index. If any operation fails, none takes effect (RC-66).
    - Every change above ``history_floor`` is retained, at most one per key and entry. A reader that resumes
      from its last position sees each change exactly once. The history is trimmed only by log entries.
    - The feature level is raised by an entry, and is preserved by snapshots and restores.
    - The digest covers all tables except the history, staged restores and derived tables. It is known for
      the last 32,768 indexes, so that nodes can compare their state at a common index (RC-74).
    - A restore is staged in rows that reads cannot see. It takes effect at one entry, when a new engine
      replaces the old one. No read reports an index below that of the last restore.
    - An engine that has rows but no meta record is corrupt, and is never treated as empty (RC-50).

The store deliberately has no clock (the leader proposes all expirations), no thread locks (one task owns it),
no waiting (it notifies ``Store.listeners``), no syncs (the replica decides when to flush) and no HTTP.

``commands`` defines the commands and their handlers, starting with ``commands.base``. ``encoding`` defines
the stored formats. ``batch`` and ``apply`` are the write path, and ``precompute`` speeds up large deletes.
``readable``, ``view``, ``prefix_scan``, ``paging`` and ``catalog_reads`` are the read path, and ``lists``
reads it through ``cache``. ``acl_indexes`` finds ACL rows by name. ``snapshot`` and ``rebuild`` fill a new
engine. ``DESIGN.md`` gives the rationale.
"""
