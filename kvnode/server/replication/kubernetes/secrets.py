"""Creates a cluster's Secrets: a CA with the pods' certificate, the peer secret and ACL tokens.

A Job runs this code; nodes never do. An existing Secret is never replaced, but a certificate that is
about to expire is renewed under the same CA.
"""

import base64
import datetime
import uuid
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kvnode.common.tls import authority
from kvnode.errors import ApiServerFailed
from kvnode.server.replication.kubernetes.api import ApiServer
from kvnode.server.replication.kubernetes.past import Past
from kvnode.server.replication.transport.secret import ALLOW_NONE

_TRIES = 3
_NEW = Past()
_LABELS = {"app.kubernetes.io/managed-by": "kvnode"}
"""Helm does not manage these Secrets, so neither an upgrade nor ``helm uninstall`` changes them."""


class CertificateRequest(NamedTuple):
    """The certificate that a cluster needs."""

    secret: str
    """Name of the Secret with ``tls.crt``, ``tls.key``, ``ca.crt``."""
    ca_secret: str
    """Name of the Secret with the CA's ``tls.crt`` and ``tls.key``, which no pod mounts."""
    hosts: Sequence[str]
    """DNS names and addresses of the certificate."""
    days: int
    """The validity in days. The certificate is renewed when less than a third is left, or if it lacks a
    host.
    """


