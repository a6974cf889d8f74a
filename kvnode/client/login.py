"""Programs that log in by what they are: a pod by its token, which Kubernetes puts into a file and renews.

An auth method of the cluster gives an access token for it (docs/operations/acls.md). A new one is asked
for when half of its life is over, or when the cluster does not know it any more.
"""

from __future__ import annotations

import asyncio
import json
import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from yarl import URL

from kvnode.client.failures import from_answer
from kvnode.client.origin import is_success
from kvnode.client.results import parse_token
from kvnode.errors import BadRequest, KvnodeError, NotNow, PermissionDenied
from kvnode.text.decoding import decode_text

if TYPE_CHECKING:  # it takes long to load, and whoever calls this has done so
    import aiohttp

SERVICE_ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount/token"
"""Where every pod finds the token of its service account."""
ANSWER_S: Final = 10.0
AGAIN_S: Final = 10.0
"""Between two tries to renew a token that still counts."""


class Login:
    """Shows an access token with every request: a middleware of aiohttp."""

    def __init__(self, method: str, token_file: str) -> None:
        """Nothing is read yet.

        Args:
            method: Name of the auth method.
            token_file: What proves who this program is.
        """
        self._method = method
        self._token_file = token_file
        self._renewing = asyncio.Lock()
        self._secret = ""
        self._renew_s = self._end_s = 0.0
        """Loop times."""
        self._at: aiohttp.ClientRequest | None = None
        """What was sent where the token comes from."""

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
            return response  # its body is gone
        request.headers["X-Consul-Token"] = await self._current(request)
        return await send(request)

    async def log_out(self) -> None:
        """End the token. Without an answer, its own end has to do."""
        request, secret, self._secret = self._at, self._secret, ""
        if request is not None and secret:
            with suppress(KvnodeError):
                await self._ask(request, "logout", b"", secret)

    async def _current(self, request: aiohttp.ClientRequest) -> str:
        """Return the token; log in if need be. While the old one counts, only one request waits for that."""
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
        self._renew_s = min(now + AGAIN_S, self._end_s)
        try:
            await self._log_in(request)
        except KvnodeError:
            if not self._secret:
                raise

    async def _log_in(self, request: aiohttp.ClientRequest) -> None:
        try:
            proof = decode_text(await asyncio.to_thread(Path(self._token_file).read_bytes))
        except (OSError, ValueError) as error:
            raise BadRequest(f"nothing to log in with: {error}") from error
        asked = asyncio.get_running_loop().time()
        document = {"AuthMethod": self._method, "BearerToken": proof.strip()}
        answer = await self._ask(request, "login", json.dumps(document).encode())
        self._secret, lives_s = parse_token(answer)
        self._at = request
        self._renew_s, self._end_s = asked + lives_s / 2, asked + lives_s

    async def _ask(
        self, request: aiohttp.ClientRequest, what: str, body: bytes, secret: str = ""
    ) -> bytes:
        """Ask the node that ``request`` is for."""
        import aiohttp

        from kvnode.client.connections import from_exception, open_pool

        url = _beside(request.url, f"/v1/acl/{what}")
        try:
            async with (
                open_pool(secret) as pool,
                pool.post(
                    url,
                    data=body,
                    ssl=request.ssl,
                    server_hostname=request.server_hostname,
                    allow_redirects=False,
                    timeout=aiohttp.ClientTimeout(total=ANSWER_S),
                ) as response,
            ):
                answer = await response.read()
                if is_success(response.status, response.headers):
                    return answer
                failure = from_answer(url, response.status, response.headers, answer)
        except (aiohttp.ClientError, TimeoutError) as error:
            failure = from_exception(error, str(url.origin()))
        if isinstance(failure, PermissionDenied):
            raise PermissionDenied(f"the auth method {self._method} lets nobody in here: {failure}")
        if isinstance(failure, NotNow):
            failure.took_effect = "no"  # the request itself was not sent
        raise failure


def login_of(method: str, token_file: str | None) -> Login:
    """Return how to log in by an auth method; a file that is not given comes from the environment."""
    if token_file is None:
        token_file = os.environ.get("KVNODE_AUTH_TOKEN_FILE", "") or SERVICE_ACCOUNT
    return Login(method, token_file)


def _beside(url: URL, path: str) -> URL:
    """Return another route of the same node."""
    return url.with_path(url.raw_path.partition("/v1/")[0] + path, encoded=True)
