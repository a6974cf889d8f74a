"""The membership of a running cluster.

- ``manager``: the leader adds, promotes, replaces and removes members, one change at a time.
  ``promotion`` decides when a learner is ready. ``commits`` waits until a change is committed.
- ``autopilot``: tracks member health and removes dead servers. ``parameters`` holds its configuration.
- ``scaling``: removes members after their StatefulSet was scaled down.
- ``addresses``: the members' last known addresses.
- ``leadership``: requests to the leader, and leadership transfer. ``unfit_leader`` starts a transfer if
  the leader's volume is nearly full or its disk is slow (``slow_disk``).
- ``lag``: detects members that do not catch up. ``outage`` logs a long absence of a leader.
- ``upgrade``: the cluster's feature level.
- ``level_floor``: raises the data of an older release to the lowest level at which this version serves.
"""
