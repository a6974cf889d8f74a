"""Sends the client's requests to a cluster.

``requester`` chooses the node and retries where that is safe, and ``stalls`` detects a frozen node.
``destination`` and ``login`` supply the addresses and the token. ``pools`` keeps a ``transport`` for each
event loop: ``connections`` uses aiohttp, and ``plain`` uses the sockets of ``channel`` and ``resolver``.
``optional_routes`` reads routes that a server or a proxy may lack.
"""
