"""Waiters get a mutex in order and with few requests, and pause only during a lock-delay."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from kvnode.client import KvnodeClient
from kvnode.client.holding import LockBusy
from kvnode.client.locks import LOCK_DELAY_PAUSE_S, LOCK_FLAGS, Lease, Mutex
from kvnode.client.network.requester import Requester
from kvnode.errors import BadRequest, Timeout
from kvnode.server.core.store.commands.sessions import KvPut
from kvnode.server.replication.replica.locks import queues
from tests.support.server import start as start


@pytest.fixture(params=["queue", "no place"])
def any_server(request, monkeypatch) -> None:
    if request.param == "no place":
        monkeypatch.setattr(queues, "PLACES_MAX", 0)


@pytest.mark.usefixtures("any_server")
async def test_lost_race_causes_no_pause(start) -> None:
    node, clock = await start(), asyncio.get_running_loop().time
    holders = []

    async def take_turn() -> None:
        async with KvnodeClient([node.url]) as kv, kv.lock("job"):
            holders.append(kv)
            await asyncio.sleep(0.002)
            assert holders == [kv]
            holders.clear()

    began = clock()
    await asyncio.gather(*[take_turn() for _ in range(10)])
    assert clock() - began < LOCK_DELAY_PAUSE_S


@pytest.mark.usefixtures("any_server")
async def test_lock_delay_is_awaited_with_few_writes(start) -> None:
    node, clock = await start(), asyncio.get_running_loop().time
    async with KvnodeClient([node.url]) as kv:
        first, second = [Lease(kv, name="", ttl_s=60, delete=False, lock_delay_s=5) for _ in "12"]
        await first.begin()
        await second.begin()
        assert await Mutex("job", first).acquire()
        await first.end()
        began = clock()
        node.replica.commands.clear()
        assert await Mutex("job", second).acquire()
    assert 4.9 < clock() - began < 7
    assert len(node.replica.commands) <= 7


@pytest.mark.parametrize("hold_s", [0.002, 7])
async def test_waiters_are_served_in_order_with_four_writes_each(start, hold_s) -> None:
    node, served = await start(), []

    async def take_turn(number: int) -> None:
        async with kv.lock("job") as lock:
            assert lock.index == node.replica.store.get(b"job/.lock").modify_index
            served.append(number)
            await asyncio.sleep(hold_s)

    async with KvnodeClient([node.url]) as kv, asyncio.TaskGroup() as group, kv.lock("job"):
        for number in range(5):
            group.create_task(take_turn(number))
            await asyncio.sleep(0.3)
    assert served == [0, 1, 2, 3, 4]
    assert len(node.replica.commands) == 6 * 4
    assert node.replica.store.get(b"job/.lock") is None
    assert node.replica.store.lock_delay(b"job/.lock") is None


@pytest.mark.usefixtures("any_server")
async def test_mutex_leaves_keys_with_another_use_unchanged(start) -> None:
    node = await start()
    async with KvnodeClient([node.url]) as kv, kv.lock("pool", limit=2) as slot:
        await kv.put("held/.lock", "x", acquire=slot.session_id)
        before = await kv.list("")
        for name in ("pool", "held"):
            with pytest.raises(BadRequest, match="not used as a lock"):
                await kv.lock(name, wait_s=0).acquire()
        assert await kv.list("") == before


async def test_waiter_does_not_overwrite_a_key_that_appears_during_its_wait(start) -> None:
    node = await start()
    async with KvnodeClient([node.url]) as kv:
        lease = Lease(kv, name="", ttl_s=60, delete=False, lock_delay_s=0)
        await lease.begin()
        await Mutex("job", lease).acquire()
        waiting = asyncio.create_task(kv.lock("job").acquire())
        await asyncio.sleep(0.3)
        await kv.transaction().delete("job/.lock").put("job/.lock", "other").commit()
        with pytest.raises(BadRequest, match="not used as a lock"):
            await waiting
        assert (await kv.get("job/.lock")).value == b"other"


async def test_former_holder_does_not_release_its_successor(start) -> None:
    node = await start()
    async with KvnodeClient([node.url]) as kv:
        lease = Lease(kv, name="", ttl_s=60, delete=False, lock_delay_s=0)
        await lease.begin()
        await (former := Mutex("job", lease)).acquire()
        await kv.delete(former.key)
        async with kv.lock("job") as successor:
            await former.release()
            assert (await kv.get(former.key)).session == successor.session_id


@pytest.mark.usefixtures("any_server")
@pytest.mark.parametrize(("name", "value"), [("job", ""), ("job", "x" * 2000), ("j\udcff", "")])
async def test_lock_without_a_wait_succeeds_only_if_it_is_free(start, name, value) -> None:
    node = await start()
    async with KvnodeClient([node.url]) as kv:
        await kv.put(f"{name}/.lock", "left by Consul's client", flags=LOCK_FLAGS)
        async with kv.lock(name, value=value, wait_s=0):
            with pytest.raises(LockBusy):
                async with kv.lock(name, value=value, wait_s=0):
                    pass
        assert await kv.list("") == ()


@pytest.fixture
def server_without_queues(monkeypatch) -> None:
    """Make the server ignore ``queue``, as Consul does if a client's addresses include it."""
    monkeypatch.setattr(
        "kvnode.server.api.http.routes.keys.kv_parameters.queued", lambda write, *_: write
    )


