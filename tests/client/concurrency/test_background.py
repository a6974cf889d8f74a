"""The threads in which the client works in the background."""

import _thread
import asyncio
import math
import os
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any

import pytest

from kvnode.client import KvnodeClient, LiveConfig, SyncKvnodeClient, locks
from kvnode.client.concurrency import background, runtime
from kvnode.client.upkeep import loop_monitor
from kvnode.client.upkeep.loop_monitor import LoopProbe
from kvnode.errors import LockLost, NotNow
from tests.support.waiting import HANG_S, block_until


@pytest.fixture
def sync(address: str) -> Iterator[SyncKvnodeClient]:
    with SyncKvnodeClient(address) as client:
        yield client


LATE_THREAD = """
import _thread, atexit, time

began = []
atexit.register(lambda: print(began))  # the last handler before the interpreter frees its threads

from kvnode.client.concurrency.background import ThreadJob

def run_late(function, arguments):
    time.sleep(0.2)  # a busy machine
    began.append(True)
    function(*arguments)

async def work():
    pass

start = _thread.start_new_thread
_thread.start_new_thread = lambda *call: start(run_late, call)
ThreadJob(work)
"""


def test_exit_waits_until_a_new_thread_has_begun() -> None:
    """Otherwise the thread would use its freed state, which crashes the application."""
    done = subprocess.run(
        [sys.executable, "-c", LATE_THREAD], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "[True]\n", "")


