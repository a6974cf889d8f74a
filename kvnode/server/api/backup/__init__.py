"""Restores an archive into a running cluster (decision 0009).

``backup.archive`` reads the archive, and ``store.commands.restore`` applies the log
entries. This package connects the two on the node that received the archive. It does not depend on
HTTP.

- ``restore`` runs a restore. Every record takes effect at one index.
- ``catalog_selection`` selects the nodes, services and checks to restore.
- ``migration`` adapts an archive of Consul whose clients are still running.
- ``staging`` proposes the pieces and the final entry.
- ``spool`` frees the disk space of the uploaded archive while it is staged.
- ``report`` has the options, the result and the errors of a restore.
- ``encryption`` encrypts and decrypts archives for the command line. Nodes never hold a key.
"""
