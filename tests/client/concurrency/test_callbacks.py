"""Coroutine functions as callbacks, and under the synchronous client's decorators."""

import asyncio
import contextlib
import io
import subprocess
import sys
import threading
from concurrent.futures import Future
from contextlib import suppress
from functools import wraps

import pytest

from kvnode.client import SyncKvnodeClient
from kvnode.errors import LockLost, NoLeader
from kvnode.replicated import take_part
from tests.support.waiting import HANG_S, until


@pytest.fixture
def sync(address):
    with SyncKvnodeClient(address) as client:
        yield client


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


@pytest.mark.parametrize("kind", ["lock", "session"])
async def test_block_ends_after_its_on_lost(kv, kind, caplog):
    events = []

    async def on_lost():
        await asyncio.sleep(2)
        events.append("stopped")
        raise ValueError("planted")

    async def hold():
        async with getattr(kv, kind)("job", on_lost=on_lost) as held:
            await kv.destroy_session(held.session_id)
            await asyncio.Event().wait()

    with pytest.raises(LockLost):
        await hold()
    assert events == ["stopped"]
    assert "planted" in caplog.text


@pytest.mark.parametrize(("stop_s", "is_free"), [(1, True), (8, False)])
async def test_unfinished_on_lost_leaves_the_lock_delay(kv, stop_s, is_free):
    with pytest.raises(LockLost):
        async with kv.lock("job", on_lost=lambda: asyncio.sleep(stop_s)) as lock:
            lock.lost = "the deadline has passed, but the session is alive"
    assert await kv.lock("job").acquire(timeout=5) == is_free


async def test_on_lost_can_release_its_own_lock(kv):
    released = asyncio.Event()

    async def on_lost():
        with suppress(LockLost):
            await lock.release()
        released.set()

    await (lock := kv.lock("job", on_lost=on_lost)).acquire()
    await kv.delete(lock.key)
    await asyncio.wait_for(released.wait(), 2)
    assert not await kv.sessions()


def test_blocked_on_lost_of_the_synchronous_client_delays_no_other(sync):
    everyone = threading.Barrier(3, timeout=HANG_S)

    async def on_lost():
        await asyncio.sleep(0)
        everyone.wait()

    locks = [sync.lock(f"callbacks/{name}", on_lost=on_lost) for name in "ab"]
    for lock in locks:
        assert lock.acquire()
        sync.delete(lock.key)
    everyone.wait()
    assert all(lock.lost for lock in locks)


async def test_synchronous_client_runs_a_coroutine_while_it_blocks_a_loop(sync):
    statuses = []

    async def on_status(error):
        await asyncio.sleep(0)
        statuses.append(error)

    with sync.changes("callbacks/", on_status=on_status) as feed:
        feed.catch_up()
    assert statuses == [None]


async def test_snapshot_callbacks_are_awaited(kv):
    chunks, sizes, reports = asyncio.Queue(), asyncio.Queue(), asyncio.Queue()
    await kv.save_snapshot(chunks.put)
    archive = b"".join(chunks.get_nowait() for _ in range(chunks.qsize()))
    await kv.restore_snapshot(
        io.BytesIO(archive), len(archive), progress=sizes.put, on_report=reports.put
    )
    assert (sizes.get_nowait(), reports.qsize()) == (len(archive), 1)


async def test_leader_stops_before_its_successor_starts(kv, caplog):
    events, leaders = [], asyncio.Queue()

    def start(name):
        async def lead():
            events.append(f"{name} starts")
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(50)  # three TTLs
                events.append(f"{name} stops")

        async def follow():
            await asyncio.sleep(1)
            events.append(f"{name} follows")

        options = {"on_leader": lead, "on_follower": follow, "on_change": leaders.put}
        return asyncio.create_task(take_part(kv, "job", name, **options))

    first = start("a")
    await until(lambda: events)
    second = start("b")
    first.cancel()
    await asyncio.sleep(1)
    await cancel(first)
    await until(lambda: "b starts" in events)
    assert events == ["a starts", "a stops", "a follows", "b starts"]
    assert not leaders.empty()
    assert "on_leader was cancelled, but still runs" in caplog.text
    await cancel(second)


@pytest.mark.parametrize("behavior", ["returns", "suppresses", "fails to stop", "meets an outage"])
async def test_campaign_continues_after_a_term(kv, behavior):
    terms = asyncio.Queue()

    async def lead():
        terms.put_nowait(None)
        if behavior == "meets an outage":
            raise NoLeader("planted")
        if behavior != "returns":
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
        if behavior == "fails to stop":
            raise ValueError("planted")

    campaign = asyncio.create_task(take_part(kv, "job", "a", on_leader=lead))
    await terms.get()
    if behavior != "meets an outage":
        await asyncio.sleep(3)
        assert terms.empty()
        await kv.delete("job/.lock")
    await asyncio.wait_for(terms.get(), 10)
    await cancel(campaign)


async def test_failed_leader_releases_its_term(kv):
    async def lead():
        raise ValueError("planted")

    with pytest.raises(ExceptionGroup) as caught:
        await take_part(kv, "job", "a", on_leader=lead)
    assert caught.group_contains(ValueError, depth=1)
    assert not await kv.keys()


