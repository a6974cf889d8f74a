"""Locks, elections and sessions as context managers, and transactions."""

import asyncio
import time
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

import pytest

from kvnode.client import KvnodeClient
from kvnode.client.locks import Lease, Mutex
from kvnode.client.network.requester import Reply
from kvnode.client.routes import Query
from kvnode.errors import BadRequest, LockLost, NoLeader, Timeout, TransactionFailed
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")


async def end_session(kv: KvnodeClient, session_id: str) -> None:
    """Destroy a session, as an operator or its expiry would."""
    await kv.requester.request("PUT", f"/v1/session/destroy/{session_id}")


async def test_a_lock_has_one_holder_and_leaves_nothing(kv: KvnodeClient) -> None:
    async with kv.lock("deploy", value="me") as first:
        assert first.index > 0
        assert not first.lost
        pair = await kv.get(first.key)
        assert pair is not None
        assert (pair.value, pair.session) == (b"me", first.session_id)
        with pytest.raises(Timeout) as caught:
            async with kv.lock("deploy", wait_s=0):
                raise AssertionError
        assert caught.value.took_effect == "no"
    async with kv.lock("deploy", wait_s=0) as second:
        assert second.index > first.index
    assert await kv.keys() == ()


async def test_waiter_acquires_the_lock_after_its_release(kv: KvnodeClient) -> None:
    async def wait() -> int:
        async with kv.lock("deploy", wait_s=5) as lock:
            return lock.index

    async def has_two_sessions() -> bool:
        return (await kv.requester.request("GET", "/v1/session/list")).body.count(b"LockDelay") == 2

    async with kv.lock("deploy") as lock:
        waiting = asyncio.create_task(wait())
        await until(has_two_sessions)
    assert await waiting > lock.index


