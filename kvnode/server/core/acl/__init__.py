"""Consul-compatible ACLs: policies, roles and tokens, and their evaluation.

A *policy* is a document of rules. A rule grants access to keys, nodes, services, sessions or events by
name or prefix, or to a cluster-wide resource. A *token* links to policies directly or through *roles*,
and a request that presents the token's secret has their permissions. All of these objects are
replicated rows that the store does not interpret (``kvnode.server.core.store.commands.acl``).

- ``rules`` parses policies, and ``templates`` validates and expands templated policies.
- ``models`` defines the stored objects, ``lookup`` finds them, and ``sizes`` limits them. ``builtin`` has
  the IDs of the built-in ones.
- ``authorizer`` decides whether a token's rules allow an access. ``shared_rules`` limits their memory.
- ``permissions`` authorizes transactions, and ``errors`` reports their denied operations.
- ``session_protection`` authorizes the use of a session by the keys that it holds.
- ``filtered_store`` hides the rows that a token may not read.

This package has no clock and does no I/O. ``kvnode.server.api.auth.enforcer`` applies it to requests.
"""
