"""Authentication and ACL enforcement that depend on a running node.

``kvnode.acl`` is pure: it evaluates policies against the rows of a store. This package adds the parts that
need a clock, the replica or the log, and that do not depend on URLs or JSON.

=============  ==================================================================================
``audit``       the audit log: which token did what, from which address and through which route
``freshness``   how long a node without a leader may authorize stale reads with its local ACLs
``scope``       which requests share a namespace of idempotency keys
=============  ==================================================================================

Secrets are never logged. A token is identified by its accessor ID.
"""
