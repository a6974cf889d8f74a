"""Authentication and ACL enforcement that depend on a running node.

``kvnode.acl`` is pure: it evaluates policies against the rows of a store. This package adds the parts that
need a clock, the replica or the log, and that do not depend on URLs or JSON.

A client logs in by sending a bearer token to an auth method. The method verifies it and produces an
*identity*, and the method's binding rules turn that identity into the rights of a new token. A login needs no
token, so each of its steps has a limit (``kvnode.limits``).

=================  =============================================================================
``audit``          the audit log: which token did what, from which address and through which route
``freshness``      how long a node without a leader may authorize stale reads with its local ACLs
``scope``          which requests share a namespace of idempotency keys
``revocation``     notifies waiting requests when their token is deleted, expires or gets other rules
``method_config``  parses and validates the ``Config`` of an auth method
``authenticator``  verifies a bearer token, and limits how many are verified concurrently
``jwts``           verifies a JWT and extracts its claims
``key_sets``       fetches and caches the signing keys of an issuer (JWKS)
``token_review``   asks a Kubernetes API server about a service account token
``fetch``          the HTTP client of the last two, whose errors never contain credentials
``bindings``       computes the names that binding rules give to an identity
=================  =============================================================================

Secrets are never logged. A token is identified by its accessor ID.
"""
