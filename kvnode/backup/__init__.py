"""Restores an archive into a running cluster (decision 0009).

``kvnode.backup.archive`` reads the archive, and ``kvnode.store.commands.restore`` applies the log
entries. This package is the part in between, on the node that received the archive. It knows nothing
about HTTP.

- ``restore`` runs a restore. At feature level 2, every record takes effect at one index.
- ``legacy`` restores into a cluster at a lower level, with weaker guarantees that its report states.
- ``catalog`` selects the nodes, services and checks to restore.
- ``staging`` proposes the pieces and the final entry.
- ``report`` has the options, the result and the errors of a restore.
"""
