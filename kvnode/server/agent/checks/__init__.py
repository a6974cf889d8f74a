"""Runs the health checks of this node, and its share of the cluster's. The leader times TTL checks.

- ``runner`` schedules the checks, and ``slots`` limits the number of concurrent probes.
- ``confirmation`` has other servers repeat a probe that got no response.
- ``prober`` runs one probe. ``http`` and ``http2`` implement the protocols, on top of ``dialer``.
- ``scripts`` runs the programs that this node's configuration files name.
- ``alias`` evaluates checks that follow another service or node.
- ``results`` applies a check's thresholds, and ``recorder`` writes the results to the catalog.
"""
