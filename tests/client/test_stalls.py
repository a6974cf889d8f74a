"""A frozen node is abandoned before the timeout, and a slow one is not."""

from __future__ import annotations

import asyncio
import socket

import pytest

from kvnode.client import KvnodeClient, stalls
from kvnode.client.routes import Reply
from kvnode.errors import PeerUnreachable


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
