"""Replicated variables, lists and dictionaries, and leader election callbacks, in the style of raftos.

    async with KvnodeClient("http://localhost:8500") as client:
        settings = Replicated(client, "settings", {"limit": 10})
        await settings.set({"limit": 20})
        print(await settings.get())

Every value is stored as JSON in a key. Reads are linearizable, and concurrent changes from several
programs are applied one after another.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final

from kvnode.client import KvnodeClient, KVPair
from kvnode.client.concurrency import callbacks, runtime
from kvnode.client.modify import modify_key
from kvnode.errors import LockLost, NotNow

_PAUSE_S: Final = 1.0
"""The delay before campaigning again after the lock was lost or the cluster was unreachable."""
_STOP_WARNING_S: Final = 10.0


class Replicated[T]:
    """A JSON value that is stored in one key."""

    def __init__(self, client: KvnodeClient, name: str, default: T) -> None:
        """Use the key ``name``. ``default`` is the value while the key does not exist."""
        self._client = client
        self._name = name
        self._default = default

    async def get(self) -> T:
        """Return the current value."""
        return self._read(await self._client.get(self._name))

    async def set(self, value: T) -> None:
        """Replace the value."""
        await self._client.put(self._name, _to_json(value))

    async def change(self, function: Callable[[T], T]) -> T:
        """Atomically replace the value with ``function(value)``, and return the new value.

        After a concurrent change the function is called again, so it should have no side effects.
        """

        def compute(pair: KVPair | None) -> tuple[str, T]:
            value = function(self._read(pair))
            return _to_json(value), value

        return await modify_key(self._client, self._name, compute)

    def _read(self, pair: KVPair | None) -> T:
        # Copy the default too, because the caller may modify it.
        value: T = json.loads(_to_json(self._default) if pair is None else pair.value)
        return value


class ReplicatedList[T](Replicated[list[T]]):
    """A list that is stored in one key, so it must fit the value size limit (512 KiB by default)."""

    def __init__(self, client: KvnodeClient, name: str) -> None:
        """Use the key ``name``. The list is empty while the key does not exist."""
        super().__init__(client, name, [])

    async def append(self, item: T) -> None:
        """Atomically append an item."""
        await self.extend([item])

    async def extend(self, items: Iterable[T]) -> None:
        """Atomically append several items."""
        added = [*items]
        await self.change(lambda present: present + added)

    async def pop(self, place: int = -1) -> T:
        """Atomically remove and return the item at index ``place``. No other client gets the same item.

        Raises:
            IndexError: The list is empty, or the index is out of range.
        """
        taken: list[T] = []

        def take(present: list[T]) -> list[T]:
            taken.append(present.pop(place))
            return present

        await self.change(take)
        return taken[-1]


class ReplicatedDict[T]:
    """A dictionary that stores each entry in its own key under ``<name>/``."""

    def __init__(self, client: KvnodeClient, name: str) -> None:
        """Use the keys under ``<name>/``. No request is sent."""
        self._client = client
        self._prefix = name.rstrip("/") + "/"

    async def get(self, key: str, default: T | None = None) -> T | None:
        """Return an entry's value, or ``default`` if it does not exist."""
        pair = await self._client.get(self._prefix + key)
        return default if pair is None else json.loads(pair.value)

    async def set(self, key: str, value: T) -> None:
        """Replace or add an entry."""
        await self._client.put(self._prefix + key, _to_json(value))

    async def update(self, entries: Mapping[str, T]) -> None:
        """Atomically add or replace entries. They must fit one transaction (128 operations by default)."""
        transaction = self._client.transaction()
        for key, value in entries.items():
            transaction.put(self._prefix + key, _to_json(value))
        await transaction.commit()

    async def delete(self, key: str) -> None:
        """Remove an entry if it exists."""
        await self._client.delete(self._prefix + key)

    async def copy(self) -> dict[str, T]:
        """Return a point-in-time copy of all entries."""
        pairs = await self._client.list(self._prefix)
        return {pair.key.removeprefix(self._prefix): json.loads(pair.value) for pair in pairs}


async def take_part(
    client: KvnodeClient,
    name: str,
    candidate: str,
    *,
    on_leader: Callable[[], object] = lambda: None,
    on_follower: Callable[[], object] = lambda: None,
    on_change: Callable[[str], object] = lambda _leader: None,
) -> None:
    """Campaign in a leader election repeatedly, until this task is cancelled.

    Each callback is a function or a coroutine function. If ``on_leader`` or ``on_follower`` raises ``NotNow``
    or ``LockLost``, the term ends and the campaign continues. Any other exception ends this call. A
    ``CancelledError`` of ``on_leader`` or ``on_change`` that this call has not caused becomes a
    ``RuntimeError``.

    Args:
        client: The client.
        name: The name of the election.
        candidate: The name under which this program campaigns.
        on_leader: Called when this program becomes the leader. A coroutine may run for the whole term, and
            is cancelled and awaited before the term is released. The term continues if it returns earlier.
        on_follower: Called when it stops being the leader, and awaited before the term is released.
        on_change: Called with the current leader's name, and then with each new one. An empty string
            means that there is no leader.
    """
    campaign = asyncio.current_task()
    assert campaign is not None, "a coroutine runs in a task"
    cancellations = campaign.cancelling()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_report_leaders(client, name, on_change))
        while True:
            try:
                async with client.election(name, candidate):
                    work = callbacks.invoke(on_leader)
                    try:
                        await _lead(work)
                    finally:
                        await callbacks.call(on_follower)
            except (LockLost, NotNow) as error:
                # A callback's error may have replaced the cancellation.
                if campaign.cancelling() > cancellations:
                    raise asyncio.CancelledError from error
                await asyncio.sleep(_PAUSE_S)


async def _lead(work: Awaitable[object] | None) -> None:
    """Run the leader's coroutine, and wait for the cancellation that ends the term."""
    if work is not None:
        # It needs a task of its own, because it may catch the cancellation and return.
        task = asyncio.ensure_future(work)
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            await _stop(task)
            raise
        with _failing_if_cancelled("on_leader"):
            task.result()
    await asyncio.Event().wait()


async def _stop(task: asyncio.Future[object]) -> None:
    """Cancel the leader's task and wait for it, even if the caller is cancelled again."""
    task.cancel()
    while not task.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([task], timeout=_STOP_WARNING_S)
            if not task.done():
                runtime.LOG.warning(
                    "kvnode: on_leader was cancelled, but still runs; take_part waits for it"
                )
    if not task.cancelled() and (error := task.exception()) is not None:
        runtime.LOG.error("on_leader failed at the end of its term", exc_info=error)


async def _report_leaders(
    client: KvnodeClient, name: str, on_change: Callable[[str], object]
) -> None:
    async for leader in client.watch_election(name):
        with _failing_if_cancelled("on_change"):
            await callbacks.call(on_change, leader)


@contextmanager
def _failing_if_cancelled(callback: str) -> Iterator[None]:
    """Raise ``RuntimeError`` for a cancellation that is not the running task's, which asyncio would hide."""
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    cancellations = task.cancelling()
    try:
        yield
    except asyncio.CancelledError as error:
        if task.cancelling() > cancellations:
            raise
        raise RuntimeError(f"{callback} was cancelled, or has awaited a cancelled task") from error


def _to_json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))
