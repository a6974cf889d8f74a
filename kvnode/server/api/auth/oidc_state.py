"""The ``state`` parameter of an OIDC login, which carries everything that the callback needs.

Nodes store nothing while a login is pending. The callback can therefore reach any node, and anonymous
callers cannot use up memory or disk space. The state is a Fernet token, which is encrypted, authenticated
and dated. Its key is derived from the auth method's client secret and salt, which every node has.
"""

import json
from base64 import urlsafe_b64encode
from hashlib import sha256
from hmac import compare_digest
from typing import TYPE_CHECKING, Final, NamedTuple

from kvnode.server.api.auth.identity import InvalidLoginRequest
from kvnode.server.api.auth.method_config import OidcClient
from kvnode.server.core.acl.models import AuthMethod

if TYPE_CHECKING:
    from cryptography.fernet import Fernet

LIFETIME_S: Final = 600
"""The time that a person has to sign in at the provider, as in Consul."""


class PendingLogin(NamedTuple):
    """A login between the request for the provider's URL and the callback."""

    redirect_uri: str
    nonce: str
    code_verifier: str
    """The PKCE secret (RFC 7636)."""
    description: str
    """The description of the future token."""


def seal(
    method: AuthMethod, client: OidcClient, login: PendingLogin, client_nonce: str, now: float
) -> str:
    """Return the state of a login that starts at the Unix time ``now``."""
    plain = json.dumps([_digest(client_nonce), *login], separators=(",", ":")).encode()
    # The padding is removed, because some providers do not escape it in the redirect.
    return _cipher(method, client).encrypt_at_time(plain, int(now)).decode().rstrip("=")


def unseal(
    method: AuthMethod, client: OidcClient, state: str, client_nonce: str, now: float
) -> PendingLogin:
    """Return the login that a state belongs to.

    Raises:
        InvalidLoginRequest: The state has expired, or is not from this auth method and this caller.
    """
    from cryptography.fernet import InvalidToken  # slow to import

    try:
        padded = state + "=" * (-len(state) % 4)
        plain = _cipher(method, client).decrypt_at_time(padded, LIFETIME_S, int(now))
    except InvalidToken, ValueError:
        raise InvalidLoginRequest(
            f"the state of this login is invalid or older than {LIFETIME_S // 60} minutes; sign in again"
        ) from None
    digest, *fields = json.loads(plain)
    if not compare_digest(digest, _digest(client_nonce)):
        raise InvalidLoginRequest(
            "ClientNonce is not the one that started this login; sign in again"
        )
    return PendingLogin(*fields)


def _digest(client_nonce: str) -> str:
    return sha256(client_nonce.encode()).hexdigest()


def _cipher(method: AuthMethod, client: OidcClient) -> Fernet:
    """The salt keeps a caller from using a state to guess a weak client secret offline."""
    from cryptography.fernet import Fernet
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    derivation = HKDF(SHA256(), 32, method.salt.encode(), f"OIDC state of {method.row_id}".encode())
    return Fernet(urlsafe_b64encode(derivation.derive(client.secret.encode())))
