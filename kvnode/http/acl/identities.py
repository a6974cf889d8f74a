"""Finds out who somebody is, by what an auth method trusts.

``jwt``: a signed token (RFC 7519), checked with public keys that stand in the method's configuration or are
read from a URL. ``kubernetes``: the token of a service account, which the API server is asked about.
"""

from __future__ import annotations

import asyncio
import json
import re
import ssl
import time
from collections.abc import Iterator, Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final, NamedTuple

import aiohttp

from kvnode.acl.documents import AuthMethod
from kvnode.auth.key_sets import KeySet, KeySets, Source
from kvnode.errors import PermissionDenied
from kvnode.go_text import parse_duration_ns, quote
from kvnode.http.messages import Refusal
from kvnode.http.registry.filter_fields import TEXT, TEXTS, Field, an_object, map_of
from kvnode.tls.rules import trusting_context

_ALGORITHMS: Final = (
    "RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512", "EdDSA",
)  # fmt: skip
"""Those with a public key: with others, whoever can check a token could make one."""
_LEEWAYS_S: Final = {"ClockSkewLeeway": 60.0, "ExpirationLeeway": 150.0, "NotBeforeLeeway": 150.0}
"""As in Consul: for clocks that differ; and for how long a token is good that says only when it begins, or
only when it ends."""
_TIMEOUT_S: Final = 5.0
_ANSWER_BYTES_MAX: Final = 1 << 20
_JWT_MEMBERS: Final = frozenset(
    {
        *("JWTSupportedAlgs", "JWTValidationPubKeys", "JWKSURL", "JWKSCACert"),
        *("OIDCDiscoveryURL", "OIDCDiscoveryCACert", "BoundAudiences", "BoundIssuer"),
        *("ClaimMappings", "ListClaimMappings"),
        *_LEEWAYS_S,
    }
)
_KUBERNETES_MEMBERS: Final = frozenset(["Host", "CACert", "ServiceAccountJWT"])
_TEXTS: Final = _KUBERNETES_MEMBERS | {
    *("JWKSURL", "JWKSCACert", "OIDCDiscoveryURL", "OIDCDiscoveryCACert", "BoundIssuer")
}
_ACCOUNT: Final = re.compile(r"system:serviceaccount:([^:]+):([^:]+)").fullmatch


class Identity(NamedTuple):
    """Who somebody is."""

    fields: Mapping[str, Any]
    """What the selectors of binding rules see."""
    variables: Mapping[str, str]
    """What ``${…}`` in their names stands for."""


def check_config(kind: str, config: Any) -> None:
    """Judge the configuration of a method.

    Raises:
        ValueError: It cannot be used; the text says why.
    """
    known = {"jwt": _JWT_MEMBERS, "kubernetes": _KUBERNETES_MEMBERS}[kind]
    if not isinstance(config, dict):
        raise ValueError("Config must be an object")  # noqa: TRY004  # the client's mistake
    unknown = sorted(config.keys() - known)
    if unknown:
        raise ValueError(f"error decoding config: invalid keys: {', '.join(unknown)}")
    for name in _TEXTS & config.keys():
        if not isinstance(config[name] or "", str):
            raise ValueError(f"{name} must be a text")  # noqa: TRY004  # the client's mistake
        if name.endswith("CACert") and config[name]:
            _context(config[name])
    if kind == "kubernetes":
        for name in ("Host", "CACert", "ServiceAccountJWT"):
            if not config.get(name):
                raise ValueError(f"Config.{name} is required")
        return
    sources = ("JWTValidationPubKeys", "JWKSURL", "OIDCDiscoveryURL")
    if sum(bool(config.get(name)) for name in sources) != 1:
        names = "'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL'"
        raise ValueError(f'exactly one of {names} must be set for type "jwt"')
    algorithms = config.get("JWTSupportedAlgs") or ()
    for name in algorithms:
        if name not in _ALGORITHMS:
            raise ValueError(f"Invalid supported algorithm: {name}")
    for key in config.get("JWTValidationPubKeys") or ():
        _public_key(key)
    for name in _LEEWAYS_S:
        _leeway_s(config, name)
    for name in ("ClaimMappings", "ListClaimMappings"):
        if not isinstance(config.get(name) or {}, dict):
            raise ValueError(f"{name} must be an object")  # noqa: TRY004  # the client's mistake


def selectable(method: AuthMethod) -> Field:
    """Return what the selectors of a method's binding rules may name."""
    if method.type == "kubernetes":
        return an_object(serviceaccount=an_object("namespace name uid"))
    return an_object(value=map_of(TEXT), list=map_of(TEXTS))


def variables_of(method: AuthMethod) -> set[str]:
    """Return what may stand in ``${…}``."""
    if method.type == "kubernetes":
        return {f"serviceaccount.{name}" for name in ("namespace", "name", "uid")}
    mappings = json.loads(method.config).get("ClaimMappings") or {}
    return {f"value.{name}" for name in mappings.values()}


