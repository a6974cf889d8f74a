"""Verifies bearer tokens with any auth method, and limits the work that logins cause."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from kvnode.common.gocompat.go_text import quote
from kvnode.errors import Overloaded
from kvnode.server.api.auth import jwts, oidc, token_review
from kvnode.server.api.auth.cluster_issuer import fetch_any_keys
from kvnode.server.api.auth.identity import Identity, InvalidLoginRequest, LoginError
from kvnode.server.api.auth.key_sets import KeySet, KeySets
from kvnode.server.api.auth.method_config import JwtConfig, MethodConfig, load_config
from kvnode.server.config import Config
from kvnode.server.core.acl.models import AuthMethod

_REVIEWS_MAX: Final = 32
"""The maximum number of concurrent requests to Kubernetes API servers."""
_CHECKS_MAX: Final = 4
_QUEUE_TIMEOUT_S: Final = 15.0


@asynccontextmanager
async def slot(slots: asyncio.Semaphore) -> AsyncIterator[None]:
    """Admit a login to one step for the duration of the block. The HTTP server limits how many can wait.

    Raises:
        Overloaded: No slot became free in time.
    """
    try:
        async with asyncio.timeout(_QUEUE_TIMEOUT_S):
            await slots.acquire()
    except TimeoutError:
        raise Overloaded("too many logins are waiting") from None
    try:
        yield
    finally:
        slots.release()


class Authenticator:
    """The state that the logins of one node share."""

    def __init__(self, settings: Config) -> None:
        self._fetch_keys = partial(fetch_any_keys, settings)
        self.key_sets = KeySets(self._fetch_keys)
        self._checks = asyncio.Semaphore(_CHECKS_MAX)
        self._reviews = asyncio.Semaphore(_REVIEWS_MAX)
        self._thread = asyncio.Semaphore(1)

    async def identify(self, method: AuthMethod, bearer: str) -> Identity:
        """Verify a bearer token.

        Raises:
            LoginError: The token is not valid.
            FetchError: The provider gave no usable response.
            PermissionDenied: The Kubernetes API server rejected the token.
            Overloaded: Too many logins are waiting.
        """
        config = config_of(method)
        if method.type == "oidc":  # an ID token alone proves nothing about who presents it
            raise InvalidLoginRequest(
                f"the auth method {quote(method.row_id)} takes no bearer token; sign in with the web UI "
                "or with kvnode login --type oidc"
            )
        if isinstance(config, JwtConfig):
            return await self._verify_jwt(config, bearer)
        if not bearer:
            raise LoginError("missing service account token")
        async with slot(self._reviews):
            return await token_review.review(config, bearer)

    async def check_provider(self, config: MethodConfig) -> None:
        """Fetch a provider's discovery document and keys, if the method uses any.

        This bypasses the cache, so that a failed check does not delay the next login.

        Raises:
            FetchError: The provider gave no usable response.
            LoginError: No login could succeed with that response.
        """
        if isinstance(config, JwtConfig) and not isinstance(config.keys, KeySet):
            async with slot(self._checks):
                keys = await self._fetch_keys(config.keys)
            if config.client:
                oidc.provider_of(config.keys.url, keys)
            if not keys.keys:
                raise LoginError("the provider publishes no usable signing key")

    async def compute[T](self, job: Callable[[], T]) -> T:
        """Run the CPU-bound part of a login in a thread, one job at a time."""
        async with slot(self._thread):
            running = asyncio.get_running_loop().run_in_executor(None, job)
            try:
                return await asyncio.shield(running)
            except asyncio.CancelledError:
                # Keep the slot until the thread is done, or clients that disconnect could fill the pool.
                await asyncio.gather(running, return_exceptions=True)
                raise

    async def _verify_jwt(self, config: JwtConfig, bearer: str) -> Identity:
        if not bearer:
            raise LoginError("missing jwt")
        source = config.keys
        keys = source if isinstance(source, KeySet) else await self.key_sets.find(source)
        identity = await self.compute(partial(jwts.verify, config, keys, bearer))
        if identity is None and not isinstance(source, KeySet):
            newer = await self.key_sets.find(source, refresh=True)
            if newer is not keys:
                identity = await self.compute(partial(jwts.verify, config, newer, bearer))
        if identity is None:
            raise LoginError("no known key successfully validated the token signature")
        return identity


def config_of(method: AuthMethod) -> MethodConfig:
    """Return the parsed configuration of a stored method.

    Raises:
        LoginError: The configuration cannot work. A restore may have stored it.
    """
    try:
        return load_config(method.type, method.config)
    except ValueError as error:
        raise LoginError(f"the auth method {quote(method.row_id)} is invalid: {error}") from error
