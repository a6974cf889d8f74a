"""How a node stops or leaves its cluster.

- ``graceful_shutdown``: stops the node. ``quorum_check`` decides whether the other voters keep a quorum.
- ``leave_request``: removes this node at an operator's request, before it shuts down.
- ``own_removal``: stops a node that the cluster has removed.
- ``removal_check``: finds out whether the cluster has removed this node long ago.
"""
