"""How a node finds its cluster and becomes a member, and what keeps it out of the wrong one.

- ``formation``: an empty node bootstraps a cluster or joins one. ``bootstrap`` decides which node
  bootstraps, and ``manual_joins`` holds the addresses passed to ``/agent/join``. ``join_graph`` finds
  further nodes through the addresses of others.
- ``invitations``: which empty nodes a formed cluster invites.
- ``admission``: handles join requests. ``peers``: which nodes to stay connected to.
- ``namesake``: reports the member that has a newcomer's name, which decides the role of an implied agent.
- ``rollback``: detects and rejects nodes that run on an old copy of their volume.
- ``second_cluster_search``: searches for another cluster. ``yield_rule`` decides which one keeps serving,
  and ``yield_decision`` takes the other one out of service.
"""
