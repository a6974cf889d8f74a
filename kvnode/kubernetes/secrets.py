"""Makes the Secrets of a cluster once: a CA with the pods' certificate, the secret that peers share, tokens.

A Job runs this, never a node. A Secret that exists is never replaced; a certificate that is about to expire
is renewed under the same CA.
"""

from __future__ import annotations

import base64
import datetime
import uuid
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kvnode.errors import ApiServerFailed
from kvnode.kubernetes.api import ApiServer
from kvnode.tls import authority

_TRIES = 3
_LABELS = {"app.kubernetes.io/managed-by": "kvnode"}
"""Not Helm's: neither an upgrade nor ``helm uninstall`` touches them."""


class CertificateRequest(NamedTuple):
    """The certificate that a cluster needs."""

    secret: str
    """Name of the Secret with ``tls.crt``, ``tls.key``, ``ca.crt``."""
    ca_secret: str
    """Name of the Secret with the CA's ``tls.crt`` and ``tls.key``, which no pod mounts."""
    hosts: Sequence[str]
    """DNS names and addresses of the certificate."""
    days: int
    """How long it is valid. It is renewed when less than a third of that is left, or a name is missing."""


class Secrets:
    """The Secrets of one namespace. Every method returns a sentence that says what it did."""

    def __init__(self, api: ApiServer) -> None:
        """Make no call yet."""
        self._api = api

    async def ensure_peer_secret(self, name: str, key: str, *, is_optional: bool = False) -> str:
        """Create the secret that peers share, if it does not exist.

        With ``is_optional``, a new secret starts with the line ``allow-none``. Pods that use it still connect
        to pods without a secret, which a rolling restart requires.

        Raises:
            ApiServerFailed: Also when the Secret exists without this key, and so belongs to something else.
        """
        lines = ("allow-none\n" if is_optional else "") + authority.make_secret()
        found = await self._ensure(name, "Opaque", {key: lines.encode()})
        if not found and is_optional:
            return f"Secret {name}: made with allow-none, because pods already run without a secret"
        if not found:
            return f"Secret {name}: made"
        if not found.get(key):
            raise ApiServerFailed(f"Secret {name} is there and has no {key}: name another one")
        return f"Secret {name}: kept"

    async def ensure_tokens(self, name: str, keys: Sequence[str]) -> str:
        """Make a Secret with an access token under each key; add those that are missing.

        Raises:
            ApiServerFailed: The outcome may be unknown. Repeat it.
        """
        made = {key: str(uuid.uuid4()).encode() for key in keys}
        if await self._ensure(name, "Opaque", made) is None:
            return f"Secret {name}: made"
        for _ in range(_TRIES):
            found, version = await self._look(name)
            if found is None:
                break
            missing = {key: token for key, token in made.items() if not found.get(key)}
            if not missing:
                return f"Secret {name}: kept"
            # Of two Jobs at a time the second one gets 409, and keeps what the first one added.
            patch = {"metadata": {"resourceVersion": version}, "data": _encoded(missing)}
            if await self._api.call("PATCH", self._path(name), patch, may_be=409) is not None:
                return f"Secret {name}: kept, with {', '.join(missing)} added"
        raise ApiServerFailed(f"Secret {name} is changed or deleted by others meanwhile")

    async def ensure_certificate(self, request: CertificateRequest) -> str:
        """Make a CA and a certificate, or renew the certificate when it is due.

        Raises:
            ApiServerFailed: Also when a certificate is due and its CA is missing.
        """
        found = await self._read(request.secret)
        if found is not None and not (why := _why_renew(found, request)):
            return f"Secret {request.secret}: kept, good until {_end(found):%Y-%m-%d}"
        ca = await self._ensure_ca(request, first=found is None)
        pair = authority.make_certificate(ca, "kvnode", request.hosts, days=request.days)
        data = {"tls.crt": pair.cert, "tls.key": pair.key, "ca.crt": ca.cert}
        if found is None:
            other = await self._ensure(request.secret, "kubernetes.io/tls", data)
            return f"Secret {request.secret}: {'kept' if other else 'made'}"
        # Only the certificate changes, not the CA that peers trust.
        await self._api.call("PATCH", self._path(request.secret), {"data": _encoded(data)})
        return f"Secret {request.secret}: a new certificate, since {why}"

    async def _ensure_ca(self, request: CertificateRequest, *, first: bool) -> authority.Pair:
        if first:
            made = authority.make_ca()
            data = {"tls.crt": made.cert, "tls.key": made.key}
            found = await self._ensure(request.ca_secret, "kubernetes.io/tls", data)
            if not found:
                return made
        else:
            found = await self._read(request.ca_secret) or {}
        try:
            return authority.Pair(found["tls.crt"], found["tls.key"])
        except KeyError:
            raise ApiServerFailed(
                f"Secret {request.ca_secret} has no tls.crt and tls.key, so that no certificate can be made: "
                f"bring it back, or delete {request.secret} too and restart all pods together"
            ) from None

    async def _ensure(
        self, name: str, kind: str, data: Mapping[str, bytes]
    ) -> dict[str, bytes] | None:
        """Make a Secret; return its data instead if it exists already."""
        document = {
            "apiVersion": "v1",
            "kind": "Secret",
            "type": kind,
            "metadata": {"name": name, "labels": _LABELS},
            "data": _encoded(data),
        }
        for _ in range(_TRIES):
            found = await self._read(name)
            if found is not None:
                return found
            # Of two Jobs at a time the second one gets 409, and reads what the first one made.
            made = await self._api.call("POST", self._path(""), document, may_be=409)
            if made is not None:
                return None
        raise ApiServerFailed(f"Secret {name} comes and goes")

    async def _read(self, name: str) -> dict[str, bytes] | None:
        return (await self._look(name))[0]

    async def _look(self, name: str) -> tuple[dict[str, bytes] | None, str]:
        """Return a Secret's data and version; None: there is no such Secret."""
        found = await self._api.call("GET", self._path(name), may_be=404)
        if found is None:
            return None, ""
        try:
            data = found.get("data") or {}
            version = str(found.get("metadata", {}).get("resourceVersion", ""))
            return {
                key: base64.b64decode(text, validate=True) for key, text in data.items()
            }, version
        except (AttributeError, TypeError, ValueError) as error:
            raise ApiServerFailed(f"Secret {name} cannot be read: {error}") from error

    def _path(self, name: str) -> str:
        return f"/api/v1/namespaces/{self._api.namespace()}/secrets" + (f"/{name}" if name else "")


def _encoded(data: Mapping[str, bytes]) -> dict[str, str]:
    return {key: base64.b64encode(value).decode() for key, value in data.items()}


def _end(found: Mapping[str, bytes]) -> datetime.datetime:
    return authority.expiry(found["tls.crt"])


def _why_renew(found: Mapping[str, bytes], request: CertificateRequest) -> str:
    """Say why a certificate must be renewed; empty: it need not be."""
    try:
        left = _end(found) - datetime.datetime.now(datetime.UTC)
        missing = set(request.hosts) - set(authority.hosts(found["tls.crt"]))
    except (KeyError, ValueError):
        return "there is none that can be read"
    if left < datetime.timedelta(days=request.days) / 3:
        return f"the old one ends in {left.days} days"
    return f"the old one is not for {min(missing)}" if missing else ""
