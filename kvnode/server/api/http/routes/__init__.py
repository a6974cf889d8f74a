"""The route handlers, by subject. ``kvnode.server.api.http`` explains how to declare a route.

==============  ========================================================================
``keys``        reads and writes of keys, transactions, batches, search and quotas
``history``     the change feed, the log of writes and purges
``sessions``    sessions and their creators
``services``    registration, catalog and health reads, prepared queries and user events
``access``      tokens, policies, roles and login
``operations``  membership, backups, probes, settings, usage and rate limits
``web``         the web UI, and ``/``
==============  ========================================================================

``table`` collects all routes. ``unsupported`` responds for the parts of Consul's API that kvnode lacks.
"""
