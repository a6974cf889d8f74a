"""Logs in through an auth method, typically with the service account token that Kubernetes mounts in a
pod.

The cluster exchanges that bearer token for an ACL token (docs/operations/acls/login.md). The client logs in
again when half of the ACL token's lifetime has passed, or when the cluster no longer knows the token.
"""

import json
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from yarl import URL

from kvnode.client.concurrency import runtime
from kvnode.client.failures import error_from_response, reject_foreign_success
from kvnode.client.origin import is_success
from kvnode.client.results import parse_token
from kvnode.client.routes import Outgoing, Reply, route_url
from kvnode.common.text.decoding import decode_text
from kvnode.errors import BadRequest, KvnodeError, NotNow, PermissionDenied, Reason

SERVICE_ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount/token"
"""The path of the service account token in a pod."""
TIMEOUT_S: Final = 10.0
RETRY_S: Final = 10.0
"""The interval between attempts to renew a token that is still valid."""


class Login:
    """Provides the ACL token for a client's requests."""

    def __init__(
        self,
        method: str,
        token_file: str,
        bases: Sequence[URL],
        send: Callable[[Outgoing, float], Awaitable[Reply]],
    ) -> None:
        """Prepare the login without reading the file.

        Args:
            method: The name of the auth method.
            token_file: The file with the bearer token.
            bases: The nodes' addresses, each with the path under which a proxy serves the API.
            send: Sends a request without a token.
        """
        self._method = method
        self._token_file = token_file
        self._bases = bases
        self._renewing = runtime.OneAtATime()
        self._send = send
        self._secret = ""
        self._renew_s = self._end_s = 0.0
        """The times of renewal and expiry, on the monotonic clock."""
        self._issuer: tuple[URL, int] | None = None
        """A URL on the node that issued the token, and the ID of the process that received it."""

    def forget(self, secret: str) -> None:
        """Discard a token that the cluster no longer knows."""
        if self._secret == secret:
            self._secret = ""

    async def log_out(self) -> None:
        """Revoke the token, unless it is the parent's. If the request fails, the token expires by itself."""
        issuer, secret, self._secret = self._issuer, self._secret, ""
        if secret and issuer is not None and issuer[1] == os.getpid():
            with suppress(KvnodeError):
                await self._post(issuer[0], "logout", b"", secret)

    async def token(self, node: URL) -> str:
        """Return the token, logging in if necessary. While the old token is valid, only one request
        waits.
        """
        if self._is_due():
            async with self._renewing:
                if self._is_due():
                    await self._renew(node)
        return self._secret

    def _is_due(self) -> bool:
        return not self._secret or time.monotonic() >= self._renew_s

    async def _renew(self, node: URL) -> None:
        now = time.monotonic()
        if now >= self._end_s:
            self._secret = ""
        self._renew_s = min(now + RETRY_S, self._end_s)
        try:
            await self._log_in(node)
        except KvnodeError:
            if not self._secret:
                raise

    async def _log_in(self, node: URL) -> None:
        try:
            bearer_token = decode_text(await runtime.read_file(Path(self._token_file).read_bytes))
        except (OSError, ValueError) as error:
            raise BadRequest(f"cannot read the bearer token for the login: {error}") from error
        sent_at = time.monotonic()
        document = {"AuthMethod": self._method, "BearerToken": bearer_token.strip()}
        content = await self._post(node, "login", json.dumps(document).encode())
        self._secret, lifetime_s = parse_token(content)
        self._issuer = node, os.getpid()
        self._renew_s, self._end_s = sent_at + lifetime_s / 2, sent_at + lifetime_s

    async def _post(self, node: URL, what: str, body: bytes, secret: str = "") -> bytes:
        """Send a login or logout to the node of the URL ``node``."""
        url = route_url(self._base_of(node), f"/v1/acl/{what}")
        headers = {"X-Consul-Token": secret} if secret else {}
        try:
            reply = await self._send(Outgoing("POST", url, body, headers), TIMEOUT_S)
            reject_foreign_success(url, reply)
            if is_success(reply.status, reply.headers):
                return reply.body
            failure = error_from_response(url, *reply)
        except KvnodeError as error:
            failure = error
        if isinstance(failure, PermissionDenied):
            raise PermissionDenied(
                f"the auth method {self._method} denied the login: {failure}",
                reason=Reason.LOGIN_DENIED,
            )
        if isinstance(failure, NotNow):
            failure.took_effect = "no"  # the caller's request was not sent
        raise failure

    def _base_of(self, url: URL) -> URL:
        """Return the address that a request's URL was built from, or else the first one."""
        matching = [
            base
            for base in self._bases
            if (base.scheme, base.host, base.port) == (url.scheme, url.host, url.port)
            and url.raw_path.startswith(base.raw_path.rstrip("/") + "/")
        ]
        return max(matching, key=lambda base: len(base.raw_path), default=self._bases[0])
