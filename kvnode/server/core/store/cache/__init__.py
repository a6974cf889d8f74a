"""The read cache, which makes a repeated read cost as much as the rows that have changed since.

``read_cache`` holds the entries under one memory limit. An entry has the finished responses of one version of
a set of rows. The entry of a list also has its encoded items, and a watch (``watches``) that collects the
rows that later batches change. ``store.lists`` rereads those rows and reuses the other items. The JSON
of a single key is cached until a batch writes its row.

The store updates the watches in the same step in which it commits a batch, so a cached result is never older
than the store (RC-35). Any entry may be evicted at any time. Tokens that see the same rows share an entry
(``kvnode.server.core.acl.viewers``).
"""
