"""``SyncKvnodeClient``, the client for programs without an event loop.

It has no logic of its own. Every method runs the ``KvnodeClient`` method of the same name on an event
loop in another thread, and waits for the result.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from functools import partial, wraps
from types import TracebackType
from typing import (
    Any,
    Concatenate,
    Generic,
    NamedTuple,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
)

from kvnode.client.catalog_results import ServiceInstance
from kvnode.client.client import KvnodeClient
from kvnode.client.feed import ChangeFeed
from kvnode.client.loop_thread import LoopThread
from kvnode.client.results import Change, KVPair
from kvnode.client.transactions import Transaction

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


def _same_signature(
    other: Callable[Concatenate[Any, P], Any],
) -> Callable[[Callable[..., T]], Callable[Concatenate[SyncKvnodeClient, P], T]]:
    """Give a method the parameters and the documentation of an asynchronous one."""

    def decorate(method: Callable[..., T]) -> Callable[Concatenate[SyncKvnodeClient, P], T]:
        return wraps(other)(method)

    return decorate


def _blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[SyncKvnodeClient, P], T]:
    """Return a method that waits for the result of an asynchronous one."""

    @wraps(method)
    def call(self: SyncKvnodeClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        client, thread = self._running()
        return thread.run(method(client, *args, **kwargs))

    return call


def _blocking_context(
    method: Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]],
) -> Callable[Concatenate[SyncKvnodeClient, P], AbstractContextManager[T]]:
    """Return a method for ``with`` from one for ``async with``."""

    @wraps(method)
    @contextmanager
    def call(self: SyncKvnodeClient, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        client, thread = self._running()
        with thread.hold(method(client, *args, **kwargs)) as value:
            yield value

    return call


class _Running(NamedTuple):
    """The client and its thread in one process."""

    client: KvnodeClient
    thread: LoopThread


def _stop(processes: dict[int, _Running]) -> None:
    """Stop this process's client and thread."""
    running = processes.pop(os.getpid(), None)
    if running is not None:
        running.thread.stop()


class _Items(Protocol[T_co]):
    """A ``ChangeFeed`` or an asynchronous generator."""

    def __anext__(self) -> Coroutine[Any, Any, T_co]: ...

    def aclose(self) -> Coroutine[Any, Any, None]: ...


class SyncIterator(Generic[T]):
    """A blocking iterator. Close it with ``close``, or use it as a context manager."""

    def __init__(self, client: SyncKvnodeClient, thread: LoopThread, items: _Items[T]) -> None:
        """Wrap an asynchronous iterator. Only ``SyncKvnodeClient`` calls this."""
        self._client = client  # keeps the client from being garbage-collected and closed
        self._thread = thread
        self._items = items

    def __iter__(self) -> Self:
        """Return the iterator."""
        return self

    def __next__(self) -> T:
        """Wait for the next item."""
        try:
            return self._thread.run(self._items.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Self:
        """Return the iterator."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close the iterator."""
        self.close()

    def close(self) -> None:
        """Close the iterator. Idempotent."""
        # If the thread is gone, the iterator was closed with it or belongs to the parent process.
        if not self._thread.is_gone:
            self._thread.run(self._items.aclose())


class SyncChangeFeed(SyncIterator[Change]):
    """A blocking ``ChangeFeed``, which documents ``position``, ``ready`` and ``reconnects``."""

    _items: ChangeFeed

    def catch_up(self) -> tuple[Change, ...]:
        """Wait until the feed is ``ready``, and return the changes up to that point."""
        return self._thread.run(self._items.catch_up())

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

    It is thread-safe, and also works in a thread that runs an event loop, as in a notebook. It connects
    on first use and again after a fork, so one client can serve a whole program. It is closed
    automatically on exit.

    If a lock is lost, the ``with`` block is not interrupted, but raises ``LockLost`` when it ends. To
    react sooner, call ``lock.check()`` or pass ``on_lost``. Callbacks run in the client's background
    thread.
    """

    @_same_signature(KvnodeClient.__init__)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._make = partial(KvnodeClient, *args, **kwargs)
        self._make()  # validates the arguments immediately
        self._processes: dict[int, _Running] = {}
        weakref.finalize(self, _stop, self._processes)  # also runs when the interpreter exits

    def __enter__(self) -> Self:
        """Return the client."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close every connection."""
        self.close()

    def close(self) -> None:
        """Release all locks and sessions, and close every connection. Idempotent; a later call
        reconnects.
        """
        _stop(self._processes)

    def _running(self) -> _Running:
        """Return this process's client and thread. The first thread to call this starts them."""
        process = os.getpid()
        running = self._processes.get(process)
        if running is None:
            client = self._make()
            created = _Running(client, LoopThread(client.close))
            running = self._processes.setdefault(process, created)
            if running is created:
                created.thread.start()
            else:
                created.thread.discard()
        return running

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
    purge_history = _blocking(KvnodeClient.purge_history)

    lock = _blocking_context(KvnodeClient.lock)
    election = _blocking_context(KvnodeClient.election)
    session = _blocking_context(KvnodeClient.session)
    sessions = _blocking(KvnodeClient.sessions)
    destroy_session = _blocking(KvnodeClient.destroy_session)
    live_config = _blocking_context(KvnodeClient.live_config)

    service = _blocking_context(KvnodeClient.service)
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

    @_same_signature(KvnodeClient.changes)
    def changes(self, *args: Any, **kwargs: Any) -> SyncChangeFeed:  # noqa: D102
        client, thread = self._running()

        async def create_feed() -> ChangeFeed:
            return client.changes(*args, **kwargs)

        return SyncChangeFeed(self, thread, thread.run(create_feed()))

    @_same_signature(KvnodeClient.watch_election)
    def watch_election(self, *args: Any, **kwargs: Any) -> SyncIterator[str]:  # noqa: D102
        client, thread = self._running()
        return SyncIterator(self, thread, client.watch_election(*args, **kwargs))

    @_same_signature(KvnodeClient.watch_instances)
    def watch_instances(  # noqa: D102
        self, *args: Any, **kwargs: Any
    ) -> SyncIterator[tuple[ServiceInstance, ...]]:
        client, thread = self._running()
        return SyncIterator(self, thread, client.watch_instances(*args, **kwargs))

    @_same_signature(KvnodeClient.transaction)
    def transaction(self) -> Transaction[tuple[KVPair, ...]]:  # noqa: D102
        return Transaction(self._commit)

    _commit = _blocking(KvnodeClient._commit)
