"""Passes a request to the full client after its first attempt failed or got an unexpected response.

The client treats that attempt as its own. It decides which error to report and whether and where to
retry, and it ensures that a write is applied at most once.
"""

import asyncio
import sys
import time

from multidict import CIMultiDict

from kvnode.cli.fast_start.request import CONNECT_S, Failure, FastRequest, FastResponse
from kvnode.cli.streams import print_message
from kvnode.client.failures import reject_foreign_success
from kvnode.client.network.destination import Destination
from kvnode.client.network.requester import Requester
from kvnode.client.routes import Outgoing, Reply
from kvnode.common.net.error_texts import reason_of_response
from kvnode.errors import LEADERLESS, KvnodeError, PeerUnreachable, Timeout


def continue_with_client(request: FastRequest, first: FastResponse | Failure) -> FastResponse:
    """Continue a request after its first attempt, and return a successful response.

    Raises:
        KvnodeError: The request failed, with the same errors as in ``KvnodeClient``.
    """
    left_s = request.deadline - time.monotonic()
    if (
        isinstance(first, FastResponse)
        and first.status >= 500
        and reason_of_response(CIMultiDict(first.headers.items()), first.body) in LEADERLESS
        and sys.stderr.isatty()
    ):
        reason = first.body.decode(errors="replace").strip()
        print_message(f"kvnode: {reason}; retrying for up to {left_s:.0f} s")

    async def send() -> Reply:
        requester = _Requester(request, first)
        is_read = request.method == "GET"
        try:
            return await requester.request(
                request.method,
                request.path,
                request.query,
                body=request.body,
                safe=is_read,
                once=not is_read,
                allow_missing=is_read,
                deadline=asyncio.get_running_loop().time() + left_s,
            )
        finally:
            await requester.close()

    return FastResponse(*asyncio.run(send()))


class _Requester(Requester):
    """A ``Requester`` whose first attempt has already been made."""

    def __init__(self, request: FastRequest, first: FastResponse | Failure) -> None:
        target = request.target
        super().__init__(
            Destination(target.addresses, target.tls, target.token, http_auth=target.http_auth),
            timeout_s=target.timeout_s,
            connect_timeout_s=CONNECT_S,
            patient=False,
            idempotent=True,
        )
        self.use_plain_sender()
        self._key = request.key
        self._first: FastResponse | Failure | None = first

    async def _once(self, request: Outgoing, timeout_s: float) -> Reply:
        first, self._first = self._first, None
        if isinstance(first, FastResponse):
            reply = Reply(first.status, CIMultiDict(first.headers.items()), first.body)
            reject_foreign_success(request.url, reply)
            return reply
        if first is not None and (error := _as_client_error(first, str(request.url.origin()))):
            raise error
        if "Idempotency-Key" in request.headers:
            request = request._replace(headers={"Idempotency-Key": self._key})
        return await super()._once(request, timeout_s)


def _as_client_error(failure: Failure, url: str) -> KvnodeError | None:
    """Return the client's error for a failure, or None if nothing was sent and the client can simply
    retry.
    """
    if isinstance(failure.error, TimeoutError):
        if failure.connected:
            return Timeout(f"{url}: no response in time", took_effect="unknown")
        return PeerUnreachable(f"{url}: cannot connect in time", took_effect="no")
    if failure.connected:
        why = f"{url}: the connection broke: {failure.error}"
        return PeerUnreachable(why, took_effect="unknown")
    return None