def test_locks_and_registrations_share_one_thread(
    sync: SyncKvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, start = [], _thread.start_new_thread
    monkeypatch.setattr(_thread, "start_new_thread", lambda *call: started.append(start(*call)))
    for number in range(10):
        assert sync.lock(f"many/{number}", ttl_s=600).acquire()
        sync.service("many", port=number).start()
        sync.live_config("many").start()
    assert len(started) <= 1


def test_jobs_of_the_background_thread_stay_there_after_gevent_patches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A lock starts its renewals from that thread, where a greenlet would never run."""
    in_background: SimpleQueue[bool] = SimpleQueue()

    async def report() -> None:
        in_background.put(runtime.is_in_background())

    async def patch_and_start() -> None:
        monkeypatch.setattr(background, "has_green_threads", lambda: True)
        background.start_isolated(report)

    background.start_isolated(patch_and_start)
    assert in_background.get(timeout=HANG_S)
    background.start_isolated(report)
    assert not in_background.get(timeout=HANG_S)


def test_locks_beyond_the_file_limit_poll_for_their_loss(
    sync: SyncKvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "sysconf", lambda _name: 2)
    monkeypatch.setattr(locks, "WAIT_S", 0.05)
    held = [sync.lock(f"many/{number}", ttl_s=600) for number in range(3)]
    assert all(lock.acquire() for lock in held)
    sync.delete_tree("many/")
    block_until(lambda: all(lock.lost for lock in held))


@pytest.mark.parametrize("reason", ["", " at interpreter shutdown"])
def test_lock_that_cannot_be_renewed_is_granted_only_at_exit(
    address: str, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    def fail(*_arguments: object) -> None:
        raise RuntimeError(f"can't create new thread{reason}")

    monkeypatch.setattr(background, "_LOOPS", {})
    monkeypatch.setattr(_thread, "start_new_thread", fail)
    with SyncKvnodeClient(address.replace("127.0.0.1", "localhost")) as kv:
        lock = kv.lock("deploy", ttl_s=600)
        if reason:
            assert lock.acquire()
            lock.release()
        else:
            with pytest.raises(NotNow, match="cannot be renewed"):
                lock.acquire()
        assert kv.keys() == ()


def test_callbacks_share_one_thread_and_a_lasting_loop(sync: SyncKvnodeClient) -> None:
    results, state = SimpleQueue(), {}

    async def start_task(_config: object) -> None:
        state["db"], state["event"] = sqlite3.connect(":memory:"), asyncio.Event()
        state["task"] = asyncio.create_task(state["event"].wait())
        state["task"].add_done_callback(lambda task: results.put(task.cancelled()))
        results.put("started")

    def use_connection(_config: object) -> None:
        state["db"].close()  # fails in another thread
        asyncio.run(asyncio.sleep(0))  # fails inside a running loop
        state["event"].set()

    sync.live_config("a", on_change=start_task).start()
    sync.live_config("b", on_change=use_connection).start()
    sync.put("a/x", "1")
    assert results.get(timeout=HANG_S) == "started"
    sync.put("b/x", "1")
    assert results.get(timeout=HANG_S) is False


@pytest.mark.parametrize("error", [ValueError, SystemExit, asyncio.CancelledError])
def test_failed_callback_does_not_stop_the_updates(
    sync: SyncKvnodeClient, error: type[BaseException]
) -> None:
    seen: SimpleQueue[str] = SimpleQueue()

    def fail(config: LiveConfig) -> None:
        seen.put(config["x"])
        raise error

    sync.live_config(error.__name__, on_change=fail).start()
    for value in "12":
        sync.put(f"{error.__name__}/x", value)
        assert seen.get(timeout=HANG_S) == value


def test_updates_wait_for_no_callback(sync: SyncKvnodeClient) -> None:
    entered = threading.Event()
    resume = threading.Event()
    seen: SimpleQueue[str] = SimpleQueue()
    slow = sync.live_config("a", on_change=lambda _: entered.set() or resume.wait()).start()
    other = sync.live_config("b", on_change=lambda config: seen.put(config["x"])).start()
    sync.put("a/x", "0")
    try:
        assert entered.wait(HANG_S)
        for value in "123":
            sync.transaction().put("a/x", value).put("b/x", value).commit()
            block_until(lambda value=value: slow["x"] == other.get("x") == value)
    finally:
        resume.set()
    assert seen.get(timeout=HANG_S) == "3"


def test_on_lost_waits_for_no_other_callback(sync: SyncKvnodeClient) -> None:
    everyone = threading.Barrier(4, timeout=HANG_S)
    sync.live_config("many", on_change=lambda _: everyone.wait()).start()
    for name in "ab":
        assert sync.lock(name, on_lost=everyone.wait).acquire()
    sync.transaction().put("many/x", "1").delete("a/.lock").delete("b/.lock").commit()
    everyone.wait()


def test_callback_can_close_its_configuration(sync: SyncKvnodeClient) -> None:
    closed = threading.Event()
    config = sync.live_config(
        "app", on_change=lambda config: config.close() or closed.set()
    ).start()
    sync.put("app/x", "1")
    assert closed.wait(HANG_S)
    assert not config.is_current


@pytest.mark.slow
def test_lock_and_registration_end_with_their_loop_only_with_a_limit(
    address: str, sync: SyncKvnodeClient, caplog: pytest.LogCaptureFixture
) -> None:
    def run(call: Coroutine[Any, Any, object]) -> object:
        with ThreadPoolExecutor() as pool:  # leaves the main thread's loop alone
            return pool.submit(asyncio.run, call).result()

    kept, limited = KvnodeClient(address), KvnodeClient(address, frozen_after_s=600)
    lock, service = kept.lock("kept", ttl_s=3), kept.service("kept", ttl=3)
    try:
        assert run(lock.acquire())
        run(service.start())
        # These start later and have the same TTL, so without renewals the others would end first.
        assert run(limited.lock("ended", ttl_s=3, lock_delay_s=0).acquire())
        run(limited.service("ended", ttl=3).start())
        block_until(lambda: not sync.get("ended/.lock").session)
        block_until(lambda: not sync.instances("ended", passing=False))
        assert sync.instances("kept")
        run(lock.release())  # raises if the lock was lost
        run(service.close())
        assert not sync.instances("kept", passing=False)
        assert caplog.text.count("has ended; it is still renewed") == 2
    finally:
        run(kept.close())
        run(limited.close())


@pytest.mark.slow
async def test_blocked_loop_loses_its_lock_at_the_limit(address: str) -> None:
    async def hang() -> None:
        async with (
            KvnodeClient(address, frozen_after_s="50ms") as kv,
            kv.lock("a", ttl_s=0.6) as lock,
        ):
            block_until(lambda: lock.lost)

    with pytest.raises(LockLost, match="could not be renewed"):
        await hang()


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize(("limit_s", "warnings"), [(None, 1), (30, 1), (math.inf, 0)])
async def test_blocked_loop_stops_renewals_only_with_a_limit(
    limit_s: float | None,
    warnings: int,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monitor = LoopProbe("the lock a", limit_s)
    assert monitor.may_renew()
    await asyncio.sleep(31)  # a loop that is merely idle
    assert monitor.may_renew()
    later = time.monotonic() + loop_monitor.WARN_AFTER_S
    with monkeypatch.context() as patch:
        patch.setattr(time, "monotonic", lambda: later)
        assert monitor.may_renew() == monitor.may_renew() == (limit_s != 30)
    assert caplog.text.count("has been blocked") == warnings
    await asyncio.sleep(0)
    assert monitor.may_renew()
