"""The disk-space policy of one node (RC-70).

- ``policy`` has the states, and decides what a node may do at each level of free space. Start there.
- ``thresholds`` derives those levels, and the related amounts, from the reserve.
- ``low_space`` declares the earlier notice to the operator.
- ``monitor`` measures the free space, and tracks the state.
- ``window`` limits the accepted entries that a measurement does not show yet.
- ``strain`` detects a follower that receives more data than it has space to compact.
- ``history_limit`` decides how much of the history is given up.
- ``reclaimer`` decides when the space of overwritten and deleted rows is freed.
- ``file_merger`` decides when the engine merges its small files.
- ``quarantine_cleanup`` decides when old copies of the data are deleted.
- ``volume`` is the interface to the data volume.

``replica.state.disk_space`` connects them to a replica, so the simulator runs them too.
"""
