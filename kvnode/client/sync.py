"""``SyncKvnodeClient``: ``KvnodeClient`` for programs without an event loop.

There is one implementation: every method here hands its call to a ``KvnodeClient`` on the event loop of
another thread, and waits.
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

from kvnode.client.client import KvnodeClient
from kvnode.client.feed import ChangeFeed
from kvnode.client.loop_thread import LoopThread
from kvnode.client.results import Change, KVPair
from kvnode.client.transactions import Transaction

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


def _as(
    other: Callable[Concatenate[Any, P], Any],
) -> Callable[[Callable[..., T]], Callable[Concatenate[SyncKvnodeClient, P], T]]:
    """Give a method the parameters and the documentation of an asynchronous one."""

    def decorate(method: Callable[..., T]) -> Callable[Concatenate[SyncKvnodeClient, P], T]:
        return wraps(other)(method)

    return decorate


def _waiting(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[SyncKvnodeClient, P], T]:
    """Return a method that waits for the result of an asynchronous one."""

    @wraps(method)
    def call(self: SyncKvnodeClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        client, thread = self._running()
        return thread.run(method(client, *args, **kwargs))

    return call


def _holding(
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
    """What one process has."""

    client: KvnodeClient
    thread: LoopThread


def _stop(processes: dict[int, _Running]) -> None:
    """End what this process has."""
    running = processes.pop(os.getpid(), None)
    if running is not None:
        running.thread.stop()


class _Items(Protocol[T_co]):
    """A ``ChangeFeed`` or an asynchronous generator."""

    def __anext__(self) -> Coroutine[Any, Any, T_co]: ...

    def aclose(self) -> Coroutine[Any, Any, None]: ...


class SyncIterator(Generic[T]):
    """Waits for one item after the other. Ended by ``close``, or as a context manager."""

    def __init__(self, client: SyncKvnodeClient, thread: LoopThread, items: _Items[T]) -> None:
        """``SyncKvnodeClient`` makes them."""
        self._client = client  # which would close itself if nobody referred to it
        self._thread = thread
        self._items = items

    def __iter__(self) -> Self:
        """Return itself."""
        return self

    def __next__(self) -> T:
        """Wait for the next item."""
        try:
            return self._thread.run(self._items.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Self:
        """Return itself."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """End it."""
        self.close()

    def close(self) -> None:
        """End it. Idempotent."""
        if (
            not self._thread.is_gone
        ):  # else it ended with it, or belongs to the parent of this process
            self._thread.run(self._items.aclose())


class SyncChangeFeed(SyncIterator[Change]):
    """A ``ChangeFeed`` for ``for``; see there for ``position``, ``ready`` and ``reconnects``."""

    _items: ChangeFeed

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
    """``KvnodeClient`` for programs without an event loop: the same methods, which wait for their result.

        kv = SyncKvnodeClient("http://localhost:8500")
        kv.put("greeting", "hello")
        with kv.lock("deploy"):
            ...

    Any thread may use it, also one whose own event loop runs, as in a notebook. It connects at its first use,
    and again after a fork, so that one client can serve a whole program. Without ``close`` it ends with the
    program. ``with`` a lock that is lost, the block is not interrupted but ends with ``LockLost``; ask
    ``lock.check()`` in between, or give ``on_lost``. Call-backs are called in the client's own thread.
    """

    @_as(KvnodeClient.__init__)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._make = partial(KvnodeClient, *args, **kwargs)
        self._make()  # a mistake in the arguments is told here
        self._processes: dict[int, _Running] = {}
        weakref.finalize(self, _stop, self._processes)  # also at the interpreter's end

    def __enter__(self) -> Self:
        """Return itself."""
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
        """Release what is held, and close every connection. Idempotent; a later call opens new ones."""
        _stop(self._processes)

    def _running(self) -> _Running:
        """Return what runs in this process; start it if need be, from whichever thread is first."""
        process = os.getpid()
        running = self._processes.get(process)
        if running is None:
            client = self._make()
            mine = _Running(client, LoopThread(client.close))
            running = self._processes.setdefault(process, mine)
            if running is mine:
                mine.thread.start()
            else:
                mine.thread.discard()
        return running

    get = _waiting(KvnodeClient.get)
    read = _waiting(KvnodeClient.read)
    list = _waiting(KvnodeClient.list)
    keys = _waiting(KvnodeClient.keys)
    page = _waiting(KvnodeClient.page)
    key_page = _waiting(KvnodeClient.key_page)
    count = _waiting(KvnodeClient.count)
    history = _waiting(KvnodeClient.history)
    get_as_of = _waiting(KvnodeClient.get_as_of)

    put = _waiting(KvnodeClient.put)
    add = _waiting(KvnodeClient.add)
    copy = _waiting(KvnodeClient.copy)
    move = _waiting(KvnodeClient.move)
    delete = _waiting(KvnodeClient.delete)
    delete_tree = _waiting(KvnodeClient.delete_tree)
    roll_back = _waiting(KvnodeClient.roll_back)

    lock = _holding(KvnodeClient.lock)
    election = _holding(KvnodeClient.election)
    session = _holding(KvnodeClient.session)

    leader = _waiting(KvnodeClient.leader)
    members = _waiting(KvnodeClient.members)
    raft_peers = _waiting(KvnodeClient.raft_peers)
    transfer_leadership = _waiting(KvnodeClient.transfer_leadership)
    remove_peer = _waiting(KvnodeClient.remove_peer)
    save_snapshot = _waiting(KvnodeClient.save_snapshot)
    confirm_snapshot = _waiting(KvnodeClient.confirm_snapshot)
    restore_snapshot = _waiting(KvnodeClient.restore_snapshot)

    @_as(KvnodeClient.changes)
    def changes(self, *args: Any, **kwargs: Any) -> SyncChangeFeed:  # noqa: D102
        client, thread = self._running()

        async def make() -> ChangeFeed:
            return client.changes(*args, **kwargs)

        return SyncChangeFeed(self, thread, thread.run(make()))

    @_as(KvnodeClient.watch_election)
    def watch_election(self, *args: Any, **kwargs: Any) -> SyncIterator[str]:  # noqa: D102
        client, thread = self._running()
        return SyncIterator(self, thread, client.watch_election(*args, **kwargs))

    @_as(KvnodeClient.transaction)
    def transaction(self) -> Transaction[tuple[KVPair, ...]]:  # noqa: D102
        return Transaction(self._commit)

    _commit = _waiting(KvnodeClient._commit)
