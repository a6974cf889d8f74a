"""A mock of the KV API on virtual time, in which tests plant faults."""

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from zlib import crc32

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from yarl import URL

from kvnode.cli.bench.plan import BenchPlan, Operation

Override = Callable[[web.Request, dict[str, bytes]], web.Response | None]
"""Returns a response in place of the store's, or None to let the store handle the request."""


@pytest.fixture(autouse=True)
async def bench_clock(virtual_time: None, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("load", "client"):
        monkeypatch.setattr(f"kvnode.cli.bench.{module}.monotonic", asyncio.get_running_loop().time)
    monkeypatch.setattr("kvnode.cli.bench.lateness.thread_time", lambda: 0.0)
    monkeypatch.setattr("kvnode.cli.bench.lateness.cpu_wait_s", lambda: 0.0)


class FakeStore:
    """An in-memory store whose responses a test can override or pause."""

    def __init__(self) -> None:
        self.data: dict[str, bytes] = {}
        self.override: Override = lambda request, data: None
        self.pause: asyncio.Event | None = None
        self.requests = 0
        self.delay_s: Callable[[], float] = lambda: 0.005

    async def handle(self, request: web.Request) -> web.Response:
        self.requests += 1
        if self.pause is not None:
            await self.pause.wait()
        body = await request.read()
        await asyncio.sleep(self.delay_s() if request.path.startswith("/v1/kv/") else 0.005)
        special = self.override(request, self.data)
        if special is not None:
            return special
        key = request.path.removeprefix("/v1/kv/")
        index = str(crc32(self.data.get(key, b"")))
        if request.query.get("cas", index) != index:
            return web.Response(text="false")
        if request.method == "PUT":
            self.data[key] = body
        elif request.method == "DELETE":
            self.data.pop(key, None)
        elif "keys" in request.query:
            found = [k for k in self.data if k.startswith(key)]
            return web.json_response(found, status=200 if found else 404)
        elif not request.query and key in self.data:
            entry = {"Value": b64encode(self.data[key]).decode(), "ModifyIndex": int(index)}
            return web.json_response([entry])
        else:
            value = self.data.get(key)
            return web.Response(
                body=value, status=404 if value is None else 200, headers={"X-Consul-Index": index}
            )
        return web.Response(text="true", headers={"X-Kvnode-Node": "shop"})


@asynccontextmanager
async def fake_store() -> AsyncIterator[tuple[FakeStore, URL]]:
    store = FakeStore()
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", store.handle)
    async with TestServer(app) as server:
        yield store, server.make_url("/")


def plan(url: URL, mix: str, **more: float) -> BenchPlan:
    operations = {Operation(name): 1 for name in mix.split()}
    settings = {"connections": 4, "keys": 12, "duration_s": 0.3, "timeout_s": 5.0, "seed": 1} | more
    return BenchPlan(addresses=[url], mix=operations, **settings)  # type: ignore[arg-type]
