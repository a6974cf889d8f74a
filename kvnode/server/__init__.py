"""The server: ``agent`` assembles a node from ``api``, ``replication`` and ``core``, as ``config`` directs.

Each of these imports only from later ones, and none from ``kvnode.client``.
"""
