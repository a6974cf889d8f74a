"""The JWKS cache, with a controlled clock and issuer."""

import asyncio

import pytest

from kvnode.common import limits
from kvnode.server.api.auth import key_sets
from kvnode.server.api.auth.fetch import FetchError
from kvnode.server.api.auth.key_sets import (
    FRESH_S,
    PAUSE_S,
    STALE_S,
    KeySet,
    KeySets,
    KeySource,
    fetch_keys,
)
from tests.support.acl.logins import JWK

SOURCE = KeySource("https://issuer.invalid", "", False)


class Issuer:
    def __init__(self) -> None:
        self.now = 0.0
        self.requests = 0
        self.keys: KeySet | None = KeySet((("a", object()),))
        self.responds = asyncio.Event()
        self.responds.set()
        self.cache = KeySets(self.fetch, lambda: self.now)

    async def fetch(self, _: KeySource) -> KeySet:
        self.requests += 1
        await self.responds.wait()
        if self.keys is None:
            raise FetchError("down")
        return self.keys


async def test_unknown_kid_during_an_outage_neither_evicts_nor_delays_the_cached_keys():
    issuer = Issuer()
    good = await issuer.cache.find(SOURCE)
    issuer.keys, issuer.now = None, PAUSE_S
    issuer.responds.clear()
    refresh = asyncio.create_task(issuer.cache.find(SOURCE, refresh=True))
    await asyncio.sleep(0)
    assert await issuer.cache.find(SOURCE) is good
    issuer.responds.set()
    with pytest.raises(FetchError, match="down"):
        await refresh
    assert await issuer.cache.find(SOURCE) is good
    assert issuer.requests == 2


async def test_keys_outlive_an_outage_for_a_limited_time():
    issuer = Issuer()
    good = await issuer.cache.find(SOURCE)
    issuer.keys, issuer.now = None, FRESH_S
    assert await issuer.cache.find(SOURCE) is good
    issuer.now = STALE_S
    for _ in range(3):
        with pytest.raises(FetchError, match="down"):
            await issuer.cache.find(SOURCE)
    assert issuer.requests == 3


async def test_empty_key_set_withdraws_the_cached_keys(serve):
    documents = {"/": {"keys": [JWK]}}
    url, _ = await serve(documents)
    now = [0.0]
    cache, source = KeySets(clock=lambda: now[0]), KeySource(url, "", False)
    assert len((await cache.find(source)).keys) == 1
    documents["/"], now[0] = {"keys": []}, FRESH_S
    assert (await cache.find(source)).keys == ()


async def test_unusable_entries_of_a_jwks_are_skipped(serve):
    unusable = [
        *(1, None, {}, {"kty": []}, {"kty": "RSA", "n": 1, "e": 1}, {"kty": "oct", "k": "YQ"}),
        *(JWK | {"use": "enc"}, JWK | {"x": "!"}, JWK | {"alg": "none"}, JWK | {"alg": ["a"]}),
    ]
    url, _ = await serve({"/": {"keys": [*unusable, JWK]}})
    assert [kid for kid, _ in (await fetch_keys(KeySource(url, "", False))).keys] == ["k1"]


@pytest.mark.parametrize(
    ("document", "why"),
    [
        ([], "not a JSON object"),
        ({"keys": {}}, "not a JWKS"),
        ({"keys": [{}] * (limits.JWKS_KEYS.maximum + 1)}, "number of keys"),
        ({"keys": [], "x": "x" * limits.PROVIDER_RESPONSE.maximum}, "the limit is 1 MiB"),
    ],
    ids=["array", "object", "many", "large"],
)
async def test_malformed_or_oversized_jwks_is_rejected(serve, document, why):
    url, _ = await serve({"/": document})
    with pytest.raises(FetchError, match=why):
        await fetch_keys(KeySource(url, "", False))


@pytest.mark.parametrize(
    ("document", "why"),
    [
        ({"issuer": "i", "jwks_uri": "http://issuer.invalid/keys"}, "not an https URL"),
        ({"jwks_uri": "https://issuer.invalid/keys"}, "lacks jwks_uri or issuer"),
    ],
)
async def test_discovery_cannot_drop_tls_or_the_issuer(monkeypatch, document, why):
    async def fetch_json(*_, **_options):
        return document

    monkeypatch.setattr(key_sets, "fetch_json", fetch_json)
    with pytest.raises(FetchError, match=why):
        await fetch_keys(SOURCE._replace(is_issuer=True))
