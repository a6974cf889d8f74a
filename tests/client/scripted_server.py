"""An HTTP server that gives scripted responses to the client."""

import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from aiohttp import web
from aiohttp.test_utils import TestServer

from kvnode.client import KvnodeClient

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
PAIR = (
    '[{"LockIndex":1,"Key":"a b/ç","Flags":18446744073709551615,"Value":"aGk=",'
    '"Session":"6f1c2c1e-8a2b-4c37-9d55-0f9a6f0f8f11","CreateIndex":3,"ModifyIndex":9}]'
)


@asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[str]:
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handler)
    async with TestServer(app) as server:
        yield str(server.make_url("/"))


def scripted_handler(*responses: web.Response) -> tuple[Handler, list[web.Request]]:
    """Return a handler that sends each response once and repeats the last, and the list of its requests."""
    seen: list[web.Request] = []

    async def handler(request: web.Request) -> web.StreamResponse:
        await request.read()
        response = responses[min(len(seen), len(responses) - 1)]
        seen.append(request)
        return web.Response(body=response.body, status=response.status, headers=response.headers)

    return handler, seen


def refused_address() -> str:
    """Return an address that refuses connections."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


def client(*addresses: str, timeout_s: float = 5.0) -> KvnodeClient:
    """Return a client without idempotency keys, which ``test_idempotent`` covers."""
    return KvnodeClient(addresses, timeout_s=timeout_s, idempotent=False)


TOKEN = {
    "SecretID": "s3cret",
    "CreateTime": "2026-01-01T00:00:00.123456789Z",
    "ExpirationTime": "2026-01-01T00:01:00.123456789Z",
}
