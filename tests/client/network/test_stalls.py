"""A frozen node is abandoned before the timeout, and a slow one is not."""

import asyncio
import socket
from collections.abc import Awaitable
from contextlib import nullcontext
from pathlib import Path

import pytest
from aiohttp import web

from kvnode.client import KvnodeClient
from kvnode.client.locks import Lease
from kvnode.client.network import stalls
from kvnode.client.routes import Outgoing, Reply
from kvnode.errors import PeerUnreachable, Timeout
from tests.client.scripted_server import TOKEN, serving

pytestmark = pytest.mark.usefixtures("virtual_time")


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stalls, "OVERDUE_S", 0.02)
    monkeypatch.setattr(stalls, "PROBE_S", 0.1)


async def test_reads_and_writes_fail_over_from_a_frozen_node(address: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        addresses = [f"127.0.0.1:{frozen.getsockname()[1]}", address]
        async with KvnodeClient(addresses) as writer, KvnodeClient(addresses) as reader:
            assert await writer.put("stalls/a", "1")
            assert all(await asyncio.gather(reader.get("stalls/a"), reader.get("stalls/a")))


@pytest.mark.parametrize("is_frozen", [True, False])
async def test_blocking_query_moves_other_requests_only_from_a_frozen_node(is_frozen: bool) -> None:
    hosts = []

    async def send(request: Outgoing, timeout_s: float) -> Reply:
        hosts.append(request.url.host)
        if request.url.host == "first" and (is_frozen or "index" in request.url.query):
            await asyncio.sleep(timeout_s)
            raise Timeout("no response in time", took_effect="unknown")
        return Reply(404, {"X-Kvnode-Node": "node", "X-Consul-Index": "2"}, b"")

    async with KvnodeClient("first,second", timeout_s=1) as kv:
        kv.requester._once = send
        with nullcontext() if is_frozen else pytest.raises(Timeout):
            await kv.read("a", index=1, wait_s=1)
        await kv.read("a", index=1, wait_s=1)
        await kv.get("a")
    assert hosts[-2:] == ["second", "second" if is_frozen else "first"]


async def test_watches_follow_the_other_requests_when_those_fail_over() -> None:
    hosts = []

    async def send(request: Outgoing, timeout_s: float) -> Reply:
        hosts.append(request.url.host)
        if request.url.host == "first" and "index" in request.url.query:
            await asyncio.sleep(timeout_s)
            raise Timeout("no response in time", took_effect="unknown")
        if request.url.host == "first" and request.url.name == "a":
            raise PeerUnreachable("the connection was refused")
        return Reply(404, {"X-Kvnode-Node": "node", "X-Consul-Index": "2"}, b"")

    async with KvnodeClient("first,second", timeout_s=1) as kv:
        kv.requester._once = send
        with pytest.raises(Timeout):
            await kv.read("a", index=1, wait_s=1)
        await kv.get("a")
        await kv.read("a", index=1, wait_s=1)
    assert hosts[-3:] == ["first", "second", "second"]


async def test_release_fails_over_from_a_frozen_node(address: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        addresses = [address, f"127.0.0.1:{frozen.getsockname()[1]}"]
        async with KvnodeClient(addresses) as holder, KvnodeClient(address) as successor:
            async with holder.lock("stalls/job"):
                holder.requester._preferred = 1
            async with successor.lock("stalls/job", wait_s=0):
                pass


@pytest.mark.parametrize("is_listening", [True, False])
async def test_slow_request_is_not_abandoned(is_listening: bool) -> None:
    probed, reply = asyncio.Semaphore(0), Reply(200, {}, b"")

    async def probe(_timeout_s: float) -> None:
        probed.release()
        if not is_listening:
            raise PeerUnreachable("connection refused")

    async def respond_after_two_probes() -> Reply:
        await probed.acquire()
        await probed.acquire()
        return reply

    assert await stalls.StallDetector("node", probe).watch(respond_after_two_probes(), 0) is reply


async def test_slow_login_is_not_abandoned(tmp_path: Path) -> None:
    """A probe that needed the token would wait for the login, and time out."""
    probed, proof = asyncio.Event(), tmp_path / "token"
    proof.write_text("proof")

    async def handler(request: web.Request) -> web.StreamResponse:
        if request.path.endswith("/login"):
            await probed.wait()
            return web.json_response(TOKEN)
        if "stale" in request.query:
            probed.set()
        return web.json_response("leader")

    async with (
        serving(handler) as url,
        KvnodeClient([url, url], timeout_s=10, auth_method="m", auth_token_file=str(proof)) as kv,
    ):
        assert await kv.leader() == "leader"


async def test_blocking_query_of_a_session_is_not_overdue_during_its_wait(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    waits: asyncio.Queue[float] = asyncio.Queue()

    def watch(_self: object, request: Awaitable[Reply], wait_s: float) -> Awaitable[Reply]:
        waits.put_nowait(wait_s)
        return request

    async with KvnodeClient([address, address]) as kv:
        lease = Lease(kv, name="stalls", ttl_s=20, delete=False, lock_delay_s=0)
        await lease.begin()
        monkeypatch.setattr(stalls.StallDetector, "watch", watch)
        ended = asyncio.create_task(lease.ended())
        first, second = await waits.get(), await waits.get()
        await lease.end()
        await ended
    assert first == 0
    assert second >= 10