async def identify(method: AuthMethod, bearer: str, key_sets: KeySets) -> Identity:
    """Check what somebody shows; ``key_sets`` come from ``fetch_keys``.

    Raises:
        Refusal: It proves nothing, or could not be checked.
    """
    config = json.loads(method.config)
    try:
        check_config(method.type, config)  # an archive may have brought it
        if method.type == "kubernetes":
            return await _ask_kubernetes(config, bearer)
        return await _check_jwt(config, bearer, key_sets)
    except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
        raise Refusal(
            500, f"the auth method {quote(method.row_id)} cannot check it: {error}"
        ) from error


# -- jwt ------------------------------------------------------------------------------------------


async def _check_jwt(config: Mapping[str, Any], bearer: str, key_sets: KeySets) -> Identity:
    if not bearer:
        raise Refusal(500, "missing jwt")
    claims = await _claims(config, bearer, key_sets)
    _judge_times(config, claims)
    values = dict(_mapped(claims, config.get("ClaimMappings") or {}))
    lists = {
        name: [_text(item) for item in (found if isinstance(found, list) else [found])]
        for name, found in _found(claims, config.get("ListClaimMappings") or {})
    }
    variables = {f"value.{name}": value for name, value in values.items()}
    return Identity({"value": values, "list": lists}, variables)


async def _claims(config: Mapping[str, Any], bearer: str, key_sets: KeySets) -> dict[str, Any]:
    """Return the claims of a token that one of the method's keys has signed."""
    source = _source(config)
    if source is None:
        known = KeySet(
            tuple([(None, _public_key(text)) for text in config["JWTValidationPubKeys"]])
        )
        claims = _decode(config, bearer, known)
    else:
        known = await key_sets.find(source)
        claims = _decode(config, bearer, known)
        if claims is None:
            newer = await key_sets.find(source, anew=True)
            claims = None if newer is known else _decode(config, bearer, newer)
    if claims is None:
        raise Refusal(500, "no known key successfully validated the token signature")
    return claims


def _decode(config: Mapping[str, Any], bearer: str, known: KeySet) -> dict[str, Any] | None:
    """Return the claims of a token; None: no known key has signed it."""
    import jwt  # slow to load, and few need it

    audiences, issuer = config.get("BoundAudiences") or None, config.get("BoundIssuer") or None
    algorithms = list(config.get("JWTSupportedAlgs") or _ALGORITHMS)
    try:
        wanted = jwt.get_unverified_header(bearer).get("kid")
    except jwt.InvalidTokenError as error:
        raise Refusal(500, f"error parsing token: {error}") from error
    for key_id, key in known.keys:
        if None not in (wanted, key_id) and key_id != wanted:
            continue
        try:
            found: dict[str, Any] = jwt.decode(
                bearer,
                key,
                algorithms=algorithms,
                audience=audiences,
                issuer=issuer,
                leeway=_leeway_s(config, "ClockSkewLeeway"),
                # As in Consul: a token for somebody else is refused, unless an issuer was named.
                options={"verify_aud": bool(audiences) or not config.get("OIDCDiscoveryURL")},
            )
        except (
            jwt.InvalidSignatureError,
            jwt.InvalidAlgorithmError,
            jwt.InvalidKeyError,
            TypeError,
        ):
            continue  # another key
        except jwt.InvalidTokenError as error:
            raise Refusal(500, f"error validating claims: {error}") from error
        if known.issuer is not None and found.get("iss") != known.issuer:
            # Some providers sign for all of their customers with the same keys.
            raise Refusal(500, "error validating claims: Invalid issuer")
        return found
    return None


def _judge_times(config: Mapping[str, Any], claims: Mapping[str, Any]) -> None:
    """Let a token that says only when it begins, or only when it ends, be good for a short time."""
    begins = max(int(claims.get("iat") or 0), int(claims.get("nbf") or 0))
    ends = int(claims.get("exp") or 0)
    if not (begins or ends):
        raise Refusal(500, "no issue time, notbefore, or expiration time encoded in token")
    now, skew_s = time.time(), _leeway_s(config, "ClockSkewLeeway")
    if not ends and now > begins + _leeway_s(config, "ExpirationLeeway") + skew_s:
        raise Refusal(500, "error validating claims: Signature has expired")
    if not begins and now < ends - _leeway_s(config, "NotBeforeLeeway") - skew_s:
        raise Refusal(500, "error validating claims: The token is not yet valid")


def _leeway_s(config: Mapping[str, Any], name: str) -> float:
    """Return a leeway in seconds; absent or 0: the usual one, negative: none."""
    given = config.get(name) or 0
    if not isinstance(given, int | str):
        raise ValueError(f"{name} must be a duration")  # noqa: TRY004  # the client's mistake
    lasts_ns = parse_duration_ns(given) if isinstance(given, str) else given
    return max(0.0, lasts_ns / 1e9) if lasts_ns else _LEEWAYS_S[name]


