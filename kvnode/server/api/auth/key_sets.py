"""Fetches and caches the signing keys of JWT issuers (JWKS, RFC 7517).

Anyone may attempt a login, so a login must not be able to trigger unlimited requests to an issuer, or to
evict its keys. There is one request per issuer at a time, a pause follows it, and a failed request leaves
the cached keys in place.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from kvnode.common import limits
from kvnode.common.scheduling.tasks import spawn
from kvnode.server.api.auth.fetch import FetchError, Form, fetch_json, scheme_of

FRESH_S: Final = 300.0
"""Keys are fetched again at this age, so a withdrawn key stays valid for up to this long."""
STALE_S: Final = 3600.0
"""While the issuer cannot be reached, its keys are used up to this age."""
PAUSE_S: Final = 5.0
"""The minimum time between the end of one request to an issuer and the start of the next."""
DISCOVERY_PATH: Final = "/.well-known/openid-configuration"
_SOURCES_MAX: Final = 100
_PUBLIC_PARAMETERS: Final = ("kty", "kid", "alg", "crv", "x", "y", "n", "e")
"""Private and symmetric key material in a JWK is never loaded."""


class KeySource(NamedTuple):
    """The location of an issuer's keys."""

    url: str
    ca_pem: str
    """The trusted CA certificates. If empty, the system's CAs are trusted."""
    is_issuer: bool
    """True if ``url`` is the issuer itself, whose OIDC discovery document names the JWKS URL."""
    uses_proxy: bool = False

    async def fetch(self, url: str, form: Form | None = None, bearer: str = "") -> dict[str, Any]:
        """Request one of the issuer's URLs with ``fetch_json``."""
        return await fetch_json(url, self.ca_pem, form, bearer, uses_proxy=self.uses_proxy)


class KeySet(NamedTuple):
    """The public keys of an issuer."""

    keys: tuple[tuple[str | None, Any], ...]
    """Each key with its ``kid``, if it has one."""
    issuer: str | None = None
    """The ``iss`` that tokens must have, according to the discovery document."""
    discovery: Mapping[str, Any] = MappingProxyType({})
    """The discovery document, if there is one."""


async def fetch_keys(source: KeySource) -> KeySet:
    """Download an issuer's keys.

    Raises:
        FetchError: A request failed, or a response is malformed.
    """
    if not source.is_issuer:
        return await load_keys(await source.fetch(source.url), None)
    document = await _discover(source)
    keys = await load_keys(await source.fetch(document["jwks_uri"]), document["issuer"])
    return keys._replace(discovery=document)


async def load_keys(jwks: dict[str, Any], issuer: str | None) -> KeySet:
    """Load the signing keys of a JWKS.

    Raises:
        FetchError: The document is malformed or too large.
    """
    entries = jwks.get("keys")
    if not isinstance(entries, list):
        raise FetchError("the response is not a JWKS")
    try:
        limits.JWKS_KEYS.check(len(entries))
    except limits.LimitError as error:
        raise FetchError(str(error)) from error
    return KeySet(await asyncio.to_thread(_signing_keys, entries), issuer)


async def _discover(source: KeySource) -> dict[str, Any]:
    """Return the OIDC discovery document, with a valid ``jwks_uri`` and ``issuer``."""
    location = source.url.rstrip("/") + DISCOVERY_PATH
    document = await source.fetch(location)
    url, issuer = document.get("jwks_uri"), document.get("issuer")
    if not (isinstance(url, str) and isinstance(issuer, str) and issuer):
        raise FetchError("the discovery document lacks jwks_uri or issuer")
    if scheme_of(url) not in ("https", scheme_of(source.url)):
        raise FetchError("jwks_uri in the discovery document is not an https URL")
    return document


def _signing_keys(entries: list[Any]) -> tuple[tuple[str | None, Any], ...]:
    """Load the keys that verify signatures. Other entries are skipped (RFC 7517 §5)."""
    import jwt  # slow to import

    keys = []
    for entry in entries:
        if isinstance(entry, dict) and entry.get("use") != "enc":
            public = {name: entry[name] for name in _PUBLIC_PARAMETERS if name in entry}
            with suppress(jwt.PyJWTError, ValueError, TypeError, KeyError, NotImplementedError):
                key = jwt.PyJWK(public)
                keys.append((key.key_id, key.key))
    return tuple(keys)


@dataclass
class _Entry:
    """The cache entry of one source."""

    keys: KeySet | None = None
    fetched_at: float = float("-inf")
    attempted_at: float = float("-inf")
    error: str = ""
    """Why the last request failed; empty if it succeeded."""
    request: asyncio.Task[None] | None = None


class KeySets:
    """A cache of the keys of the issuers that were used recently."""

    def __init__(
        self,
        fetch: Callable[[KeySource], Coroutine[Any, Any, KeySet]] = fetch_keys,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """``fetch`` must finish within a limited time, and raise ``FetchError`` on failure."""
        self._fetch = fetch
        self._clock = clock
        self._entries: dict[KeySource, _Entry] = {}

    async def find(
        self, source: KeySource, *, refresh: bool = False, pause_s: float | None = None
    ) -> KeySet:
        """Return an issuer's keys. With ``refresh``, look for newer ones even if they are fresh.

        ``pause_s`` replaces ``PAUSE_S``.

        Raises:
            FetchError: The issuer cannot be reached, and ``refresh`` is set or no usable keys are cached.
        """
        entry, pause_s = self._entry(source), PAUSE_S if pause_s is None else pause_s
        if refresh or self._clock() - entry.fetched_at >= FRESH_S:
            if entry.request is None and self._clock() - entry.attempted_at >= pause_s:
                # A task of its own, so that it continues if the client disconnects.
                entry.request = spawn(self._update(source, entry), name="fetch JWKS")
            # During an outage, logins with a cached key do not wait for each retry.
            can_proceed = entry.error and not refresh and self._is_usable(entry)
            if entry.request is not None and not can_proceed:
                await asyncio.shield(entry.request)
        if entry.keys is None or not self._is_usable(entry) or (refresh and entry.error):
            raise FetchError(entry.error)
        return entry.keys

    def _is_usable(self, entry: _Entry) -> bool:
        return self._clock() - entry.fetched_at < STALE_S

    def _entry(self, source: KeySource) -> _Entry:
        entry = self._entries[source] = self._entries.pop(source, _Entry())
        if len(self._entries) > _SOURCES_MAX:
            del self._entries[next(iter(self._entries))]
        return entry

    async def _update(self, source: KeySource, entry: _Entry) -> None:
        try:
            entry.keys = await self._fetch(source)
            entry.fetched_at, entry.error = self._clock(), ""
        except FetchError as error:
            entry.error = str(error)
        finally:
            entry.attempted_at, entry.request = self._clock(), None
