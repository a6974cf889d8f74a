"""Writes are retried with an idempotency key, but only against kvnode. Also tests kvnode's extensions."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from kvnode.client import KvnodeClient, Page
from kvnode.errors import BadRequest, NotNow, PermissionDenied

pytestmark = pytest.mark.usefixtures("virtual_time")

Answer = Callable[[web.Request], web.StreamResponse]
KVNODE = {"X-Kvnode-Node": "n1"}
UNKNOWN = "leadership lost while committing log: the outcome of this write is unknown"


class Server:
    """Records the writes that it receives, and fails them as scripted with a disconnect or an error."""

    def __init__(self, *failures: str, headers: dict[str, str]) -> None:
        self.failures = list(failures)
        self.headers = headers
        self.writes: list[tuple[str, str | None]] = []
        self.probes = 0
        self.status = 500

    async def handle(self, request: web.Request) -> web.StreamResponse:
        await request.read()
        if request.path == "/v1/status/leader":
            self.probes += 1
            return web.Response(text='"10.0.0.1:8300"', headers=self.headers)
        self.writes.append((request.method, request.headers.get("Idempotency-Key")))
        failure = self.failures.pop(0) if self.failures else ""
        if failure == "hang up":
            assert request.transport is not None
            request.transport.abort()
        if failure:
            return web.Response(status=self.status, text=failure, headers=self.headers)
        return web.Response(text="true", headers=self.headers)


@asynccontextmanager
async def serving(server: Server, timeout_s: float = 5.0) -> AsyncIterator[KvnodeClient]:
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", server.handle)
    async with (
        TestServer(app) as made,
        KvnodeClient(str(made.make_url("/")), timeout_s=timeout_s) as client,
    ):
        yield client


@pytest.mark.parametrize("failure", ["hang up", UNKNOWN])
async def test_write_to_kvnode_is_retried_with_the_same_key(failure: str) -> None:
    server = Server(failure, failure, headers=KVNODE)
    async with serving(server) as kv:
        assert await kv.put("a", "1", cas=7) is True
        assert await kv.delete("a") is True
    keys = [key for _, key in server.writes]
    assert keys[0]
    assert len(keys[0]) == 32
    assert keys[0] == keys[1] == keys[2] != keys[3]
    assert server.probes <= 1


async def test_applied_write_without_a_stored_result_is_not_retried_again() -> None:
    """The result was too large for the node to retain."""
    server = Server("hang up", "this write was executed before, at index 7", headers=KVNODE)
    server.status = 409
    async with serving(server) as kv:
        with pytest.raises(NotNow, match="executed before") as caught:
            await kv.transaction().list("a/").delete_tree("a/").commit()
    assert caught.value.took_effect == "unknown"
    assert len(server.writes) == 2


async def test_denied_retry_leaves_the_outcome_unknown() -> None:
    """The token may have been deleted in between."""
    server = Server("hang up", "Permission denied", "Permission denied", headers=KVNODE)
    server.status = 403
    async with serving(server) as kv:
        with pytest.raises(NotNow, match="an earlier attempt may have been applied") as caught:
            await kv.put("a", "1")
        assert caught.value.took_effect == "unknown"
        with pytest.raises(PermissionDenied):
            await kv.put("a", "1")


@pytest.mark.parametrize("failure", ["hang up", UNKNOWN])
async def test_write_to_consul_is_not_retried(failure: str) -> None:
    """Consul ignores the header, and would apply the write twice."""
    server = Server(failure, headers={})
    async with serving(server) as kv:
        with pytest.raises(NotNow) as caught:
            await kv.put("a", "1")
    assert caught.value.took_effect == "unknown"
    assert len(server.writes) == 1
    assert server.probes <= 1


async def test_unknown_outcome_is_kept_despite_later_definite_failures() -> None:
    server = Server("hang up", *["No cluster leader"] * 50, headers=KVNODE)
    async with serving(server, timeout_s=1.5) as kv:
        with pytest.raises(NotNow) as caught:
            await kv.put("a", "1")
    assert caught.value.took_effect == "unknown"
    assert len(server.writes) > 1


async def test_routes_without_idempotency_keys_are_not_retried() -> None:
    server = Server("hang up", headers=KVNODE)
    async with serving(server) as kv:
        assert await kv.leader()
        with pytest.raises(NotNow):
            await kv.transfer_leadership()
    assert server.writes == [("POST", None)]


async def test_idempotent_false_disables_keys_and_retries() -> None:
    server = Server("hang up", headers=KVNODE)
    async with serving(server) as kv:
        kv.requester._idempotent = False
        with pytest.raises(NotNow):
            await kv.put("a", "1")
    assert server.writes == [("PUT", None)]


# --- against the real routes


async def test_counters(kv: KvnodeClient) -> None:
    assert await kv.add("n") == 1
    assert await kv.add("n", -5) == -4
    assert await kv.add("n", cas=1) is None
    await kv.put("word", "five")
    with pytest.raises(BadRequest, match="not a decimal number"):
        await kv.add("word")


@pytest.mark.slow
async def test_key_expires_after_its_ttl(kv: KvnodeClient) -> None:
    # a stall counts for at most one second, so the key is still there
    await kv.put("a", "1", ttl_s=2)
    response = await kv.read("a")
    assert response.value is not None
    assert (await kv.read("a", index=response.index, wait_s=10)).value is None


async def test_copies_and_moves(kv: KvnodeClient) -> None:
    for key in ("a/1", "a/2", "b"):
        await kv.put(key, key)
    assert await kv.copy("a/", "c/", recurse=True) == 2
    assert await kv.move("b", "d") == 1
    assert await kv.keys() == ("a/1", "a/2", "c/1", "c/2", "d")
    with pytest.raises(BadRequest, match="exists"):
        await kv.copy("a/", "c/", recurse=True)
    assert await kv.copy("a/", "c/", recurse=True, overwrite=True) == 2


async def test_pages_and_counts(kv: KvnodeClient) -> None:
    names = ["a", "b/1", "b/2", "c d", "é&"]
    for key in names:
        await kv.put(key, key)
    assert await kv.count() == 5
    assert await kv.count("", separator="/") == 4
    found: list[str] = []
    page: Page[str] | None = None
    while page is None or page.next_after is not None:
        page = await kv.key_page(limit=2, after=page.next_after if page else None)
        found += page.items
    assert found == names
    last = await kv.page(limit=1, reverse=True)
    assert ([pair.key for pair in last.items], last.next_after) == (["é&"], "é&")


async def test_page_can_end_with_a_very_long_key(kv: KvnodeClient) -> None:
    """The key does not fit a header, so the server encodes it and the client must decode it."""
    names = ["é" * 2000 + str(number) for number in range(3)]
    for name in names:
        await kv.put(name, "")
    first = await kv.key_page(limit=1)
    assert first.next_after == names[0]
    assert (await kv.key_page(limit=2, after=first.next_after)).items == tuple(names[1:])


async def test_retried_increments_are_applied_once(kv: KvnodeClient) -> None:
    """Every third response is discarded, so its request is retried."""
    once = kv.requester._once
    calls = 0

    async def lossy(*args: object) -> object:
        nonlocal calls
        calls += 1
        reply = await once(*args)  # type: ignore[arg-type]
        if calls % 3 == 1:
            raise NotNow("the response was lost", took_effect="unknown")
        return reply

    kv.requester._once = lossy  # type: ignore[method-assign,assignment]
    await asyncio.gather(*[kv.add("n") for _ in range(40)])
    assert await kv.add("n", 0) == 40
    assert calls > 41


async def test_purge_with_an_unknown_outcome_is_not_retried() -> None:
    """A retry would report that there was nothing to purge."""
    server = Server("hang up", headers=KVNODE)
    async with serving(server) as kv:
        with pytest.raises(NotNow) as caught:
            await kv.purge_history("a")
    assert caught.value.took_effect == "unknown"
    assert len(server.writes) == 1
