"""Runs the health checks that were registered through this node. The leader times TTL checks.

- ``runner`` schedules the checks, and ``slots`` limits the number of concurrent probes.
- ``prober`` runs one probe. ``http`` and ``http2`` implement the protocols, on top of ``dialer``.
- ``alias`` evaluates checks that follow another service or node.
- ``results`` applies a check's thresholds, and ``recorder`` writes the results to the catalog.
"""