def _source(config: Mapping[str, Any]) -> Source | None:
    """Return where the keys of a method are found; None: in its configuration."""
    if config.get("OIDCDiscoveryURL"):
        return Source(config["OIDCDiscoveryURL"], config.get("OIDCDiscoveryCACert"), True)
    if config.get("JWKSURL"):
        return Source(config["JWKSURL"], config.get("JWKSCACert"), False)
    return None


async def fetch_keys(source: Source) -> KeySet:
    """Ask an issuer for its keys.

    Raises:
        ValueError: It gives none that can be used.
        OSError, TimeoutError, aiohttp.ClientError: It cannot be asked.
    """
    import jwt

    url, issuer = source.url, None
    if source.is_issuer:
        about = f"{url.rstrip('/')}/.well-known/openid-configuration"
        found = await _fetch(about, source.authority)
        url, issuer = str(found.get("jwks_uri")), str(found.get("issuer"))
    try:
        keys = jwt.PyJWKSet.from_dict(await _fetch(url, source.authority)).keys
    except jwt.PyJWTError as error:
        raise ValueError(f"{url} answers no keys: {error}") from error
    return KeySet(tuple([(key.key_id, key.key) for key in keys]), issuer)


def _public_key(text: Any) -> Any:
    from cryptography.hazmat.primitives.serialization import load_pem_public_key  # slow to load

    try:
        return load_pem_public_key(str(text).encode())
    except ValueError as error:
        raise ValueError(f"error parsing public key: {error}") from error


def _found(claims: Mapping[str, Any], mappings: Mapping[str, str]) -> Iterator[tuple[str, Any]]:
    """Yield the claims that are wanted, by their new names; ``/a/b`` means b inside of a."""
    for claim, name in mappings.items():
        value: Any = claims
        for part in claim.strip("/").split("/") if claim.startswith("/") else [claim]:
            value = value.get(part) if isinstance(value, dict) else None
        if value is not None:
            yield name, value


def _mapped(claims: Mapping[str, Any], mappings: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    found = dict(_found(claims, mappings))
    for name in mappings.values():
        yield name, _text(found.get(name, ""))


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | float):
        return str(value)
    raise Refusal(500, "a claim that is mapped is neither text nor number nor boolean")


# -- kubernetes -----------------------------------------------------------------------------------


async def _ask_kubernetes(config: Mapping[str, Any], bearer: str) -> Identity:
    """Ask the API server whose token it is."""
    if not bearer:
        raise Refusal(500, "missing service account token")
    review = {
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenReview",
        "spec": {"token": bearer},
    }
    url = config["Host"].rstrip("/") + "/apis/authentication.k8s.io/v1/tokenreviews"
    found = await _fetch(url, config["CACert"], review, config["ServiceAccountJWT"])
    status = found.get("status") or {}
    account = _ACCOUNT((status.get("user") or {}).get("username", ""))
    if not status.get("authenticated") or account is None:
        why = f": {status['error']}" if status.get("error") else ""
        raise PermissionDenied(lacks=f"a service account's token{why}")
    namespace, name = account.groups()
    fields = {"namespace": namespace, "name": name, "uid": status["user"].get("uid", "")}
    variables = {f"serviceaccount.{key}": value for key, value in fields.items()}
    return Identity({"serviceaccount": fields}, variables)


@lru_cache(maxsize=16)
def _context(authority: str) -> ssl.SSLContext:
    """Trust a CA, given as PEM."""
    try:
        return trusting_context(ca_text=authority)
    except ssl.SSLError as error:
        raise ValueError(f"error parsing the CA certificate: {error}") from error


async def _fetch(
    url: str, authority: str | None, document: Any = None, bearer: str = ""
) -> dict[str, Any]:
    """Read a JSON object; with ``document`` send that first."""
    headers = {"Authorization": f"Bearer {bearer}"} if bearer else {}
    tls: ssl.SSLContext | bool = False
    if url.startswith("https:"):
        # To read everybody whom the system trusts takes a while.
        tls = _context(authority) if authority else await asyncio.to_thread(trusting_context)
    connector = aiohttp.TCPConnector(ssl=tls)
    async with (
        asyncio.timeout(_TIMEOUT_S),
        aiohttp.ClientSession(connector=connector, headers=headers) as session,
        session.request(
            "GET" if document is None else "POST", url, json=document, allow_redirects=False
        ) as answer,
    ):
        if answer.status not in (HTTPStatus.OK, HTTPStatus.CREATED):
            raise ValueError(f"{url} answers {answer.status}")
        body = bytearray()
        async for chunk in answer.content.iter_chunked(64 << 10):
            body += chunk
            if len(body) > _ANSWER_BYTES_MAX:
                raise ValueError(f"{url} answers more than {_ANSWER_BYTES_MAX} bytes")
    found = json.loads(body)
    if not isinstance(found, dict):
        raise ValueError(f"{url} answers no JSON object")  # noqa: TRY004  # not our caller's mistake
    return found
