"""Cluster membership: which nodes belong to the cluster, and how to reach them.

The packages follow the life of a member: ``joining``, ``operation`` and ``leaving``.

Discovery only supplies addresses to try; it never adds, removes or counts a member (RC-56). A cluster's
first entry is written only after every expected node has durably pledged to join it (RC-55).

Each class receives the ``NodeContext`` and its other dependencies through its constructor. None depends
on ``Replica``.
"""
