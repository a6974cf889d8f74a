"""Cluster membership: which nodes belong to the cluster, and how to reach them.

Joining:

- ``formation``: an empty node bootstraps a cluster or joins one. ``bootstrap`` decides which node
  bootstraps, and ``manual_joins`` holds the addresses passed to ``/agent/join``.
- ``admission``: handles join requests.
- ``rollback``: detects and rejects nodes that run on an old copy of their volume.
- ``second_cluster_search``: searches for a second cluster.
  ``yield_rule`` decides which one keeps serving, and ``yield_decision`` takes the other one out of service.

Normal operation:

- ``manager``: the leader adds, promotes, replaces and removes members, one change at a time.
  ``promotion`` decides when a learner is ready.
  ``commits`` waits until a change is committed.
- ``autopilot``: tracks member health and removes dead servers. ``parameters`` holds its configuration.
- ``scaling``: removes members after their StatefulSet was scaled down.
- ``peers``, ``addresses``: which nodes to stay connected to, and their last known addresses.
- ``leadership``: requests to the leader, and leadership transfer. ``unfit_leader`` starts a transfer if
  the leader's volume is nearly full or its disk is slow (``slow_disk``).
- ``lag``: detects members that do not catch up. ``outage`` logs a long absence of a leader.
- ``upgrade``: the cluster's feature level.

Leaving:

- ``graceful_shutdown``: graceful shutdown. ``quorum_check`` decides whether the other voters keep a quorum.
- ``leave_request``: removes this node at an operator's request, before it shuts down.
- ``own_removal``: stops a node that the cluster has removed.

Discovery only supplies addresses to try; it never adds, removes or counts a member (RC-56). A cluster's
first entry is written only after every expected node has durably pledged to join it (RC-55).

Each class receives the ``NodeContext`` and its other dependencies through its constructor. None depends
on ``Replica``.
"""