@pytest.mark.parametrize("callback", ["on_leader", "on_change"])
async def test_callback_that_awaits_a_cancelled_task_ends_the_campaign(kv, callback):
    async def await_cancelled_task(*_leader):
        await until(kv.keys)
        task = asyncio.create_task(asyncio.Event().wait())
        task.cancel()
        await task

    with pytest.raises(ExceptionGroup) as caught:
        await asyncio.wait_for(take_part(kv, "job", "a", **{callback: await_cancelled_task}), 60)
    assert caught.group_contains(RuntimeError, match=f"{callback} was cancelled")
    assert not await kv.keys()


async def test_cancelling_the_campaign_with_its_callbacks_is_not_an_error(kv):
    tasks = []

    async def work(*_leader):
        tasks.append(asyncio.current_task())
        await asyncio.Event().wait()

    campaign = asyncio.create_task(take_part(kv, "job", "a", on_leader=work, on_change=work))
    await until(lambda: len(tasks) == 2)
    for task in tasks:
        task.cancel()
    await cancel(campaign)


async def test_task_that_a_callback_returns_is_neither_awaited_nor_cancelled(kv):
    work = asyncio.create_task(asyncio.Event().wait())
    options = dict.fromkeys(("on_leader", "on_follower", "on_change"), lambda *_: work)
    campaign = asyncio.create_task(take_part(kv, "job", "a", **options))
    await asyncio.sleep(1)
    await cancel(campaign)
    assert not work.done()
    await cancel(work)


async def test_outage_in_on_follower_does_not_undo_a_cancellation(kv):
    async def follow():
        raise NoLeader("planted")

    elected = asyncio.Event()
    campaign = asyncio.create_task(
        take_part(kv, "job", "a", on_leader=elected.set, on_follower=follow)
    )
    await elected.wait()
    await cancel(campaign)


async def test_synchronous_decorator_excludes_coroutines_without_blocking_their_loop(sync):
    inside = []

    def contenders():
        return sum("decorated" in session.name for session in sync.sessions())

    @sync.lock("decorated")
    async def work(number):
        inside.append(number)
        if not everyone_waits.is_set():
            await until(lambda: contenders() == 3)
            everyone_waits.set()
        assert inside == [number]
        return inside.pop()

    everyone_waits = asyncio.Event()
    first = asyncio.create_task(work(0))
    await until(lambda: inside)
    assert await asyncio.gather(first, work(1), work(2)) == [0, 1, 2]
    assert not contenders()


def test_wrapper_that_runs_its_coroutine_holds_the_lock(sync):
    async def work():
        return sync.keys("runner")

    @sync.lock("runner")
    @wraps(work)
    def wrapper():
        return asyncio.run(work())

    assert wrapper() == ("runner/.lock",)


CLOSED_LOOP = """
import asyncio, sys
from kvnode.client import SyncKvnodeClient

kv, loop = SyncKvnodeClient(sys.argv[1]), asyncio.new_event_loop()
loop.run_until_complete(kv.lock("closed-loop")(asyncio.sleep)(0))
loop.close()
kv.close()
"""


@pytest.mark.slow
def test_synchronous_client_closes_after_the_loop_of_a_decorated_coroutine(address):
    command = [sys.executable, "-c", CLOSED_LOOP, address]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=HANG_S)
    assert (done.returncode, done.stderr) == (0, "")


def test_synchronous_decorator_registers_a_service_for_each_event_loop(sync):
    @sync.service("decorated")
    async def serve():
        return "decorated" in sync.services()

    for _ in range(2):
        assert asyncio.run(serve())
        assert "decorated" not in sync.services()
        sync.close()


@pytest.mark.parametrize(
    "kind", ["coroutine", "task", "future", "generator", "async generator", "manager"]
)
async def test_body_that_would_run_without_the_lock_is_an_error(sync, kind):
    ran = []

    async def work():
        ran.append(kind)

    def numbers():
        yield ran.append(kind)

    async def stream():
        yield ran.append(kind)

    function = {
        "coroutine": wraps(work)(lambda: work()),
        "task": lambda: asyncio.create_task(work()),
        "future": Future,
        "generator": numbers,
        "async generator": stream,
        "manager": contextlib.contextmanager(numbers),
    }[kind]
    for _ in range(2):
        with pytest.raises(TypeError, match="would run only after"):
            sync.lock("deferred")(function)()
    await asyncio.sleep(0)
    assert (ran, sync.keys("deferred")) == ([], ())


async def test_wrapped_coroutine_is_rejected_before_it_blocks_the_loop(sync):
    async def work():
        pass

    with sync.lock("held"), pytest.raises(TypeError, match="above the async def"):
        sync.lock("held", wait_s=HANG_S)(wraps(work)(lambda: work()))()


async def test_coroutine_that_returns_a_generator_is_an_error(sync):
    @sync.lock("lazy")
    async def work():
        return (number for number in range(2))

    with pytest.raises(TypeError, match="inside the generator"):
        await work()


def test_decorator_runs_no_code_of_the_result(sync):
    class Attributes(dict):
        __getattr__ = dict.__getitem__

    assert sync.lock("plain")(Attributes)(x=1) == {"x": 1}


def test_wrapper_that_consumes_its_generator_holds_the_lock(sync):
    def keys():
        yield from sync.keys("consumer")

    assert sync.lock("consumer")(wraps(keys)(lambda: list(keys())))() == ["consumer/.lock"]
