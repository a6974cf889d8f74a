"""Clients and their long-lived objects across threads, event loops and processes."""

import asyncio
import pickle
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from kvnode import errors
from kvnode.client import KvnodeClient, SyncKvnodeClient
from kvnode.client.concurrency import runtime
from kvnode.client.network.requester import Requester
from kvnode.errors import BadRequest, ClientClosed, LockLost
from tests.support.waiting import HANG_S, block_until


@pytest.fixture
def sync(address: str) -> Iterator[SyncKvnodeClient]:
    with SyncKvnodeClient(address) as client:
        yield client


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Counts completed requests by the segments of their paths, and shortens the pauses between them."""
    counts, send, sleep = Counter(), Requester._once, runtime.sleep

    async def count(self, request, timeout_s):
        reply = await send(self, request, timeout_s)
        counts.update(request.url.parts)
        return reply

    monkeypatch.setattr(Requester, "_once", count)
    monkeypatch.setattr(runtime, "sleep", lambda duration_s: sleep(min(duration_s, 0.01)))
    return counts


def block_until_renewed(sent: Counter[str]) -> None:
    sent.clear()
    block_until(lambda: sent["renew"] > 1 and sent["update"] > 1)


async def test_blocked_event_loop_delays_neither_renewals_nor_a_loss(
    address: str, sync: SyncKvnodeClient, sent: Counter[str]
) -> None:
    threads = []

    async def hold() -> None:
        async with (
            KvnodeClient(address) as kv,
            kv.service("blocked"),
            kv.lock(
                "blocked", ttl_s=600, on_lost=lambda: threads.append(threading.get_ident())
            ) as lock,
        ):
            block_until_renewed(sent)
            lock.check()
            sync.delete(lock.key)
            block_until(lambda: lock.lost)

    with pytest.raises(LockLost, match="held by no session"):
        await hold()
    assert threads == [threading.get_ident()]


def test_slow_callback_does_not_delay_renewals(sync: SyncKvnodeClient, sent: Counter[str]) -> None:
    done = threading.Event()

    def on_change(_config: object) -> None:
        block_until_renewed(sent)
        done.set()

    with (
        sync.service("slow"),
        sync.session(ttl_s=600),
        sync.live_config("app", on_change=on_change),
    ):
        sync.put("app/a", "1")
        assert done.wait(HANG_S)


def test_objects_work_without_a_block_and_can_be_restarted(sync: SyncKvnodeClient) -> None:
    config, service, session = sync.live_config("app"), sync.service("started"), sync.session()
    lock = sync.lock("deploy", ttl_s="10m")
    with pytest.raises(BadRequest, match="call start"):
        config.get("a")
    for value in "12":
        for each in (config, service, session):
            assert each.start() is each
            with pytest.raises(BadRequest, match="it first"):
                each.start()
        sync.put("app/a", value)
        block_until(lambda value=value: config.get("a") == value)
        assert lock.acquire()
        assert not lock.acquire(blocking=False)
        lock.release()
        assert lock(sync.keys)("deploy") == ("deploy/.lock",)  # as a decorator
        sync.close()
        assert session.lost
        assert not config.is_current
        assert sync.instances("started") == ()


def test_another_thread_can_close_a_feed(sync: SyncKvnodeClient) -> None:
    with ThreadPoolExecutor() as pool, sync.changes("app/") as feed:
        reading = pool.submit(list, feed)
        block_until(lambda: feed.ready)
    assert reading.result() == []


async def test_another_task_can_close_a_feed(kv: KvnodeClient) -> None:
    ready = asyncio.Event()
    async with kv.changes("app/", on_status=lambda _error: ready.set()) as feed:
        reading = asyncio.ensure_future(anext(feed, "end"))
        await ready.wait()
    assert await reading == "end"


def test_closing_the_client_ends_a_waiter(sync: SyncKvnodeClient, sent: Counter[str]) -> None:
    lock = sync.lock("awaited", ttl_s=600)
    assert lock.acquire()
    with ThreadPoolExecutor() as pool, sync:
        waiting = pool.submit(lock.acquire)
        block_until(lambda: sent["create"] == 2)
    assert isinstance(waiting.exception(), ClientClosed)
    assert not [each for each in sync.sessions() if "awaited" in each.name]


def test_client_and_feed_work_in_successive_event_loops(address: str) -> None:
    kv = KvnodeClient(address)
    feed = kv.changes("app/", initial=True)

    async def write(key: str) -> str:
        await feed.catch_up()
        await kv.put(key, "1")
        return (await anext(feed)).key

    with ThreadPoolExecutor() as pool:  # leaves the main thread's loop alone
        for key in ("app/a", "app/b"):
            assert pool.submit(asyncio.run, write(key)).result() == key


PRELOADED = """
import os, sys, threading
from kvnode.client import SyncKvnodeClient

kv, changed = SyncKvnodeClient(sys.argv[1]), threading.Event()
config = kv.live_config("app/", on_change=lambda _: changed.set()).start()
own = kv.live_config("app/", follow_forks=False).start()
kv.service("preloaded", ttl=600).start()
if not (child := os.fork()):
    kv.put("app/a", "1")
    assert changed.wait(60) and config == {"a": "1"} and config.is_current
    assert own == {} and not own.is_current
else:
    assert os.waitpid(child, 0)[1] == 0
    assert changed.wait(60) and kv.instances("preloaded")
"""


@pytest.mark.slow
def test_forked_child_follows_the_configuration_and_leaves_the_service_registered(
    address: str, sync: SyncKvnodeClient
) -> None:
    done = subprocess.run(
        [sys.executable, "-W", "error", "-W", "ignore::DeprecationWarning", "-c", PRELOADED, address],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    assert sync.instances("preloaded") == ()


def test_every_error_can_be_pickled() -> None:
    special = [
        errors.TransactionFailed(((1, "stale"),)), errors.Compacted(1, 2, 3), errors.ValuePurged(1, 2, 3),
        errors.Timeout("late", took_effect="no"), errors.Removed("gone", served=True), errors.NotLeader("a"),
    ]  # fmt: skip
    for error in special:
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


@pytest.mark.parametrize("duration", [90, "90", "1m30s", timedelta(seconds=90)])
def test_durations_have_three_forms(address: str, duration: object) -> None:
    with SyncKvnodeClient(address, timeout_s=duration, connect_timeout_s=duration) as kv:
        kv.put("a", "1", ttl_s=duration)
        assert kv.read("a", index=1, wait_s=duration, ttl=True).value.ttl == "1m30s"
        with pytest.raises(BadRequest, match="ttl_s: 'soon' is not a duration"):
            kv.put("a", "1", ttl_s="soon")


@pytest.mark.parametrize(
    ("listed", "hosts"),
    [
        ("a:8500,b:8500", "ab"), ("a, b", "ab"), ("a,b:1", "ab"), ("http://a/ http://b/", "ab"),
        ("http://u:p,w@a/x,y", "a"),
    ],
)  # fmt: skip
def test_one_string_can_list_addresses(listed: str, hosts: str) -> None:
    assert [base.host for base in KvnodeClient(listed).requester.bases] == list(hosts)
