"""``SyncKvnodeClient`` in threads, in a notebook, after a fork and at interpreter exit."""

import asyncio
import inspect
import io
import socket
import subprocess
import sys
import threading
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from wsgiref.types import StartResponse, WSGIEnvironment

import pytest

from kvnode.client import KvnodeClient, SyncKvnodeClient
from kvnode.errors import BadRequest, LockLost, PeerUnreachable, Timeout, TransactionFailed
from tests.support.waiting import HANG_S


@pytest.fixture
def kv(address: str) -> Iterator[SyncKvnodeClient]:
    with SyncKvnodeClient(address, timeout_s=10) as client:
        yield client
        client.delete_tree("")


def test_both_clients_have_the_same_methods() -> None:
    """The names, parameters and defaults are equal."""
    methods = {
        name: inspect.signature(method).parameters
        for name, method in inspect.getmembers(KvnodeClient, inspect.isfunction)
        if not name.startswith("_") or name == "__init__"
    }
    for name, parameters in methods.items():
        assert inspect.signature(getattr(SyncKvnodeClient, name)).parameters == parameters, name


def test_results_and_errors_are_the_same(kv: SyncKvnodeClient) -> None:
    assert kv.put("app/a", "1")
    pair = kv.get("app/a")
    assert pair is not None
    assert kv.put("app/a", "2", cas=pair.modify_index + 1) is False
    assert [found.key for found in kv.transaction().put("app/b", "2").list("app/").commit()] == [
        "app/b", "app/a", "app/b",
    ]  # fmt: skip
    with pytest.raises(TransactionFailed):
        kv.transaction().check_missing("app/a").commit()
    with pytest.raises(BadRequest):
        kv.get("/a")
    with pytest.raises(BadRequest, match="not an address"):
        SyncKvnodeClient("ftp://x")


def test_changes_come_as_an_iterator(kv: SyncKvnodeClient) -> None:
    kv.put("app/a", "1")
    with kv.changes("app/", initial=True) as feed:
        assert next(feed).by == "initial"
        with ThreadPoolExecutor() as others:
            others.submit(kv.put, "app/a", "2")
            for change in feed:
                assert change.new is not None
                assert change.new.value == b"2"
                break
        assert feed.ready
        assert feed.position
    with kv.watch_election("scheduler") as seen:
        assert next(seen) == ""
        with kv.election("scheduler", "me"):
            assert next(seen) == "me"


def test_a_lost_lock_ends_its_block_with_an_error(kv: SyncKvnodeClient) -> None:
    reported = threading.Event()

    def lose() -> None:
        with kv.lock("deploy", on_lost=reported.set) as lock:
            kv.delete(lock.key)
            assert reported.wait(HANG_S)
            with pytest.raises(LockLost):
                lock.check()

    with pytest.raises(LockLost):
        lose()
    with pytest.raises(LockLost, match="closed"), kv.lock("deploy") as lock:
        kv.close()
    assert lock.lost
    with pytest.raises(ZeroDivisionError), kv.lock("deploy"):
        raise ZeroDivisionError
    with kv.lock("deploy", wait_s=0), pytest.raises(Timeout), kv.lock("deploy", wait_s=0):
        raise AssertionError


def test_callback_can_call_the_client(kv: SyncKvnodeClient) -> None:
    kv.save_snapshot(lambda _piece: kv.put("a", "1") and None)
    assert kv.keys() == ("a",)


@pytest.mark.slow
def test_wsgi_views_in_threads_share_one_client(kv: SyncKvnodeClient) -> None:
    """As in Flask or Django, there is one client for the module and requests run in many threads."""

    def view(_request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
        with kv.lock("stock"):
            pair = kv.get("sold")
            sold = 1 + (0 if pair is None else int(pair.value))
            kv.put("sold", str(sold))
        start_response("200 OK", [])
        return [b"%d" % sold]

    with ThreadPoolExecutor(4) as requests:
        responses = requests.map(lambda _: view({}, lambda *_: io.BytesIO().write), range(8))
        assert sorted(int(response[0]) for response in responses) == [*range(1, 9)]


async def test_a_notebook_cell_takes_a_lock(kv: SyncKvnodeClient, address: str) -> None:
    """Jupyter runs cells inside its own event loop, where ``asyncio.run`` fails."""
    assert asyncio.get_running_loop().is_running()
    cell = """
kv = SyncKvnodeClient(address)
with kv.lock("notebook"):
    kv.put("result", "42")
shown = kv.get("result").value
"""
    names = {"SyncKvnodeClient": SyncKvnodeClient, "address": address}
    exec(cell, names)
    assert names["shown"] == kv.get("result").value == b"42"


def test_a_feed_ends_with_its_client(kv: SyncKvnodeClient) -> None:
    with kv.changes(initial=True) as feed:
        kv.put("a", "1")
        assert next(feed).key == "a"
        kv.close()
        with pytest.raises(RuntimeError, match="the client was closed"):
            next(feed)


def test_forgotten_block_releases_its_lock(kv: SyncKvnodeClient) -> None:
    kv.lock("deploy").__enter__()
    with kv.lock("deploy"):
        pass


def test_closed_client_releases_its_resources(kv: SyncKvnodeClient) -> None:
    """A web application may open and close a client for every request."""
    kv.get("a")
    calls = weakref.ref(kv._calls())
    kv.close()
    assert calls() is None


FORKED = """
import os, sys
from kvnode.client import SyncKvnodeClient
from kvnode.errors import LockLost

kv = SyncKvnodeClient(sys.argv[1], timeout_s=20)
held = kv.lock("parent")
lock = held.__enter__()
feed = kv.changes("forked/")
child = os.fork()
if not child:
    feed.close()  # does nothing: it is the parent's
    try:
        lock.check()
    except LockLost:
        pass  # a forked child is not notified of a loss
    else:
        sys.exit(1)
    assert kv.put("forked/child", "1")
    with kv.lock("child"):
        assert kv.get(lock.key).session == lock.session_id
    sys.exit(7)  # a normal exit, which must not touch the parent's lock
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
assert kv.put("forked/parent", "1")
lock.check()
held.__exit__(None, None, None)
left = kv.lock("left")  # a lock that is still held is released at exit
left.__enter__()
print(*kv.keys("forked/"), "done")
"""


def test_forked_child_leaves_the_parents_lock_alone_and_exit_releases_locks(
    kv: SyncKvnodeClient, address: str
) -> None:
    done = subprocess.run(
        [sys.executable, "-W", "error", "-W", "ignore::DeprecationWarning", "-c", FORKED, address],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == "forked/child forked/parent done\n"
    assert [pair for pair in kv.list() if not pair.key.startswith("forked/")] == []


def test_failed_name_lookup_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    with (
        SyncKvnodeClient("kvnode.test:8500", patient=False) as kv,
        pytest.raises(PeerUnreachable) as error,
    ):
        kv.put("a", "1")
    assert error.value.took_effect == "no"


def test_raw_request_can_be_a_blocking_query(kv: SyncKvnodeClient) -> None:
    kv.put("a", "1")
    query = {"index": str(kv.get("a").modify_index), "wait": "10ms"}
    assert kv.request("GET", "/v1/kv/a", params=query).json()[0]["Key"] == "a"
    with pytest.raises(BadRequest, match="wait"):
        kv.request("GET", "/v1/kv/a", params=query | {"wait": "soon"})
