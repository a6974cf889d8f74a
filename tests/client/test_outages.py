"""Locks, registrations and live configurations that start, wait or end while the cluster is unavailable."""

# ruff: noqa: ASYNC240

import asyncio
import os
import socket
import stat
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from kvnode.client import KvnodeClient
from kvnode.client.routes import Outgoing, Reply
from kvnode.client.upkeep.watching import ATTEMPT_S
from kvnode.errors import (
    BadRequest,
    LockLost,
    NotNow,
    PeerUnreachable,
    PermissionDenied,
    Timeout,
)
from tests.support.waiting import until


class Network:
    """Stands between a client and the server. ``state`` is "up", "down", "silent" or "denied"."""

    def __init__(self, kv: KvnodeClient, **options: object) -> None:
        self.client = KvnodeClient(str(kv.requester.bases[0]), **options)
        self.state = "up"
        self.after: Callable[[Outgoing], object] = lambda _request: None
        """Called between the effect of a request and its response."""
        self._send, self.client.requester._once = self.client.requester._once, self._once

    async def _once(self, request: Outgoing, timeout_s: float) -> Reply:
        if self.state == "up":
            reply = await self._send(request, timeout_s)
            self.after(request)
            if self.state == "up":
                return reply
        if self.state == "denied":
            return Reply(403, {}, b"Permission denied")
        if self.state == "silent":
            await asyncio.sleep(timeout_s)
            raise Timeout("no response in time", took_effect="unknown")
        raise PeerUnreachable("cannot connect", took_effect="no")


@pytest.fixture
async def network(kv: KvnodeClient):
    network = Network(kv)
    async with network.client:
        yield network


@pytest.mark.ci_cases(8)
@pytest.mark.parametrize("state", ["down", "silent"])
@pytest.mark.parametrize("wait_s", [0, 2])
@pytest.mark.parametrize("limit", [1, 2])
@pytest.mark.parametrize("after", ["", "create", "acquire"])
async def test_attempt_ends_in_time_and_is_released_later(
    kv: KvnodeClient, network: Network, state: str, wait_s: float, limit: int, after: str
) -> None:
    def fail(request: Outgoing) -> None:
        if after in str(request.url):
            network.state, network.after = state, lambda _request: None

    network.state, network.after = ("up" if after else state), fail
    started = time.monotonic()
    with pytest.raises(NotNow):
        await network.client.lock("stock", wait_s=wait_s, limit=limit, ttl_s="1h").acquire()
    assert time.monotonic() - started < wait_s + ATTEMPT_S + 0.1
    network.state = "up"
    await until(lambda: not network.client._cleanups)
    assert await kv.keys() == ()
    assert len(await kv.sessions()) == (after == "create")  # one that holds nothing, and expires
    assert await kv.lock("stock", limit=limit).acquire(blocking=False)


