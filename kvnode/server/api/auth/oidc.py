"""The messages of OpenID Connect's authorization code flow with PKCE, which Authlib builds and validates.

Nothing here does I/O. Authlib is slow to import, so these functions import it and run in a thread.
"""

import re
import secrets
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.server.api.auth.fetch import Form, scheme_of
from kvnode.server.api.auth.identity import InvalidLoginRequest, LoginError
from kvnode.server.api.auth.key_sets import KeySet
from kvnode.server.api.auth.method_config import JwtConfig, OidcClient
from kvnode.server.api.auth.oidc_state import PendingLogin
from kvnode.server.core.acl.models import Person
from kvnode.server.core.store.encoding.history import NAME_BYTES_MAX

_NAME_CLAIMS: Final = ("name", "preferred_username", "email")
"""The claims that can name a person, in order of preference."""
_JOINERS: Final = "\u200c\u200d"
"""These characters are not printable, but Persian and Indic names need them."""
_LOOPBACK_PORT: Final = re.compile(
    r"\A(https?://(?:localhost|127\.0\.0\.1|\[::1])):[0-9]{1,5}(?=/|\Z)"
)
_BASIC, _POST = "client_secret_basic", "client_secret_post"


class Provider(NamedTuple):
    """The endpoints in a provider's discovery document."""

    authorization_url: str
    token_url: str
    userinfo_url: str
    """Empty if the provider has no such endpoint."""
    client_auths: tuple[str, ...]
    """The ways in which the token endpoint may expect the client secret, in order of preference."""


def provider_of(discovery_url: str, keys: KeySet) -> Provider:
    """Return the endpoints of the provider that published ``keys``.

    Raises:
        LoginError: The discovery document is for another issuer, or an endpoint is missing or not secure.
    """
    issuer = keys.issuer or ""
    if issuer.rstrip("/") != discovery_url.rstrip("/"):  # OpenID Connect Discovery §4.3
        raise LoginError(f"OIDCDiscoveryURL must be the provider's issuer, {quote(issuer[:256])}")

    def endpoint(name: str) -> str:
        url = keys.discovery.get(name)
        if isinstance(url, str) and scheme_of(url) in ("https", scheme_of(discovery_url)):
            return url
        raise LoginError(f"{name} in the provider's discovery document is not an https URL")

    methods = keys.discovery.get("token_endpoint_auth_methods_supported")
    listed = [each for each in (_BASIC, _POST) if isinstance(methods, list) and each in methods]
    return Provider(
        endpoint("authorization_endpoint"),
        endpoint("token_endpoint"),
        endpoint("userinfo_endpoint") if keys.discovery.get("userinfo_endpoint") else "",
        tuple(listed) or (_BASIC, _POST),
    )


def new_login(client: OidcClient, redirect_uri: str, description: str) -> PendingLogin:
    """Start a login. As in Consul, the port of a loopback redirect may differ (RFC 8252 §7.3).

    Raises:
        InvalidLoginRequest: The redirect is not allowed.
    """
    allowed = [_LOOPBACK_PORT.sub(r"\1", uri) for uri in client.redirect_uris]
    if _LOOPBACK_PORT.sub(r"\1", redirect_uri) not in allowed:
        raise InvalidLoginRequest(
            f"unauthorized redirect_uri: {quote(redirect_uri)} is not in the AllowedRedirectURIs of the "
            "auth method"
        )
    return PendingLogin(
        redirect_uri, secrets.token_urlsafe(20), secrets.token_urlsafe(32), description
    )


def authorization_url(
    client: OidcClient, provider: Provider, login: PendingLogin, state: str
) -> str:
    """Return the URL at which the person signs in."""
    from authlib.oauth2.rfc6749.parameters import prepare_grant_uri
    from authlib.oauth2.rfc7636 import create_s256_code_challenge

    return prepare_grant_uri(
        provider.authorization_url,
        client.client_id,
        "code",
        login.redirect_uri,
        list(dict.fromkeys(["openid", *client.scopes])),
        state,
        nonce=login.nonce,
        code_challenge=create_s256_code_challenge(login.code_verifier),
        code_challenge_method="S256",
        acr_values=" ".join(client.acr_values) or None,
    )


def token_request(
    client: OidcClient, provider: Provider, login: PendingLogin, code: str, client_auth: str
) -> Form:
    """Return the request that exchanges an authorization code for tokens."""
    from authlib.oauth2.auth import ClientAuth
    from authlib.oauth2.rfc6749.parameters import prepare_token_request

    body = prepare_token_request(
        "authorization_code", "", login.redirect_uri, code=code, code_verifier=login.code_verifier
    )
    credentials = ClientAuth(client.client_id, client.secret, client_auth)
    _, headers, body = credentials.prepare("POST", provider.token_url, {}, body)
    basic = headers.get("Authorization", "").removeprefix("Basic ")
    return Form(body, headers, (basic, client.secret, login.code_verifier, code))


def check_id_token(
    client: OidcClient, login: PendingLogin, claims: dict[str, Any], leeway_s: float
) -> None:
    """Check that a verified JWT is the ID token of this login (OpenID Connect Core §3.1.3.7).

    Raises:
        LoginError: It is for another client or another login, or it lacks a required claim.
    """
    from authlib.oidc.core import CodeIDToken
    from joserfc.errors import JoseError

    expected = {"client_id": client.client_id, "nonce": login.nonce}
    try:
        CodeIDToken(claims, {}, params=expected).validate(leeway=int(leeway_s))
    except JoseError as error:
        raise LoginError(f"error validating the ID token: {error.description}") from error
    subject = claims["sub"]
    if not (isinstance(subject, str) and subject and subject.isprintable()):
        raise LoginError("error validating the ID token: Invalid claim: 'sub'")
    limits.OIDC_SUBJECT.check_text(subject)


def check_claim_references(config: JwtConfig, claims: Mapping[str, Any]) -> None:
    """Check that no mapped claim was replaced by a reference to it (OpenID Connect Core §5.6.2).

    Raises:
        LoginError: One was. Without the claim, a binding rule that restricts the person might not apply.
    """
    references = claims.get("_claim_names")
    if not isinstance(references, dict):
        return
    for mapped in (*config.claim_mappings, *config.list_claim_mappings):
        name = mapped.split("/")[1] if mapped.startswith("/") else mapped
        if name in references and claims.get(name) is None:
            raise LoginError(
                f"the provider sent only a reference to the claim {quote(name)}, probably because it is "
                "too long; configure the provider to send only the values that kvnode needs"
            )


def person_of(claims: Mapping[str, Any]) -> Person:
    """Return the person that the claims of a valid ID token describe."""
    return Person(name_in(claims) or _plain(claims["sub"]), claims["iss"], claims["sub"])


def name_in(claims: Mapping[str, Any]) -> str:
    """Return a person's name, or an empty string if no claim has one."""
    names = [_plain(value) for value in map(claims.get, _NAME_CLAIMS) if isinstance(value, str)]
    return next(filter(None, names), "")


def _plain(name: str) -> str:
    """Shorten a name to one line that cannot control a terminal or reorder the text around it."""
    line = " ".join(name[:1024].split())
    printable = "".join([each for each in line if each.isprintable() or each in _JOINERS])
    return printable.encode()[:NAME_BYTES_MAX].decode("utf-8", "ignore").strip(" " + _JOINERS)