class Secrets:
    """Manages the Secrets of one namespace. Each method returns a message that describes its outcome."""

    def __init__(self, api: ApiServer) -> None:
        self._api = api

    async def ensure_peer_secret(
        self, name: str, key: str, past: Past = _NEW, *, may_update: bool = False
    ) -> str:
        """Create the secret that peers share, if it does not exist.

        If pods run without it, the secret starts with the line ``allow-none``, so that a rolling restart
        works. With ``may_update``, a Secret that an earlier release has left gains or loses that line.

        Raises:
            ApiServerFailed: A request failed, or the Secret exists without this key and so has another use.
        """
        is_optional = past.has_run_without(name)
        lines = (f"{ALLOW_NONE}\n" if is_optional else "") + authority.make_secret()
        found = await self._ensure(name, "Opaque", {key: lines.encode()})
        if not found and is_optional:
            return f"Secret {name}: made with allow-none, because pods already run without a secret"
        if not found:
            return f"Secret {name}: made"
        if not found.get(key):
            raise ApiServerFailed(f"Secret {name} exists but has no {key}: choose another name")
        required = without_allow_none(found[key])
        if may_update and required == found[key] and past.runs_without(name):
            await self.replace(name, key, required, f"{ALLOW_NONE}\n".encode() + required)
            return f"Secret {name}: kept, with allow-none, because pods run without a secret"
        if may_update and required != found[key] and past.is_new and not is_optional:
            await self.replace(name, key, found[key], required)
            return f"Secret {name}: kept, without allow-none"
        return f"Secret {name}: kept"

    async def ensure_tokens(self, name: str, keys: Sequence[str]) -> str:
        """Create a Secret with an ACL token under each key, or add the missing ones.

        Raises:
            ApiServerFailed: The outcome may be unknown. The call is safe to retry.
        """
        created = {key: str(uuid.uuid4()).encode() for key in keys}
        if await self._ensure(name, "Opaque", created) is None:
            return f"Secret {name}: made"
        for _ in range(_TRIES):
            found, version = await self._read_versioned(name)
            if found is None:
                break
            missing = {key: token for key, token in created.items() if not found.get(key)}
            if not missing:
                return f"Secret {name}: kept"
            # If two Jobs run concurrently, the second gets 409 and keeps the first one's tokens.
            patch = {"metadata": {"resourceVersion": version}, "data": _encoded(missing)}
            if await self._api.call("PATCH", self._path(name), patch, may_be=409) is not None:
                return f"Secret {name}: kept, with {', '.join(missing)} added"
        raise ApiServerFailed(f"Secret {name} is being changed or deleted by another client")

    async def replace_tokens(self, name: str) -> str:
        """Give each key of a Secret a new token. A missing Secret is not created."""
        found = await self.read(name)
        if not found:
            return f"Secret {name}: absent"
        await self.store(name, {key: str(uuid.uuid4()).encode() for key in found})
        return f"Secret {name}: replaced, because its token is revoked"

    async def ensure_certificate(self, request: CertificateRequest) -> str:
        """Create a CA and a certificate, or renew the certificate if it is due.

        Raises:
            ApiServerFailed: A request failed, or the certificate is due and its CA is missing.
        """
        found = await self.read(request.secret)
        if found is not None and not (why := _why_renew(found, request)):
            return f"Secret {request.secret}: kept, good until {_expiry(found):%Y-%m-%d}"
        ca = await self._ensure_ca(request, first=found is None)
        pair = authority.make_certificate(ca, "kvnode", request.hosts, days=request.days)
        data = {"tls.crt": pair.cert, "tls.key": pair.key, "ca.crt": ca.cert}
        if found is None:
            other = await self._ensure(request.secret, "kubernetes.io/tls", data)
            return f"Secret {request.secret}: {'kept' if other else 'made'}"
        # Only the certificate changes, not the CA that peers trust.
        await self._api.call("PATCH", self._path(request.secret), {"data": _encoded(data)})
        return f"Secret {request.secret}: a new certificate, since {why}"

    async def read(self, name: str) -> dict[str, bytes] | None:
        """Return a Secret's data, or None if it does not exist."""
        return (await self._read_versioned(name))[0]

    async def store(self, name: str, data: Mapping[str, bytes]) -> None:
        """Set some keys of a Secret, and create it if it does not exist."""
        found = await self._ensure(name, "Opaque", data)
        if found is not None and not data.items() <= found.items():
            await self._api.call("PATCH", self._path(name), {"data": _encoded(data)})

    async def replace(self, name: str, key: str, old: bytes, new: bytes) -> None:
        """Change the value of a key.

        Raises:
            ApiServerFailed: A request failed, or the value is no longer ``old``.
        """
        found, version = await self._read_versioned(name)
        if found is None or found.get(key) != old:
            raise ApiServerFailed(f"Secret {name} was changed by another client")
        patch = {"metadata": {"resourceVersion": version}, "data": _encoded({key: new})}
        await self._api.call("PATCH", self._path(name), patch)

    async def _ensure_ca(
        self, request: CertificateRequest, *, first: bool
    ) -> authority.CertificatePair:
        if first:
            created = authority.make_ca()
            data = {"tls.crt": created.cert, "tls.key": created.key}
            found = await self._ensure(request.ca_secret, "kubernetes.io/tls", data)
            if not found:
                return created
        else:
            found = await self.read(request.ca_secret) or {}
        try:
            return authority.CertificatePair(found["tls.crt"], found["tls.key"])
        except KeyError:
            raise ApiServerFailed(
                f"Secret {request.ca_secret} has no tls.crt and tls.key, so no certificate can be issued: "
                f"restore it, or delete {request.secret} too and restart all pods together"
            ) from None

    async def _ensure(
        self, name: str, kind: str, data: Mapping[str, bytes]
    ) -> dict[str, bytes] | None:
        """Create a Secret and return None. If it already exists, return its data instead."""
        document = {
            "apiVersion": "v1",
            "kind": "Secret",
            "type": kind,
            "metadata": {"name": name, "labels": _LABELS},
            "data": _encoded(data),
        }
        for _ in range(_TRIES):
            found = await self.read(name)
            if found is not None:
                return found
            # If two Jobs run concurrently, the second gets 409 and reads the first one's Secret.
            created = await self._api.call("POST", self._path(""), document, may_be=409)
            if created is not None:
                return None
        raise ApiServerFailed(f"Secret {name} is being created and deleted by another client")

    async def _read_versioned(self, name: str) -> tuple[dict[str, bytes] | None, str]:
        """Return a Secret's data and resource version. The data is None if the Secret does not exist."""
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


def without_allow_none(text: bytes) -> bytes:
    """Return a peer secret's file without its ``allow-none`` lines."""
    lines = text.splitlines(keepends=True)
    return b"".join(line for line in lines if line.strip() != ALLOW_NONE.encode())


def _encoded(data: Mapping[str, bytes]) -> dict[str, str]:
    return {key: base64.b64encode(value).decode() for key, value in data.items()}


def _expiry(found: Mapping[str, bytes]) -> datetime.datetime:
    return authority.expiry(found["tls.crt"])


def _why_renew(found: Mapping[str, bytes], request: CertificateRequest) -> str:
    """Return the reason for renewing a certificate, or an empty string if it is not due."""
    try:
        left = _expiry(found) - datetime.datetime.now(datetime.UTC)
        missing = set(request.hosts) - set(authority.hosts(found["tls.crt"]))
    except KeyError, ValueError:
        return "the old one is missing or unreadable"
    if left < datetime.timedelta(days=request.days) / 3:
        return f"the old one expires in {left.days} days"
    return f"the old one is not for {min(missing)}" if missing else ""