@pytest.mark.interpreted
@pytest.mark.usefixtures("server_without_queues")
async def test_last_attempt_holds_the_lock_although_its_response_was_lost(start) -> None:
    node = await start()

    def lose_success(done, result, error) -> None:
        done(*((None, Timeout("lost")) if result.value else (result, error)))

    def write(command, done) -> None:
        is_acquire = isinstance(command, KvPut)
        node.replica.real.write(command, partial(lose_success, done) if is_acquire else done)

    async with KvnodeClient([node.url]) as kv:
        await kv.put("job/.lock", "left by Consul's client", flags=LOCK_FLAGS)
        node.replica.write = write
        async with kv.lock("job", wait_s=0) as lock:
            assert lock.index == node.replica.store.get(b"job/.lock").modify_index


@pytest.mark.interpreted
@pytest.mark.usefixtures("server_without_queues")
async def test_waiter_writes_to_a_server_without_queues_only_once(start) -> None:
    node = await start()
    async with KvnodeClient([node.url]) as kv, kv.lock("job"):
        node.replica.commands.clear()
        assert not await kv.lock("job", wait_s=30).acquire()
        assert sum(isinstance(command, KvPut) for command in node.replica.commands) == 1


async def rush(node, name: str, rate: float, wait_s: float, cancels: bool) -> tuple[int, bool]:
    """Start callers at a fixed rate for 2 s. Return their turns, and whether a patient one had a turn."""
    turns, end = 0, asyncio.get_running_loop().time() + 2

    async def call(wait_s: float) -> bool:
        nonlocal turns
        with suppress(LockBusy, TimeoutError):
            limit = asyncio.timeout(wait_s if cancels else None)
            async with limit, kv.lock(name, wait_s=None if cancels else wait_s):
                limit.reschedule(None)
                is_in_time = asyncio.get_running_loop().time() < end
                turns += is_in_time
                return is_in_time
        return False

    async with KvnodeClient([node.url]) as kv, asyncio.TaskGroup() as callers:
        await kv.leader()
        for number in range(int(2 * rate)):
            callers.create_task(call(wait_s))
            if number == int(rate / 2):
                patient = callers.create_task(call(30))
            await asyncio.sleep(1 / rate)
    return turns, patient.result()


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("rate", "wait_s", "cancels"),
    [(40, 0.3, False), (200, 0.3, False), (200, 0.02, False), (60, 0.3, True)],
)
async def test_queue_is_no_slower_than_a_race_if_callers_give_up(
    start, monkeypatch, rate, wait_s, cancels
) -> None:
    node, send = await start(), Requester._once

    async def send_from_afar(*args):
        await asyncio.sleep(0.01)
        reply = await send(*args)
        await asyncio.sleep(0.01)
        return reply

    monkeypatch.setattr(Requester, "_once", send_from_afar)
    queued, is_patient_served = await rush(node, "queued", rate, wait_s, cancels)
    monkeypatch.setattr(Mutex, "_may_queue", False)  # as Consul's clients do
    raced, _ = await rush(node, "raced", rate, wait_s, cancels)
    assert queued >= raced
    assert is_patient_served


async def test_waiter_without_a_place_gets_one_later(start, monkeypatch) -> None:
    node = await start()
    async with KvnodeClient([node.url]) as kv, kv.lock("job"):
        monkeypatch.setattr(queues, "PLACES_MAX", 0)
        waiting = asyncio.create_task(kv.lock("job", wait_s=15).acquire())
        await asyncio.sleep(1)
        monkeypatch.setattr(queues, "PLACES_MAX", 1)
        await asyncio.sleep(12)
        assert node.replica.lock_turns.queues.place_count == 1
        assert not await waiting


async def test_server_that_may_be_consul_gets_no_conditional_acquire(start) -> None:
    node = await start()
    async with KvnodeClient([node.url]) as kv:
        await node.request_json("PUT", "/v1/kv/job/.lock")
        lease = Lease(kv, name="", ttl_s=60, delete=False, lock_delay_s=0)
        lease.session_id = (await node.request_json("PUT", "/v1/session/create"))["ID"]
        node.replica.commands.clear()
        with pytest.raises(BadRequest, match="not used as a lock"):
            await Mutex("job", lease).acquire()
    assert not node.replica.commands


async def test_retry_waits_only_for_the_remaining_time(start) -> None:
    node, loop = await start(), asyncio.get_running_loop()

    def fail_once(_consistency, done) -> None:
        del node.replica.read
        loop.call_later(2, done, None, Timeout("slow"))

    async with KvnodeClient([node.url]) as kv, kv.lock("job"):
        await asyncio.sleep(0.1)
        node.replica.read = fail_once
        began = loop.time()
        assert not await kv.lock("job", wait_s=4).acquire()
        assert loop.time() - began < 4.5


@pytest.mark.parametrize("holds_another_key", [False, True])
async def test_release_needs_a_second_request_only_if_the_session_holds_more(
    start, monkeypatch, holds_another_key
) -> None:
    node, paths, send = await start(), [], Requester.request

    async def record(self, method, path, *arguments, **options):
        paths.append(path)
        return await send(self, method, path, *arguments, **options)

    async with KvnodeClient([node.url]) as kv, kv.lock("job") as lock:
        if holds_another_key:
            await kv.put("more", "x", acquire=lock.session_id)
        monkeypatch.setattr(Requester, "request", record)
    destruction = [f"/v1/session/destroy/{lock.session_id}"]
    assert paths == ["/v1/txn", *destruction * holds_another_key]
    assert node.replica.store.session(lock.session_id) is None
    assert node.replica.store.lock_delay(b"job/.lock") is None
