"""``SyncKvnodeClient``, the client for programs without an event loop.

It has no logic of its own. Every method runs the ``KvnodeClient`` method of the same name in the calling
thread, where it uses the plain transport.
"""

from __future__ import annotations  # otherwise inspect.signature fails on the lazy imports

import os
import threading
import weakref
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any, Concatenate, Protocol, Self

from kvnode.client.catalog_results import ServiceInstance
from kvnode.client.client import KvnodeClient
from kvnode.client.concurrency import background, runtime
from kvnode.client.concurrency.background import Cleanups, Work
from kvnode.client.concurrency.scope import CancelScope
from kvnode.client.feed import ChangeFeed
from kvnode.client.releasing import best_effort
from kvnode.client.results import Change, KVPair
from kvnode.client.sync_calls import Calls
from kvnode.client.sync_handles import (
    SyncLiveConfigHandle,
    SyncLockHandle,
    SyncServiceHandle,
    SyncSessionHandle,
)
from kvnode.client.transactions import Transaction
from kvnode.errors import ClientClosed


def _same_signature[**P, T](
    other: Callable[Concatenate[Any, P], Any],
) -> Callable[[Callable[..., T]], Callable[Concatenate[SyncKvnodeClient, P], T]]:
    """Give a method the parameters and the documentation of an asynchronous one."""
    return lambda method: wraps(other)(method)