async def test_lock_acquired_during_cancellation_is_released(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the lock would be unavailable for the lock-delay."""
    send = kv.requester.request

    async def hold() -> None:
        async with kv.lock("deploy"):
            raise AssertionError

    async def send_and_give_up(method: str, path: str, query: Query = (), **options: Any) -> Reply:
        reply = await send(method, path, query, **options)
        if "acquire" in dict(query):
            waiting.cancel()
        return reply

    with monkeypatch.context() as patch:
        patch.setattr(kv.requester, "request", send_and_give_up)
        waiting = asyncio.create_task(hold())
        with pytest.raises(asyncio.CancelledError):
            await waiting
    async with kv.lock("deploy", wait_s=0):
        pass


async def test_semaphore_admits_up_to_its_limit(kv: KvnodeClient) -> None:
    async with kv.lock("build", limit=2) as one, kv.lock("build", limit=2) as two:
        assert one.key != two.key
        with pytest.raises(Timeout):
            async with kv.lock("build", limit=2, wait_s=0.05):
                raise AssertionError
        with pytest.raises(BadRequest, match="the limit 2, not 3"):
            async with kv.lock("build", limit=3):
                raise AssertionError
    assert await kv.keys() == ()


async def test_lost_lock_cancels_the_block_immediately(kv: KvnodeClient) -> None:
    events: list[str] = []

    async def hold() -> None:
        async with kv.lock("deploy", on_lost=lambda: events.append("lost")) as lock:
            try:
                await end_session(kv, lock.session_id)
                await asyncio.sleep(30)
            finally:
                with pytest.raises(LockLost):
                    lock.check()

    with pytest.raises(LockLost):
        await hold()
    assert events == ["lost"]


async def test_lock_is_lost_at_its_deadline_without_any_background_work(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a pause of the process, the application may run before the renewals do."""
    events: list[str] = []

    async def hold() -> None:
        async with kv.lock("deploy", on_lost=lambda: events.append("lost")) as lock:
            later = time.monotonic() + 15
            with monkeypatch.context() as patch:
                patch.setattr(time, "monotonic", lambda: later)
                with pytest.raises(LockLost):
                    lock.check()

    with pytest.raises(LockLost, match="within its TTL"):
        await hold()
    assert events == ["lost"]


@pytest.mark.parametrize("limit", [1, 2])
async def test_waiter_outlasts_an_outage_and_the_loss_of_its_session(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    async def fail(*_arguments: object) -> Reply:
        raise NoLeader

    async def waiting_sessions() -> set[str]:
        return {each.session_id for each in await kv.sessions()} - {
            each.session_id for each in holders
        }

    holders = [kv.lock("job", limit=limit, ttl_s="1h") for _ in range(limit)]
    for holder in holders:
        assert await holder.acquire()
    async with KvnodeClient(str(kv.requester.bases[0]), timeout_s=1) as other:
        lock = other.lock("job", limit=limit, ttl_s=2)
        waiting = asyncio.create_task(lock.acquire())
        (first,) = await until(waiting_sessions)
        with monkeypatch.context() as patch:
            patch.setattr(other.requester, "_once", fail)
            await asyncio.sleep(6)
            await kv.destroy_session(first)
            await holders[0].release()
        assert await waiting
        assert (await kv.get(lock.key)).session == lock.session_id != first


async def test_lock_object_is_reusable_and_shared_by_tasks(kv: KvnodeClient) -> None:
    lock, tokens = kv.lock("deploy", ttl_s=timedelta(minutes=1), lock_delay_s="1s"), []

    async def work() -> None:
        async with lock as held:
            with pytest.raises(BadRequest, match="not reentrant"):
                await lock.acquire()
            assert not await kv.lock("deploy").acquire(timeout="50ms")
            tokens.append(held.index)

    await asyncio.gather(work(), work())
    assert tokens[0] < tokens[1]
    assert len(await lock(kv.sessions)()) == 1  # as a decorator
    with pytest.raises(LockLost, match="not been acquired"):
        await lock.release()


async def test_error_in_the_block_propagates_and_releases_the_lock(kv: KvnodeClient) -> None:
    with pytest.raises(ZeroDivisionError):
        async with kv.lock("deploy"):
            raise ZeroDivisionError
    with pytest.raises(TimeoutError):  # raised by the block itself
        async with kv.lock("deploy", wait_s=0), asyncio.timeout(0):
            await asyncio.sleep(30)
    assert await kv.keys() == ()


async def test_invalid_arguments_raise_bad_request(kv: KvnodeClient) -> None:
    with pytest.raises(BadRequest, match="at least 1"):
        async with kv.lock("deploy", limit=0):
            raise AssertionError
    with pytest.raises(
        BadRequest, match="Invalid Session TTL: 90000s is not between 100ms and 24h"
    ):
        async with kv.lock("deploy", ttl_s="25h"):
            raise AssertionError
    with pytest.raises(BadRequest, match="UTF-8"):
        kv.transaction().put("\udcff", "1")  # it would write a different key


async def test_watch_election_yields_each_leader(kv: KvnodeClient) -> None:
    seen = kv.watch_election("scheduler")
    assert await anext(seen) == ""
    async with kv.election("scheduler", "host-1"):
        assert await anext(seen) == "host-1"
        with pytest.raises(Timeout):
            async with kv.election("scheduler", "host-2", wait_s=0):
                raise AssertionError
    assert await anext(seen) == ""
    await seen.aclose()


async def test_keys_are_deleted_with_their_session(kv: KvnodeClient) -> None:
    async with kv.session("worker", delete=True) as session:
        assert await kv.put("workers/7", "here", acquire=session.session_id)
        async with kv.session() as other:
            assert await kv.put("workers/7", "mine", acquire=other.session_id) is False
            assert await kv.put("workers/7", "mine", release=other.session_id) is False
    assert await kv.get("workers/7") is None

    async def outlive() -> None:
        # The loss must be noticed before the next renewal.
        async with asyncio.timeout(15), kv.session(ttl_s=60) as session:
            await end_session(kv, session.session_id)
            await asyncio.sleep(30)

    with pytest.raises(LockLost, match="the session has ended"):
        await outlive()


@pytest.fixture
async def both(kv: KvnodeClient) -> AsyncIterator[KvnodeClient]:
    """A client with two addresses, of which the second never responds."""
    closed = asyncio.Event()

    async def never_respond(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await closed.wait()
        writer.close()

    async with await asyncio.start_server(never_respond, "127.0.0.1", 0) as silent:
        port = silent.sockets[0].getsockname()[1]
        async with KvnodeClient([str(kv.requester.bases[0]), f"127.0.0.1:{port}"]) as both:
            yield both
        closed.set()


async def test_renewal_fails_over_from_a_silent_node(both: KvnodeClient) -> None:
    lease = Lease(both, name="", ttl_s=2, delete=False, lock_delay_s=0)
    await lease.begin()
    both.requester._preferred = 1
    assert await lease._renew(lease.valid_until)


@pytest.mark.slow
async def test_loss_is_noticed_despite_a_silent_node(kv: KvnodeClient, both: KvnodeClient) -> None:
    lease = Lease(both, name="", ttl_s=4, delete=False, lock_delay_s=0)
    await lease.begin()
    mutex = Mutex("deploy", lease)
    assert await mutex.acquire()
    both.requester._preferred = 1
    losing = [asyncio.create_task(mutex.lost()), asyncio.create_task(lease.ended())]
    await end_session(kv, lease.session_id)
    async with asyncio.timeout(15):
        assert await asyncio.gather(*losing) == [
            "deploy/.lock is held by no session",
            "the session has ended",
        ]


async def test_slow_session_creation_is_followed_by_a_renewal(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Creation is slow while the cluster has no leader, which uses up part of the TTL."""
    send = kv.requester.request

    async def send_late(method: str, path: str, **options: Any) -> Reply:
        if path.endswith("/create"):
            await asyncio.sleep(0.6)
        return await send(method, path, **options)

    monkeypatch.setattr(kv.requester, "request", send_late)
    lease = Lease(kv, name="", ttl_s=1.5, delete=False, lock_delay_s=0)
    started = asyncio.get_running_loop().time()
    await lease.begin()
    assert lease.valid_until > started + 1.5 + 0.5


async def test_transaction_is_atomic(kv: KvnodeClient) -> None:
    await kv.put("b", "old", flags=7)
    read = await kv.transaction().put("a", b"\0", cas=0).get("b").delete("b").commit()
    assert [(pair.key, pair.flags) for pair in read] == [("a", 0), ("b", 7)]
    assert await kv.keys() == ("a",)
    pair = await kv.get("a")
    assert pair is not None
    with pytest.raises(TransactionFailed, match="operation 1: ") as caught:
        await kv.transaction().put("c", "1").check("a", pair.modify_index - 1).commit()
    assert [place for place, _ in caught.value.failures] == [1]
    assert await kv.keys() == ("a",)


async def test_a_transaction_can_write_only_while_a_lock_is_held(kv: KvnodeClient) -> None:
    async with kv.lock("deploy") as lock:
        guarded = kv.transaction().check_session(lock.key, lock.session_id).put("state", "1")
        await guarded.commit()
    with pytest.raises(TransactionFailed):
        await guarded.commit()
    async with kv.session() as session:
        held = session.session_id
        await kv.transaction().acquire("k", "1", held).release("k", "2", held).commit()
        written = kv.transaction().list("k").delete("k", cas=0).check_missing("k").delete_tree("s")
        with pytest.raises(TransactionFailed):
            await written.commit()
