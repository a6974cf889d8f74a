"""Replicated values, dictionaries and lists."""

import asyncio
import copy
import functools
from collections.abc import Awaitable, Callable, ItemsView, Iterable, KeysView, Mapping, ValuesView
from typing import Any, ClassVar, Final

from kvnode.client import KVPair
from kvnode.client.modify import modify_key
from kvnode.raftos.conf import config
from kvnode.raftos.server import local_client
from kvnode.raftos.state import State, key_of

_UNSET: Final[Any] = object()


def atomic_method(method: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    """Decorate methods of a subclass so that they run one at a time. This does not exclude other nodes."""

    @functools.wraps(method)
    async def locked(replicated: Replicated, /, *args: Any, **kwargs: Any) -> Any:
        async with replicated.lock:
            return await method(replicated, *args, **kwargs)

    return locked


class Replicated:
    """A value that all nodes share. Reads are linearizable, and every change is atomic and durable."""

    DEFAULT_VALUE: ClassVar[Any] = None

    def __init__(self, name: str, default: Any = _UNSET) -> None:
        """``default`` is the value until one is set. No request is sent."""
        self.name = name
        self._key = key_of(name)
        self._default = self.DEFAULT_VALUE if default is _UNSET else default
        self.value = copy.deepcopy(self._default)
        """The value that this object last read or wrote."""
        self.lock = asyncio.Lock()
        """The lock of ``atomic_method``."""

    async def get(self) -> Any:
        """Return the current value."""
        self.value = self._unpack(await (await local_client()).get(self._key))
        return self.value

    async def set(self, value: Any) -> None:
        """Replace the value."""
        await State.set_value(self.name, value)
        self.value = value

    async def _modify(self, modify: Callable[[Any], Any]) -> Any:
        """Atomically modify the value in place, and return the result of ``modify``."""

        def compute(pair: KVPair | None) -> tuple[bytes, tuple[Any, Any]]:
            value = self._unpack(pair)
            result = modify(value)
            return config.serializer.pack(value), (value, result)

        self.value, result = await modify_key(await local_client(), self._key, compute)
        return result

    def _unpack(self, pair: KVPair | None) -> Any:
        return (
            copy.deepcopy(self._default) if pair is None else config.serializer.unpack(pair.value)
        )


class ReplicatedContainer(Replicated):
    """The base class of dictionaries and lists."""

    async def __getitem__(self, key: Any) -> Any:
        """Return an item, as in ``await container[key]``."""
        return (await self.get())[key]

    async def length(self) -> int:
        """Return the number of items."""
        return len(await self.get())


class ReplicatedDict(ReplicatedContainer):
    """A dictionary that all nodes share."""

    DEFAULT_VALUE: ClassVar[Any] = {}

    async def update(self, kwargs: Mapping[Any, Any] | Iterable[tuple[Any, Any]]) -> None:
        """Add or replace entries."""
        entries = dict(kwargs)
        await self._modify(lambda value: value.update(entries))

    async def keys(self) -> KeysView[Any]:
        """Return the current keys."""
        return dict(await self.get()).keys()

    async def values(self) -> ValuesView[Any]:
        """Return the current values."""
        return dict(await self.get()).values()

    async def items(self) -> ItemsView[Any, Any]:
        """Return the current entries."""
        return dict(await self.get()).items()

    async def pop(self, key: Any, default: Any = None) -> Any:
        """Remove an entry and return its value, or ``default`` if it does not exist."""
        return await self._modify(lambda value: value.pop(key, default))

    async def delete(self, key: Any) -> None:
        """Remove an entry. Raises ``KeyError`` if it does not exist."""
        await self._modify(lambda value: value.pop(key))


class ReplicatedList(ReplicatedContainer):
    """A list that all nodes share."""

    DEFAULT_VALUE: ClassVar[Any] = []

    async def append(self, kwargs: Any) -> None:
        """Append one item."""
        await self.extend([kwargs])

    async def extend(self, lst: Iterable[Any]) -> None:
        """Append several items."""
        items = list(lst)
        await self._modify(lambda value: value.extend(items))
