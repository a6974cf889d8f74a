"""The disk-space policy of one node (RC-70).

- ``thresholds`` is the ordered table of all limits. Start there.
- ``monitor`` measures the free space, and decides when writes and log entries are rejected.
- ``window`` limits the accepted entries that a measurement does not show yet.
- ``strain`` detects a follower that receives more data than it has space to compact.
- ``history_limit`` decides how much of the history is given up.
- ``reclaimer`` decides when the space of overwritten and deleted rows is freed.
- ``file_merger`` decides when the engine merges its small files.
- ``quarantine_cleanup`` decides when old copies of the data are deleted.
- ``volume`` is the interface to the data volume.

``kvnode.replica.state.disk_space`` connects them to a replica, so the simulator runs them too.
"""