async def test_free_lock_is_acquired_without_waiting_despite_a_silent_first_node(
    kv: KvnodeClient,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        addresses = [f"127.0.0.1:{silent.getsockname()[1]}", str(kv.requester.bases[0])]
        async with KvnodeClient(addresses) as other:
            assert await other.lock("stock").acquire(blocking=False)


@pytest.mark.parametrize("limit", [1, 2])
async def test_lost_lock_is_released_when_the_cluster_returns(
    kv: KvnodeClient, network: Network, limit: int, caplog: pytest.LogCaptureFixture
) -> None:
    lock = network.client.lock("job", ttl_s=3, limit=limit)
    await lock.acquire()
    session_id, network.state = lock.session_id, "down"

    async def let_time_pass() -> None:
        for _ in range(10):  # a cluster that is down does not expire sessions
            await asyncio.sleep(1)
            await kv.request("PUT", f"/v1/session/renew/{session_id}")

    await let_time_pass()
    network.state = "up"
    await let_time_pass()
    assert "is lost" in caplog.text
    assert (await kv.get(lock.key)).session == session_id, "its holder is still working"
    network.state = "down"
    releasing = asyncio.create_task(lock.release())
    await let_time_pass()
    assert isinstance(releasing.exception(), LockLost)
    network.state = "up"
    await until(lambda: "is released after retries" in caplog.text, timeout_s=3)
    assert await kv.sessions() == await kv.keys() == ()
    assert await kv.lock("job", limit=limit).acquire(blocking=False)


@pytest.mark.parametrize("state", ["up", "denied"])
async def test_only_a_rejected_release_is_logged(
    network: Network, state: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with network.client.lock("job"):
        network.state = state
    is_logged = "job/.lock stays held until its session expires: Permission denied" in caplog.text
    assert is_logged == (state == "denied"), caplog.text


async def test_closing_the_client_keeps_the_lock_delay_of_a_lost_lock(
    kv: KvnodeClient, network: Network
) -> None:
    """Its holder may still be working."""
    lock = network.client.lock("job", ttl_s=3)
    await lock.acquire()
    network.state = "down"
    await until(lambda: lock.lost)
    network.state = "up"
    await network.client.close()
    assert await kv.sessions() == ()
    assert not await kv.lock("job").acquire(timeout=5)


async def test_closing_the_client_ends_a_pending_release(
    kv: KvnodeClient, network: Network
) -> None:
    async with network.client.lock("job", ttl_s="1h"):
        network.state = "down"
    await network.client.close()
    network.state = "up"
    await asyncio.sleep(5)
    assert len(await kv.sessions()) == 1


async def test_closing_the_client_destroys_the_session_of_a_pending_release(
    kv: KvnodeClient, network: Network
) -> None:
    async def drop_releases(request: Outgoing, timeout_s: float) -> Reply:
        network.state = "up" if "destroy" in request.url.parts else "silent"
        return await network._once(request, timeout_s)

    async with network.client.lock("job", ttl_s="1h"):
        network.client.requester._once = drop_releases
    assert await kv.sessions(), "an open client avoids the lock-delay"
    await network.client.close()
    assert not await kv.sessions()


@pytest.mark.parametrize("limit", [1, 2])
@pytest.mark.parametrize("cause", ["session", "key"])
async def test_release_reports_a_loss_that_the_watch_has_missed(
    kv: KvnodeClient, network: Network, limit: int, cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    events = []

    async def on_lost() -> None:
        await asyncio.sleep(1)
        events.append("stopped")

    lock = network.client.lock("job", limit=limit, ttl_s="1h", on_lost=on_lost)
    await lock.acquire()
    network.state = "silent"
    await asyncio.sleep(1)
    await (kv.destroy_session(lock.session_id) if cause == "session" else kv.delete(lock.key))
    network.state = "up"
    lock.check()
    with pytest.raises(LockLost, match="no longer"):
        await lock.release()
    assert events == ["stopped"]
    assert "is lost" in caplog.text
    assert not await kv.sessions()


@pytest.mark.parametrize("limit", [1, 2])
@pytest.mark.parametrize("addresses", [1, 2])
async def test_retry_of_a_release_is_not_a_loss(
    kv: KvnodeClient, limit: int, addresses: int, caplog: pytest.LogCaptureFixture
) -> None:
    async with KvnodeClient([str(kv.requester.bases[0])] * addresses) as client:
        send = client.requester._once

        async def lose_one_response(request: Outgoing, timeout_s: float) -> Reply:
            reply = await send(request, timeout_s)
            if request.method == "GET":
                return reply
            client.requester._once = send
            raise Timeout("no response in time", took_effect="unknown")

        async with client.lock("job", limit=limit):
            client.requester._once = lose_one_response
        await until(lambda: not client._cleanups)
    assert "is lost" not in caplog.text
    assert await kv.sessions() == await kv.keys() == ()


async def test_expiry_during_a_slow_release_is_not_a_loss(
    kv: KvnodeClient, network: Network
) -> None:
    async def send_after_the_expiry(request: Outgoing, timeout_s: float) -> Reply:
        network.client.requester._once = network._once
        await asyncio.sleep(3)
        await kv.destroy_session(lock.session_id)
        return await network._once(request, timeout_s)

    async with network.client.lock("job", ttl_s=1) as lock:
        network.client.requester._once = send_after_the_expiry
    assert lock.lost == "it was released"


async def test_closing_the_client_waits_for_the_release_of_another_task(
    kv: KvnodeClient, network: Network
) -> None:
    lock = network.client.lock("job")
    await lock.acquire()
    releasing = asyncio.create_task(lock.release())
    await asyncio.sleep(0)
    await network.client.close()
    assert releasing.done()
    assert await kv.sessions() == ()


@pytest.mark.parametrize("state", ["down", "silent"])
async def test_candidate_and_service_start_disconnected(kv: KvnodeClient, state: str) -> None:
    network = Network(kv, timeout_s=5)
    await kv.register_service("web", checks=[{"TTL": "1m"}], tags="old")  # from an earlier run
    network.state, started = state, time.monotonic()
    async with network.client as client:
        service = await client.service("web", service_id="web", start_disconnected=True).start()
        assert time.monotonic() - started < ATTEMPT_S + 0.1
        assert isinstance(service.error, NotNow)
        candidate = asyncio.create_task(
            client.election("job", "a", start_disconnected=True).acquire()
        )
        for start in (client.election("job", "b").acquire, client.service("other").start):
            with pytest.raises(NotNow):
                await start()
        assert not candidate.done()
        network.state = "up"
        assert await candidate
        await until(lambda: service.error is None)
        assert [each.tags for each in await kv.instances("web")] == [()]


async def test_rejection_is_raised_despite_start_disconnected(network: Network) -> None:
    network.state, client = "denied", network.client
    for start in (
        client.service("web", start_disconnected=True).start,
        client.election("job", "a", start_disconnected=True).acquire,
        client.live_config("app", defaults={}).start,
    ):
        with pytest.raises(PermissionDenied):
            await start()


@pytest.fixture
async def copy(kv: KvnodeClient, tmp_path: Path) -> Path:
    """The file with the copy of ``app/``, which has since changed."""
    await kv.put("app/a", b"\xff")
    async with kv.live_config("app", cache_dir=tmp_path / "cache") as config:
        assert config.source == "cluster"
    await kv.put("app/a", "new")
    (file,) = (tmp_path / "cache").iterdir()
    return file


@pytest.mark.parametrize("state", ["down", "silent"])
async def test_configuration_starts_from_its_copy_and_catches_up(
    network: Network, copy: Path, state: str
) -> None:
    assert [stat.S_IMODE(path.stat().st_mode) for path in (copy, copy.parent)] == [0o600, 0o700]
    network.state, started, changed = state, time.monotonic(), asyncio.Event()
    async with network.client.live_config(
        "app", cache_dir=copy.parent, defaults={"b": "1"}, on_change=lambda _: changed.set()
    ) as config:
        assert time.monotonic() - started < ATTEMPT_S + 1
        assert (config, config.source, config.is_current) == ({"a": "\udcff"}, "disk", False)
        network.state = "up"
        await changed.wait()
        assert (config, config.source, config.is_current) == ({"a": "new"}, "cluster", True)
    assert "new" in copy.read_text()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("flaw", ["prefix", "cluster", "truncated", "writable"])
async def test_foreign_or_corrupt_copy_is_not_served(
    network: Network, copy: Path, flaw: str, refusing: str
) -> None:
    network.state, prefix = "down", "other" if flaw == "prefix" else "app"
    if flaw == "truncated":
        copy.write_bytes(copy.read_bytes()[:-1])
    copy.chmod(0o666 if flaw == "writable" else 0o600)
    async with (
        KvnodeClient(refusing, timeout_s=1) if flaw == "cluster" else network.client as client
    ):
        async with client.live_config(prefix, cache_dir=copy.parent, defaults={"b": "1"}) as config:
            assert (config, config.source) == ({"b": "1"}, "defaults")
        with pytest.raises(NotNow):
            await client.live_config(prefix, cache_dir=copy.parent).start()


@pytest.mark.parametrize(
    ("mode", "group_access", "stranger", "source"),
    [
        (0o660, True, "", "disk"),
        (0o660, True, "getegid", "disk"),  # fsGroup is a supplementary group
        (0o660, False, "", "defaults"),
        (0o666, True, "", "defaults"),
        (0o660, True, "geteuid", "defaults"),
        (0o660, True, "getegid getgroups", "defaults"),
    ],
)
async def test_group_access_covers_only_the_own_user_and_groups(
    network: Network, copy: Path, monkeypatch, caplog, mode, group_access, stranger, source
) -> None:
    copy.chmod(mode)
    monkeypatch.setattr(os, "getgroups", lambda: [copy.stat().st_gid])
    for name in stranger.split():
        monkeypatch.setattr(os, name, list if name == "getgroups" else lambda: -1)
    network.state = "down"
    async with network.client.live_config(
        "app", cache_dir=copy.parent, defaults={}, cache_group_access=group_access
    ) as config:
        assert config.source == source
    assert ("cache_group_access=True" in caplog.text) != group_access


async def test_copy_that_others_can_write_is_replaced(network: Network, copy: Path) -> None:
    for _ in range(2):  # the second time, the content is already current
        copy.chmod(0o666)
        async with network.client.live_config("app", cache_dir=copy.parent):
            await until(lambda: stat.S_IMODE(copy.stat().st_mode) == 0o600)


@pytest.mark.parametrize("state", ["down", "denied"])
async def test_denial_ends_the_copy(network: Network, copy: Path, state: str) -> None:
    network.state, config = state, network.client.live_config("app", cache_dir=copy.parent)
    if state == "denied":
        with pytest.raises(PermissionDenied):
            await config.start()
    else:
        await config.start()
        network.state = "denied"
        await until(lambda: isinstance(config.error, PermissionDenied))
    with pytest.raises(BadRequest, match="not loaded"):
        config.get("a")
    assert not copy.exists()


async def test_unwritable_copy_is_only_logged(
    kv: KvnodeClient, copy: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with kv.live_config("app", cache_dir=copy / "below a file") as config:
        assert config == {"a": "new"}
    assert "cannot update" in caplog.text
