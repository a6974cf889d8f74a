"""Validation of catalog writes, shared by the HTTP API, configuration files and the leader.

==============  ============================================================================
``validation``  checks one node, service or check on its own: field sizes and reserved IDs
``growth``      checks a write against the stored catalog and the writes that are in flight
==============  ============================================================================

Both run before an entry is proposed and never when it is applied. The limits are in ``kvnode.limits``.

``validation`` runs on the node that receives a request, while it parses the body. ``growth`` runs on the
leader, because only the leader knows every write in flight, whichever node received it.
"""
