"""Logs in through an auth method, typically with the service account token that Kubernetes mounts in a
pod.

The cluster exchanges that bearer token for an ACL token (docs/operations/acls.md). The client logs in
again when half of the ACL token's lifetime has passed, or when the cluster no longer knows the token.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from yarl import URL

from kvnode.client.failures import error_from_response
from kvnode.client.origin import is_success
from kvnode.client.results import parse_token
from kvnode.errors import BadRequest, KvnodeError, NotNow, PermissionDenied
from kvnode.text.decoding import decode_text

if TYPE_CHECKING:  # slow to import
    import aiohttp

SERVICE_ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount/token"
"""The path of the service account token in a pod."""
TIMEOUT_S: Final = 10.0
RETRY_S: Final = 10.0
"""The interval between attempts to renew a token that is still valid."""


class Login:
    """An aiohttp middleware that logs in and adds the ACL token to every request."""

    def __init__(self, method: str, token_file: str) -> None:
        """Prepare the login without reading the file.

        Args:
            method: The name of the auth method.
            token_file: The file with the bearer token.
        """
        self._method = method
        self._token_file = token_file
        self._renewing = asyncio.Lock()
        self._secret = ""
        self._renew_s = self._end_s = 0.0
        """The times of renewal and expiry, on the event loop's clock."""
        self._issuer: aiohttp.ClientRequest | None = None
        """A request to the node that issued the token. The logout uses its address and TLS settings."""

    async def __call__(
        self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """Send a request with the token."""
        from aiohttp.payload import AsyncIterablePayload

        secret = await self._current(request)
        request.headers["X-Consul-Token"] = secret
        response = await send(request)
        if response.status != 403 or await response.read() != b"ACL not found":
            return response
        if self._secret == secret:
            self._secret = ""
        if isinstance(request.body, AsyncIterablePayload):
            return response  # a streamed body cannot be sent again
        request.headers["X-Consul-Token"] = await self._current(request)
        return await send(request)

    async def log_out(self) -> None:
        """Revoke the token. If the request fails, the token expires by itself."""
        request, secret, self._secret = self._issuer, self._secret, ""
        if request is not None and secret:
            with suppress(KvnodeError):
                await self._post(request, "logout", b"", secret)

    async def _current(self, request: aiohttp.ClientRequest) -> str:
        """Return the token, logging in if necessary. While the old token is valid, only one request
        waits.
        """
        if self._is_due():
            async with self._renewing:
                if self._is_due():
                    await self._renew(request)
        return self._secret

    def _is_due(self) -> bool:
        return not self._secret or asyncio.get_running_loop().time() >= self._renew_s

    async def _renew(self, request: aiohttp.ClientRequest) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self._end_s:
            self._secret = ""
        self._renew_s = min(now + RETRY_S, self._end_s)
        try:
            await self._log_in(request)
        except KvnodeError:
            if not self._secret:
                raise

    async def _log_in(self, request: aiohttp.ClientRequest) -> None:
        try:
            bearer_token = decode_text(await asyncio.to_thread(Path(self._token_file).read_bytes))
        except (OSError, ValueError) as error:
            raise BadRequest(f"cannot read the bearer token for the login: {error}") from error
        sent_at = asyncio.get_running_loop().time()
        document = {"AuthMethod": self._method, "BearerToken": bearer_token.strip()}
        content = await self._post(request, "login", json.dumps(document).encode())
        self._secret, lifetime_s = parse_token(content)
        self._issuer = request
        self._renew_s, self._end_s = sent_at + lifetime_s / 2, sent_at + lifetime_s

    async def _post(
        self, request: aiohttp.ClientRequest, what: str, body: bytes, secret: str = ""
    ) -> bytes:
        """Send a login or logout to the node that ``request`` is addressed to."""
        import aiohttp

        from kvnode.client.connections import from_exception, open_pool

        url = _sibling_url(request.url, f"/v1/acl/{what}")
        try:
            async with (
                open_pool(secret) as pool,
                pool.post(
                    url,
                    data=body,
                    ssl=request.ssl,
                    server_hostname=request.server_hostname,
                    allow_redirects=False,
                    timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
                ) as response,
            ):
                content = await response.read()
                if is_success(response.status, response.headers):
                    return content
                failure = error_from_response(url, response.status, response.headers, content)
        except (aiohttp.ClientError, TimeoutError) as error:
            failure = from_exception(error, str(url.origin()))
        if isinstance(failure, PermissionDenied):
            raise PermissionDenied(f"the auth method {self._method} denied the login: {failure}")
        if isinstance(failure, NotNow):
            failure.took_effect = "no"  # the caller's request was not sent
        raise failure


def _sibling_url(url: URL, path: str) -> URL:
    """Return the URL of another route on the same node."""
    return url.with_path(url.raw_path.partition("/v1/")[0] + path, encoded=True)
