"""Maintains a node's store from the log, from snapshots and from restores.

- ``state_machine``: the interface through which the Raft loop uses this package.
- ``applier``: applies committed entries in slices, and swaps the engine at the end of a restore.
- ``restoring``: schedules the work of a restore alongside the current store.
- ``restored_state``: builds the engine of a restore and switches to it.
- ``recovery``: rebuilds a consistent node from disk at startup, or refuses to start.
- ``snapshot_sender``, ``snapshot_receiver``: copy the whole state to a follower that is too far behind.
  ``snapshot_space`` makes space for it, and ``incoming_snapshot`` writes it.
- ``housekeeping``: compacts the log, and reaps old tombstones and idempotency keys.
- ``disk_space``: applies the disk-space policy of ``space``. ``shortage_reports`` tells the leader
  which followers have no space for more data.
- ``history``: trims the change history. ``history_expiry`` erases its old values.
- ``purges``: tracks pending purges. ``purged_rows`` and ``purged_entries`` remove their values from disk.
- ``scrubber``: verifies the files in the background.
- ``digest_check``: verifies that all members have the same data.
- ``fork_check``: detects that the cluster has lost entries that this node has committed.

The store is never ahead of the log, and nothing is applied while a snapshot or a restore replaces the
store (RC-38).
"""
