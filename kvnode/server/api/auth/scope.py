"""Gives each caller its own namespace of idempotency keys."""

import json
from hashlib import blake2b

from kvnode.server.core.acl.models import Token
from kvnode.server.core.store.commands.idempotency import SCOPE_BYTES


def idempotency_scope(token: Token) -> bytes:
    """Return the namespace of a token's idempotency keys. The result is stored, so it must never change.

    A client may log in again between two attempts of one write, and then holds a different token. Tokens from
    logins therefore share a namespace if they have the same auth method, roles and identities, which gives
    them the same permissions. Each person, and every other token, has a namespace of its own.
    """
    owner: list[object] = [token.row_id]
    if token.auth_method:
        grants = token.grants
        granted = (token.roles, grants.policies, grants.services, grants.nodes, grants.templates)
        owner = [token.auth_method, *[sorted(each) for each in granted]]
    if token.person:
        owner += [token.person.issuer, token.person.subject]
    return blake2b(json.dumps(owner).encode(), digest_size=SCOPE_BYTES).digest()
