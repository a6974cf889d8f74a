"""The two steps of an OIDC login, with their requests to the provider."""

import asyncio
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import structlog

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.server.api.auth import jwts, oidc, oidc_state
from kvnode.server.api.auth.authenticator import Authenticator, config_of, slot
from kvnode.server.api.auth.fetch import ErrorResponse, FetchError
from kvnode.server.api.auth.identity import Identity, InvalidLoginRequest, LoginError
from kvnode.server.api.auth.key_sets import KeySet, KeySource
from kvnode.server.api.auth.method_config import JwtConfig, OidcClient
from kvnode.server.api.auth.oidc_state import PendingLogin
from kvnode.server.core.acl.models import AuthMethod

_LOG: Final = structlog.get_logger("kvnode.auth")
_EXCHANGES_MAX: Final = 16
"""The maximum number of concurrent requests to token and userinfo endpoints."""
_REJECTIONS: Final = (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
_OUTAGES: Final = ("server_error", "temporarily_unavailable")
_CLIENT_ERRORS: Final = ("invalid_client", "unauthorized_client")


class OidcFlow:
    """Signs people in through the auth methods of type ``oidc``.

    The methods raise ``LoginError`` if the login fails, ``FetchError`` if the provider gives no usable
    response, and ``Overloaded`` if too many logins are waiting.
    """

    def __init__(self, authenticator: Authenticator, clock: Callable[[], float]) -> None:
        """``clock`` returns the cluster's Unix time."""
        self._key_sets = authenticator.key_sets
        self._compute = authenticator.compute
        self._clock = clock
        self._exchanges = asyncio.Semaphore(_EXCHANGES_MAX)

    async def start(
        self, method: AuthMethod, redirect_uri: str, client_nonce: str, description: str
    ) -> str:
        """Return the URL at which a person signs in."""
        _, client, source = _parts(method)
        login = oidc.new_login(client, redirect_uri, description)
        # The refresh finds an outage before the person is sent to a page that does not load.
        provider = oidc.provider_of(source.url, await self._key_sets.find(source, refresh=True))
        seal = partial(oidc_state.seal, method, client, login, client_nonce, self._clock())
        return await self._compute(lambda: oidc.authorization_url(client, provider, login, seal()))

    async def finish(
        self, method: AuthMethod, state: str, code: str, client_nonce: str
    ) -> tuple[Identity, str]:
        """Redeem a code. Return the person's identity, and the description that ``start`` was given."""
        config, client, source = _parts(method)
        unseal = partial(oidc_state.unseal, method, client, state, client_nonce, self._clock())
        login = await self._compute(unseal)
        keys = await self._key_sets.find(source)
        provider = oidc.provider_of(source.url, keys)
        tokens = await self._redeem(client, source, provider, login, code)
        if not isinstance(tokens.get("id_token"), str):
            raise LoginError("the provider's response has no ID token")
        limits.BEARER_TOKEN.check(len(tokens["id_token"]))
        claims = await self._verify(config, source, keys, tokens["id_token"])
        await self._compute(
            partial(oidc.check_id_token, client, login, claims, config.clock_skew_s)
        )
        userinfo = (
            {}
            if client.skips_userinfo
            else await self._userinfo(config, source, provider, tokens, claims)
        )
        claims = userinfo | {name: value for name, value in claims.items() if value is not None}
        oidc.check_claim_references(config, claims)
        if client.logs_claims:
            _LOG.info("oidc_claims_received", auth_method=method.row_id, claims=str(claims)[:8192])
        identity = await self._compute(partial(jwts.identity_in, config, claims))
        return identity._replace(person=oidc.person_of(claims)), login.description

    async def _redeem(
        self,
        client: OidcClient,
        source: KeySource,
        provider: oidc.Provider,
        login: PendingLogin,
        code: str,
    ) -> dict[str, Any]:
        """Exchange a code for tokens.

        Discovery lists the ways to send a secret that the provider supports, not the one that this client is
        registered for. So each is tried, as in Go's oauth2. Providers authenticate the client before they
        consume the code.
        """
        rejections = []
        for client_auth in provider.client_auths:
            form = await self._compute(
                partial(oidc.token_request, client, provider, login, code, client_auth)
            )
            try:
                async with slot(self._exchanges):
                    return await source.fetch(provider.token_url, form)
            except ErrorResponse as error:
                if error.code == "invalid_grant":
                    raise InvalidLoginRequest(
                        "the provider rejected the login (invalid_grant); the code has expired or was "
                        "already used, so sign in again"
                    ) from error
                if not _is_rejection(error):
                    raise
                rejections.append(error)
        raise _rejected(next(filter(_blames_client, rejections), rejections[0]))

    async def _verify(
        self, config: JwtConfig, source: KeySource, keys: KeySet, id_token: str
    ) -> dict[str, Any]:
        """Return the claims of an ID token. The provider may have rotated its keys a moment ago."""
        try:
            claims = await self._compute(partial(jwts.verified_claims, config, keys, id_token))
            if claims is None:
                # No pause is needed: this token is from the provider, not from an anonymous caller.
                keys = await self._key_sets.find(source, refresh=True, pause_s=0)
                claims = await self._compute(partial(jwts.verified_claims, config, keys, id_token))
        except LoginError as error:
            raise LoginError(f"the provider's ID token is not valid: {error}") from error
        if claims is None:
            raise LoginError(
                "the provider's ID token is not signed with one of its published keys and an algorithm "
                "of JWTSupportedAlgs"
            )
        return claims

    async def _userinfo(
        self,
        config: JwtConfig,
        source: KeySource,
        provider: oidc.Provider,
        tokens: dict[str, Any],
        claims: dict[str, Any],
    ) -> dict[str, Any]:
        """Return the claims of the userinfo endpoint, if the ID token lacks the name or a mapped claim."""
        access_token, is_complete = (
            tokens.get("access_token"),
            jwts.has_mapped_claims(config, claims),
        )
        is_available = provider.userinfo_url and isinstance(access_token, str)
        if not is_available or (is_complete and oidc.name_in(claims)):
            return {}
        try:
            async with slot(self._exchanges):
                more = await source.fetch(provider.userinfo_url, bearer=str(access_token))
        except FetchError as error:
            if is_complete:
                return {}
            # Without the claim, a binding rule that restricts the person might not apply.
            message = (
                "the ID token lacks a mapped claim, and the provider's userinfo endpoint "
                f"failed: {error}"
            )
            if isinstance(error, ErrorResponse) and error.status in _REJECTIONS:
                message += "; if the ID token has all of a person's claims, set OIDCSkipUserInfo"
            raise LoginError(message) from error
        if more.get("sub") != claims["sub"]:  # OpenID Connect Core §5.3.2
            raise LoginError("the provider's userinfo response is about another subject")
        return more


def _is_rejection(error: ErrorResponse) -> bool:
    """Whether the token endpoint works, and has denied the request."""
    is_oauth_error = error.status in _REJECTIONS and error.code not in ("", *_OUTAGES)
    return is_oauth_error or _blames_client(error)


def _blames_client(error: ErrorResponse) -> bool:
    """Auth0 reports a wrong secret as a 401 ``access_denied``, so the status also counts."""
    return error.status == HTTPStatus.UNAUTHORIZED or error.code in _CLIENT_ERRORS


def _rejected(error: ErrorResponse) -> LoginError:
    message = f"the provider rejected the login ({error.code or error.status})"
    if _blames_client(error):
        message += "; check OIDCClientID and OIDCClientSecret, which may have expired"
    if error.description:
        message += "; the node has logged the provider's reason as auth_provider_request_failed"
    return LoginError(message)


def _parts(method: AuthMethod) -> tuple[JwtConfig, OidcClient, KeySource]:
    config = config_of(method)
    if isinstance(config, JwtConfig) and config.client and isinstance(config.keys, KeySource):
        return config, config.client, config.keys
    raise InvalidLoginRequest(f"the auth method {quote(method.row_id)} is not of type oidc")
