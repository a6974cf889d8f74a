"""The worker thread for slow jobs."""

import asyncio
import threading

import pytest

from kvnode.errors import DiskFailed, InvariantBroken, KvnodeError, MustStop, Overloaded
from kvnode.server.replication.disk.worker import ThreadWorker
from kvnode.server.replication.ports import Worker
from tests.support.waiting import HANG_S


async def test_jobs_run_in_order_off_the_loop_and_complete_on_it() -> None:
    worker: Worker = ThreadWorker(asyncio.get_running_loop())
    finished = asyncio.Event()
    seen: list[tuple[object, KvnodeError | None]] = []
    threads: set[int] = set()

    def done(value: object, error: KvnodeError | None) -> None:
        assert threading.current_thread() is threading.main_thread()
        seen.append((value, error))
        if len(seen) == 50:
            finished.set()

    def job(number: int) -> int:
        threads.add(threading.get_ident())
        return number

    for number in range(50):
        worker.submit(lambda number=number: job(number), done)  # type: ignore[misc]
    assert seen == []
    async with asyncio.timeout(HANG_S):
        await finished.wait()
    assert seen == [(number, None) for number in range(50)]
    assert len(threads) == 1
    assert threading.get_ident() not in threads
    assert isinstance(worker, ThreadWorker)
    worker.close()


async def test_errors_are_passed_on_and_unexpected_ones_become_invariant_broken() -> None:
    worker = ThreadWorker(asyncio.get_running_loop())
    errors: asyncio.Queue[KvnodeError | None] = asyncio.Queue()
    failure = DiskFailed("x")

    def fail() -> None:
        raise failure

    worker.submit(fail, lambda _, error: errors.put_nowait(error))
    worker.submit(lambda: 1 // 0, lambda _, error: errors.put_nowait(error))
    async with asyncio.timeout(HANG_S):
        assert await errors.get() is failure
        broken = await errors.get()
    assert isinstance(broken, InvariantBroken)
    assert isinstance(broken.__cause__, ZeroDivisionError)
    worker.close()


@pytest.mark.parametrize("error", [ValueError("x"), DiskFailed("x"), AssertionError("x")])
async def test_exception_in_a_callback_stops_the_node(error: Exception) -> None:
    """The work that the callback should have started would never start. The agent exits on these errors."""
    loop = asyncio.get_running_loop()
    seen: asyncio.Queue[Exception] = asyncio.Queue()
    loop.set_exception_handler(lambda _, context: seen.put_nowait(context["exception"]))
    worker = ThreadWorker(loop)

    def broken(_value: None, _error: KvnodeError | None) -> None:
        raise error

    worker.submit(lambda: None, broken)
    async with asyncio.timeout(HANG_S):
        found = await seen.get()
    worker.close()
    assert isinstance(found, MustStop | AssertionError)
    assert error in (found, found.__cause__)


async def test_close_finishes_queued_jobs_and_rejects_new_ones() -> None:
    worker = ThreadWorker(asyncio.get_running_loop(), jobs_max=3)
    results: asyncio.Queue[tuple[int | None, KvnodeError | None]] = asyncio.Queue()
    unblocked = threading.Event()

    def put(value: int | None, error: KvnodeError | None) -> None:
        results.put_nowait((value, error))

    worker.submit(lambda: int(unblocked.wait(HANG_S)), put)
    for number in range(20):
        worker.submit(lambda number=number: number, put)  # type: ignore[misc]
    unblocked.set()
    worker.close()
    worker.submit(lambda: 99, put)
    async with asyncio.timeout(HANG_S):
        found = [await results.get() for _ in range(22)]
    values = [value for value, error in found if error is None]
    rejected = [error for _, error in found if error is not None]
    assert 1 in values
    assert len(values) in (3, 4)  # the first job may still have counted as queued
    assert all(isinstance(e, Overloaded) and e.took_effect == "no" for e in rejected)
