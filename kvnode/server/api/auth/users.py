"""Names the user behind a token, for sharing a node's capacity."""

import json
import uuid
from hashlib import blake2b
from typing import Final

from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.auth.scope import idempotency_scope
from kvnode.server.core.acl.models import Token

_CREDENTIAL_DIGITS: Final = 12


def token_of(access: AccessControl | None, secret: str) -> Token | None:
    """Return the valid token that has this secret, or None. An empty secret does not identify a user."""
    return access.find_token(secret) if access is not None and secret else None


def identity_of(access: AccessControl | None, secret: str) -> str:
    """Return a name that a new login does not change, or an empty string without a valid token.

    The name must not be shown, because an accessor ID can equal its secret.
    """
    token = token_of(access, secret)
    return "" if token is None else token_identity(token)


def token_identity(token: Token) -> str:
    """Return ``identity_of`` for a token. Client limits store the result, so it must never change."""
    return idempotency_scope(token).hex() if token.auth_method else token.row_id


def login_accessor(bearer: str, description: str) -> str:
    """Return a new accessor ID whose last group is a digest of a login's credential and ``Meta``.

    Every node can then recognize a repeated login. Pods of one service account have different credentials.
    """
    digest = blake2b(json.dumps([bearer, description]).encode()).hexdigest()
    return str(uuid.uuid4())[:-_CREDENTIAL_DIGITS] + digest[:_CREDENTIAL_DIGITS]


def credential_of(token: Token) -> str:
    """Return the digest that ``login_accessor`` has put into a token, or an empty string for other tokens."""
    return token.row_id[-_CREDENTIAL_DIGITS:] if token.auth_method else ""
