"""The JSON form of tokens, policies, roles, auth methods and binding rules, as Consul's clients know it.

``bodies`` decodes and validates requests. It rejects an unknown field, which might have been meant as a
restriction. ``shown`` builds responses with Consul's fields, in Consul's order. ``rows`` runs reads and
changes against the store, and ``selectors`` compiles the selectors of binding rules.

A response contains a secret only if the request created that token or presented it. The store holds only the
hash of a secret.

Authorization is in ``kvnode.acl``, authentication in ``kvnode.auth``, and the routes are in
``kvnode.http.routes.acl`` and ``kvnode.http.routes.login``.
"""
