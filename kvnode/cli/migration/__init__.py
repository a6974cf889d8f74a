"""Decides whether clients can switch from Consul to kvnode, for ``kvnode migrate check``.

``reader`` fills an ``inventory`` for each cluster, and is the only module with I/O. ``comparison`` passes
both to ``features``, ``settings``, ``policies``, ``services`` and ``data``, which yield ``findings``.

Everything is compared unless it is excluded by name: records by ``records``, and settings by
``setting_rules``. Anything that could not be read is a finding too. No finding has a key's value or a secret.
"""
