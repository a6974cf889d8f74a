"""Verifies a JWT (RFC 7519) and extracts the claims that an auth method maps."""

import json
import math
import re
import time
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.server.api.auth.identity import Identity, LoginError
from kvnode.server.api.auth.key_sets import KeySet, KeySource
from kvnode.server.api.auth.method_config import JwtConfig

_LONE_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_is_array_index: Final = re.compile(r"[0-9]{1,9}").fullmatch
_MALFORMED: Final = (ValueError, TypeError, OverflowError, RecursionError)
"""PyJWT lets these escape for values such as ``"exp": Infinity``."""


class _Signed(NamedTuple):
    """The parts of a token that has not been verified. The first two may be any JSON value."""

    algorithm: Any
    key_id: object
    message: bytes
    signature: bytes


def verify(config: JwtConfig, key_set: KeySet, bearer: str) -> Identity | None:
    """Return the identity in a token. The arguments and errors are those of ``verified_claims``."""
    claims = verified_claims(config, key_set, bearer)
    return None if claims is None else identity_in(config, claims)


def verified_claims(config: JwtConfig, key_set: KeySet, bearer: str) -> dict[str, Any] | None:
    """Return the claims of a token, or None if no key of the set has signed it. Any thread may call this.

    Raises:
        LoginError: The token is malformed, or its claims are not valid.
    """
    import jwt  # slow to import

    signed = _parse(bearer)
    if signed.algorithm not in config.algorithms:
        return None
    for key in _candidate_keys(config, key_set, signed.key_id):
        if _has_signed(key, signed):
            try:
                claims = _validated_claims(config, bound_key(key, signed.algorithm), bearer)
                _check_open_ended_validity(config, claims)
            except (jwt.PyJWTError, *_MALFORMED) as error:
                raise LoginError(f"error validating claims: {error}") from error
            if key_set.issuer is not None and claims.get("iss") != key_set.issuer:
                # Some providers sign the tokens of all their customers with the same keys.
                raise LoginError("error validating claims: Invalid issuer")
            return claims
    return None


def _parse(bearer: str) -> _Signed:
    """Split a token. PyJWT would parse all of it again for each key, which is slow for a large forged one."""
    from jwt.utils import base64url_decode

    try:
        head, payload, signature = bearer.encode("ascii").split(b".")
        header = json.loads(base64url_decode(head))
        message = b"%b.%b" % (head, payload)
        return _Signed(header["alg"], header.get("kid"), message, base64url_decode(signature))
    except (KeyError, *_MALFORMED) as error:
        raise LoginError("error parsing token: it is not a signed JWT") from error


def _candidate_keys(config: JwtConfig, key_set: KeySet, wanted: object) -> list[Any]:
    """Return the keys that the token's ``kid`` does not rule out."""
    keys = [key for key_id, key in key_set.keys if None in (wanted, key_id) or key_id == wanted]
    if isinstance(config.keys, KeySource):  # static keys were counted when they were written
        try:
            limits.JWT_KEYS.check(len(keys))
        except limits.LimitError as error:
            raise LoginError(f"{error}; the token needs a kid that identifies its key") from error
    return keys


def _has_signed(key: Any, signed: _Signed) -> bool:
    """Whether ``key`` signed the token. ``_validated_claims`` then verifies the whole token with it."""
    import jwt

    try:
        algorithm = jwt.get_algorithm_by_name(signed.algorithm)
        return algorithm.verify(signed.message, algorithm.prepare_key(key), signed.signature)
    except (jwt.PyJWTError, *_MALFORMED):  # the key is of another type than the algorithm needs
        return False


def bound_key(key: Any, algorithm: str) -> Any:
    """Bind a key to one algorithm, if the installed PyJWT supports that.

    PyJWT 2.16 deprecates unbound keys. Earlier versions have no ``jwt.Key``.
    """
    import jwt

    key_class = getattr(jwt, "Key", None)
    return key if key_class is None else key_class.load(key, algorithm)


def _validated_claims(config: JwtConfig, key: Any, bearer: str) -> dict[str, Any]:
    import jwt

    uses_discovery = isinstance(config.keys, KeySource) and config.keys.is_issuer
    return jwt.decode(
        bearer,
        key,
        algorithms=list(config.algorithms),
        audience=config.audiences or None,
        issuer=config.issuer or None,
        leeway=config.clock_skew_s,
        # As in Consul: with no bound audience, a token that has one is rejected, except with discovery.
        options={"verify_aud": bool(config.audiences) or not uses_discovery},
    )


def _check_open_ended_validity(config: JwtConfig, claims: Mapping[str, Any]) -> None:
    """Limit the validity of a token that states only its start or only its end."""
    start = max(int(claims.get("iat") or 0), int(claims.get("nbf") or 0))
    end = int(claims.get("exp") or 0)
    if not (start or end):
        raise LoginError("no issue time, notbefore, or expiration time encoded in token")
    now = time.time()
    if not end and now > start + config.expiration_leeway_s + config.clock_skew_s:
        raise LoginError("error validating claims: Signature has expired")
    if not start and now < end - config.not_before_leeway_s - config.clock_skew_s:
        raise LoginError("error validating claims: The token is not yet valid")


def has_mapped_claims(config: JwtConfig, claims: Mapping[str, Any]) -> bool:
    """Whether every claim that the method maps is present."""
    mappings = {**config.claim_mappings, **config.list_claim_mappings}
    return len(list(_present(claims, mappings))) == len(mappings)


def identity_in(config: JwtConfig, claims: Mapping[str, Any]) -> Identity:
    """Map verified claims to an identity. Raises ``LoginError`` if a claim has the wrong type."""
    values = {
        name: _as_string(claim, value)
        for claim, name, value in _present(claims, config.claim_mappings)
    }
    lists = {}
    for claim, name, value in _present(claims, config.list_claim_mappings):
        items = value if isinstance(value, list) else [value]
        lists[name] = [_as_string(claim, item) for item in items if item != ""]
    return mapped_identity(config, {"value": values, "list": lists})


def mapped_identity(config: JwtConfig, fields: Mapping[str, Any]) -> Identity:
    """Return the identity whose claims are already mapped, as in ``Identity.fields``."""
    values = fields["value"]
    variables = {f"value.{name}": values.get(name, "") for name in config.claim_mappings.values()}
    return Identity(fields, variables)


def _present(
    claims: Mapping[str, Any], mappings: Mapping[str, str]
) -> Iterator[tuple[str, str, Any]]:
    """Yield claim, mapped name and value for each mapped claim that exists and is not null."""
    for claim, name in mappings.items():
        value = _follow_pointer(claims, claim) if claim.startswith("/") else claims.get(claim)
        if value is not None:
            yield claim, name, value


def _follow_pointer(value: Any, pointer: str) -> Any:
    """Resolve a JSON pointer (RFC 6901). Return None if it leads nowhere."""
    for part in pointer.strip("/").split("/"):
        if isinstance(value, dict):
            value = value.get(part.replace("~1", "/").replace("~0", "~"))
        elif isinstance(value, list) and _is_array_index(part) and int(part) < len(value):
            value = value[int(part)]
        else:
            return None
    return value


def _as_string(claim: str, value: Any) -> str:
    """Convert a scalar as Consul does, which drops the fraction of a number."""
    if isinstance(value, str):
        return _LONE_SURROGATE.sub("\ufffd", value)
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int) or (isinstance(value, float) and math.isfinite(value)):
        return str(int(value))
    raise LoginError(
        f"error converting claim {quote(claim)}: it is not a string, number or boolean"
    )