def _blocking[**P, T](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[SyncKvnodeClient, P], T]:
    """Return a method that waits for the result of an asynchronous one."""

    @wraps(method)
    def call(self: SyncKvnodeClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._calls().run(method(self._client, *args, **kwargs))

    return call


def _with_handle[**P, T](
    method: Callable[Concatenate[Any, P], object], convert: Callable[..., T]
) -> Callable[Concatenate[SyncKvnodeClient, P], T]:
    """Return a method that converts the handle of an asynchronous one to its blocking variant."""

    @wraps(method)
    def call(self: SyncKvnodeClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return convert(method(self._client, *args, **kwargs), self._run)

    return call


def _close(client: KvnodeClient, processes: dict[int, Calls]) -> None:
    """End this process's calls and background work, and close its connections."""
    calls = processes.get(os.getpid())
    try:
        if calls is not None:
            CancelScope().run(best_effort(calls.interrupt()))
        CancelScope().run(client.close())
    finally:
        processes.pop(os.getpid(), None)


def _finalize(client: KvnodeClient, processes: dict[int, Calls]) -> None:
    if runtime.is_in_background():  # a garbage collection must not delay renewals
        background.call_in_thread(partial(_close, client, processes))
    else:
        _close(client, processes)


class _Items[T](Protocol):
    """A ``ChangeFeed`` or an asynchronous generator."""

    def __anext__(self) -> Coroutine[Any, Any, T]: ...

    def aclose(self) -> Coroutine[Any, Any, None]: ...


async def _close_items(items: _Items[object], busy: threading.Lock) -> None:
    if busy.acquire(blocking=False):  # otherwise the reader closes them
        try:
            await items.aclose()
        finally:
            busy.release()


def _discard(cleanups: Cleanups, cleanup: Work) -> None:
    cleanups.pop(cleanup, None)
    CancelScope().run(cleanup())


class SyncIterator[T]:
    """A blocking iterator. Use it as a context manager, or call ``close`` from any thread."""

    def __init__(self, client: SyncKvnodeClient, thread: Calls, items: _Items[T]) -> None:
        """Wrap an asynchronous iterator. Only ``SyncKvnodeClient`` calls this."""
        self._client = client  # keeps the client from being garbage-collected and closed
        self._calls = thread
        self._items = items
        self._is_closed = False
        self._readers: set[CancelScope] = set()
        self._busy = threading.Lock()
        """Held while ``_items`` runs."""
        self._cleanup = partial(_close_items, items, self._busy)
        cleanups = client._client._cleanups
        cleanups[self._cleanup] = self._cleanup
        weakref.finalize(self, _discard, cleanups, self._cleanup).atexit = False

    def __iter__(self) -> Self:
        """Return the iterator."""
        return self

    def __next__(self) -> T:
        """Wait for the next item."""
        try:
            return self._read(self._items.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Self:
        """Return the iterator."""
        return self

    def __exit__(self, *_error: object) -> None:
        """Close the iterator."""
        self.close()

    def close(self) -> None:
        """Close the iterator. Idempotent; it ends the iteration of another thread."""
        self._is_closed = True
        for scope in self._readers.copy():
            scope.cancel()
        CancelScope().run(self._cleanup())

    def _read[R](self, read: Callable[[], Coroutine[Any, Any, R]]) -> R:
        async def read_alone() -> R:
            await runtime.poll(lambda: self._busy.acquire(blocking=False))
            try:
                if self._is_closed:
                    raise StopAsyncIteration
                return await read()
            finally:
                self._busy.release()

        self._readers.add(scope := CancelScope())
        try:
            return self._calls.run(read_alone(), scope)
        except ClientClosed:
            if self._is_closed and not self._calls.is_gone:
                raise StopAsyncIteration from None
            raise
        finally:
            self._readers.discard(scope)
            if self._is_closed or self._calls.is_gone:
                self.close()


class SyncChangeFeed(SyncIterator[Change]):
    """A blocking ``ChangeFeed``, which documents ``position``, ``ready`` and ``reconnects``."""

    _items: ChangeFeed

    def catch_up(self) -> tuple[Change, ...]:
        """Wait until the feed is ``ready``, and return the changes up to that point."""
        try:
            return self._read(self._items.catch_up)
        except StopAsyncIteration:
            raise ClientClosed("the feed was closed before it had caught up") from None

    @property
    def position(self) -> str:  # noqa: D102
        return self._items.position

    @property
    def ready(self) -> bool:  # noqa: D102
        return self._items.ready

    @property
    def reconnects(self) -> int:  # noqa: D102
        return self._items.reconnects


class SyncKvnodeClient:
    """A blocking client with the same methods as ``KvnodeClient``.

        kv = SyncKvnodeClient("http://localhost:8500")
        kv.put("greeting", "hello")
        with kv.lock("deploy"):
            ...

    It is thread-safe and has no event loop, so it also works under gevent and in a notebook. It connects on
    first use and again after a fork, so one client can serve a whole program. It is closed on exit.

    If a lock is lost, the ``with`` block is not interrupted, but raises ``LockLost`` when it ends. To
    react sooner, call ``lock.check()`` or pass ``on_lost``. Callbacks may call the client. All
    ``on_change`` callbacks run in one thread, and each ``on_lost`` in a thread of its own.
    """

    @_same_signature(KvnodeClient.__init__)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self.__setstate__({"_make": partial(KvnodeClient, *args, **kwargs)})

    def __getstate__(self) -> dict[str, Any]:
        """Pickle the arguments. The copy has its own connections, and holds nothing."""
        return vars(self) | {"_client": None, "_processes": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Create the client from the arguments."""
        vars(self).update(state)
        self._make: Callable[[], KvnodeClient] = state["_make"]
        self._client = self._make()  # validates the arguments immediately
        self._processes: dict[int, Calls] = {}
        weakref.finalize(self, _finalize, self._client, self._processes)  # also runs at exit

    def __enter__(self) -> Self:
        """Return the client."""
        return self

    def __exit__(self, *_error: object) -> None:
        """Close every connection."""
        self.close()

    def close(self) -> None:
        """End all locks, sessions, registrations and live configurations, and close every connection.

        Pending calls of other threads raise ``ClientClosed``. Idempotent; a later call reconnects.
        """
        _close(self._client, self._processes)

    def _calls(self) -> Calls:
        """Return this process's calls. The first use reads the environment and the TLS files again."""
        process = os.getpid()
        calls = self._processes.get(process)
        if calls is None:
            requester = self._make().requester
            requester.node_failure = self._client.requester.node_failure
            calls = self._processes.setdefault(process, Calls(requester))
        self._client.requester = calls.requester
        return calls

    def _run[T](self, work: Coroutine[Any, Any, T], *, is_cleanup: bool = False) -> T:
        return self._calls().run(work, is_cleanup=is_cleanup)

    get = _blocking(KvnodeClient.get)
    read = _blocking(KvnodeClient.read)
    list = _blocking(KvnodeClient.list)
    keys = _blocking(KvnodeClient.keys)
    page = _blocking(KvnodeClient.page)
    key_page = _blocking(KvnodeClient.key_page)
    count = _blocking(KvnodeClient.count)
    history = _blocking(KvnodeClient.history)
    get_as_of = _blocking(KvnodeClient.get_as_of)

    put = _blocking(KvnodeClient.put)
    put_json = _blocking(KvnodeClient.put_json)
    add = _blocking(KvnodeClient.add)
    copy = _blocking(KvnodeClient.copy)
    move = _blocking(KvnodeClient.move)
    delete = _blocking(KvnodeClient.delete)
    delete_tree = _blocking(KvnodeClient.delete_tree)
    roll_back = _blocking(KvnodeClient.roll_back)
    search = _blocking(KvnodeClient.search)
    purge_history = _blocking(KvnodeClient.purge_history)
    mark_sensitive = _blocking(KvnodeClient.mark_sensitive)
    unmark_sensitive = _blocking(KvnodeClient.unmark_sensitive)
    sensitive_marks = _blocking(KvnodeClient.sensitive_marks)

    log = _blocking(KvnodeClient.log)
    source = _blocking(KvnodeClient.source)
    plan = _blocking(KvnodeClient.plan)
    plan_roll_back = _blocking(KvnodeClient.plan_roll_back)
    save_plan = _blocking(KvnodeClient.save_plan)
    apply_saved = _blocking(KvnodeClient.apply_saved)
    plan_undo = _blocking(KvnodeClient.plan_undo)
    apply = _blocking(KvnodeClient.apply)

    sessions = _blocking(KvnodeClient.sessions)
    destroy_session = _blocking(KvnodeClient.destroy_session)

    services = _blocking(KvnodeClient.services)
    nodes = _blocking(KvnodeClient.nodes)
    instances = _blocking(KvnodeClient.instances)
    read_instances = _blocking(KvnodeClient.read_instances)
    checks = _blocking(KvnodeClient.checks)
    register_service = _blocking(KvnodeClient.register_service)
    deregister_service = _blocking(KvnodeClient.deregister_service)
    update_check = _blocking(KvnodeClient.update_check)
    set_maintenance = _blocking(KvnodeClient.set_maintenance)
    catalog_register = _blocking(KvnodeClient.catalog_register)
    catalog_deregister = _blocking(KvnodeClient.catalog_deregister)

    acl_bootstrap = _blocking(KvnodeClient.acl_bootstrap)
    acl_list = _blocking(KvnodeClient.acl_list)
    acl_get = _blocking(KvnodeClient.acl_get)
    acl_create = _blocking(KvnodeClient.acl_create)
    acl_update = _blocking(KvnodeClient.acl_update)
    acl_delete = _blocking(KvnodeClient.acl_delete)
    acl_clone_token = _blocking(KvnodeClient.acl_clone_token)
    acl_self = _blocking(KvnodeClient.acl_self)
    login = _blocking(KvnodeClient.login)
    logout = _blocking(KvnodeClient.logout)

    request = _blocking(KvnodeClient.request)
    leader = _blocking(KvnodeClient.leader)
    members = _blocking(KvnodeClient.members)
    raft_peers = _blocking(KvnodeClient.raft_peers)
    transfer_leadership = _blocking(KvnodeClient.transfer_leadership)
    remove_peer = _blocking(KvnodeClient.remove_peer)
    save_snapshot = _blocking(KvnodeClient.save_snapshot)
    confirm_snapshot = _blocking(KvnodeClient.confirm_snapshot)
    restore_snapshot = _blocking(KvnodeClient.restore_snapshot)

    lock = _with_handle(KvnodeClient.lock, SyncLockHandle._from)
    election = _with_handle(KvnodeClient.election, SyncLockHandle._from)
    session = _with_handle(KvnodeClient.session, SyncSessionHandle._from)
    service = _with_handle(KvnodeClient.service, SyncServiceHandle._from)
    live_config = _with_handle(KvnodeClient.live_config, SyncLiveConfigHandle._from)

    @_same_signature(KvnodeClient.changes)
    def changes(self, *args: Any, **kwargs: Any) -> SyncChangeFeed:  # noqa: D102
        return SyncChangeFeed(self, self._calls(), self._client.changes(*args, **kwargs))

    @_same_signature(KvnodeClient.watch_election)
    def watch_election(self, *args: Any, **kwargs: Any) -> SyncIterator[str]:  # noqa: D102
        return SyncIterator(self, self._calls(), self._client.watch_election(*args, **kwargs))

    @_same_signature(KvnodeClient.watch_instances)
    def watch_instances(  # noqa: D102
        self, *args: Any, **kwargs: Any
    ) -> SyncIterator[tuple[ServiceInstance, ...]]:
        return SyncIterator(self, self._calls(), self._client.watch_instances(*args, **kwargs))

    @_same_signature(KvnodeClient.transaction)
    def transaction(self) -> Transaction[tuple[KVPair, ...]]:  # noqa: D102
        return Transaction(self._commit)

    _commit = _blocking(KvnodeClient._commit)
