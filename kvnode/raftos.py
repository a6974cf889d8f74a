"""The API of the raftos library on an embedded node: replace ``import raftos`` with ``from kvnode import
raftos``.

    raftos.configure({"log_path": "./data", "on_leader": start, "on_follower": stop})
    await raftos.register("127.0.0.1:8000", cluster=["127.0.0.1:8001", "127.0.0.1:8002"])
    await raftos.wait_until_leader("127.0.0.1:8000")
    await raftos.Replicated(name="counter").set(42)

Each replicated object is one key under ``raftos/``. ``docs/reference/embedded.md`` lists the differences from
raftos.
"""

from __future__ import annotations

import asyncio
import copy
import hashlib
import inspect
import json
import logging
import os
from collections.abc import Callable, ItemsView, Iterable, KeysView, Mapping, ValuesView
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar, Final
from urllib.parse import quote

import msgpack

from kvnode.client import KvnodeClient, KVPair
from kvnode.config import SETTINGS
from kvnode.embedded.process import POLL_S, NodeProcess
from kvnode.embedded.settings import client_options, node_settings
from kvnode.errors import KvnodeError, NodeFailed, SettingError
from kvnode.net.addresses import parse_address

__all__ = [
    "Replicated",
    "ReplicatedDict",
    "ReplicatedList",
    "config",
    "configure",
    "get_leader",
    "register",
    "stop",
    "wait_until_leader",
]

_LOG: Final = logging.getLogger("kvnode.raftos")
_UNSET: Final[Any] = object()
_REGISTER_WAIT_S: Final = 30.0
"""How long an operation waits for a ``register`` that was scheduled as a task."""
_IGNORED: Final = frozenset(
    {"heartbeat_interval", "step_down_missed_heartbeats", "election_interval_spread", "cryptor"}
)


class _MessagePackSerializer:
    @staticmethod
    def pack(data: Any) -> bytes:
        return bytes(msgpack.packb(data))

    @staticmethod
    def unpack(data: bytes) -> Any:
        return msgpack.unpackb(data, strict_map_key=False)


class _JsonSerializer:
    @staticmethod
    def pack(data: Any) -> bytes:
        return json.dumps(data).encode()

    @staticmethod
    def unpack(data: bytes) -> Any:
        return json.loads(data)


class _NotALeaderError(KvnodeError):
    """Never raised, because every node accepts reads and writes."""


serializers: Final = SimpleNamespace(
    MessagePackSerializer=_MessagePackSerializer, JSONSerializer=_JsonSerializer
)
exceptions: Final = SimpleNamespace(NotALeaderException=_NotALeaderError)
config: Final = SimpleNamespace(
    log_path="/var/log/raftos/",
    serializer=_MessagePackSerializer,
    heartbeat_interval=0.3,
    secret_key=None,
    salt=b"",
    on_leader=lambda: None,
    on_follower=lambda: None,
)
"""The current settings, as attributes."""


class _Member:
    """A registered node, with its client and the task that calls back on changes of its role."""

    def __init__(self, address: str, cluster: list[str]) -> None:
        own = parse_address(address)
        self.address = address
        self.spellings = {str(parse_address(each)): each for each in (*cluster, address)}
        """Maps peer addresses to the strings that the application uses for them."""
        settings = {name: value for name, value in vars(config).items() if name in SETTINGS}
        settings.setdefault("data_dir", Path(config.log_path, f"{own.host}_{own.port}.kvnode"))
        if config.secret_key:
            secret = hashlib.sha256(os.fsencode(config.salt) + os.fsencode(config.secret_key))
            settings.setdefault("peer_secret", secret.hexdigest())
        self.process = NodeProcess(node_settings(address, cluster, settings, dict(os.environ)))
        wants_encryption = config.secret_key or getattr(config, "cryptor", None)
        if wants_encryption and not self.process.settings.loaded.config.tls_cert_file:
            _LOG.warning("traffic between nodes is not encrypted; configure tls_cert_file")
        self.client: KvnodeClient | None = None
        self._task: asyncio.Task[None] | None = None
        self._callbacks: set[asyncio.Future[Any]] = set()

    async def start(self) -> None:
        self.process.start()
        while not self.process.is_listening:
            self.process.check()
            await asyncio.sleep(POLL_S)
        self.client = KvnodeClient(**client_options(self.process.settings, self.process.http_port))
        self._task = asyncio.create_task(self._follow_role(self.client))

    def stop(self) -> None:
        self.process.stop()
        # The task ends by itself, unless the application has left its event loop and will close it next.
        if self._task is not None and not (loop := self._task.get_loop()).is_running():
            with suppress(
                RuntimeError, asyncio.CancelledError
            ):  # the loop is closed, or another one runs
                self._task.cancel()
                loop.run_until_complete(self._task)

    async def _follow_role(self, client: KvnodeClient) -> None:
        was_leader = None
        async with client:
            while True:
                is_running, is_leader = self.process.is_running, self.process.status.is_leader
                if is_leader != was_leader:
                    was_leader = is_leader
                    asyncio.get_running_loop().call_soon(self._call_back, is_leader)
                if not is_running:
                    return
                await asyncio.sleep(POLL_S)

    def _call_back(self, is_leader: bool) -> None:
        result = config.on_leader() if is_leader else config.on_follower()
        if inspect.isawaitable(result):
            task = asyncio.ensure_future(result)
            self._callbacks.add(task)
            task.add_done_callback(self._callbacks.discard)


_members: Final[list[_Member]] = []


def configure(kwargs: Mapping[str, Any]) -> None:
    """Change settings before ``register``. Besides those of raftos, all settings of ``kvnode agent`` work.

    Raises:
        SettingError: A name is unknown.
    """
    settings = {name.lower(): value for name, value in kwargs.items()}
    unknown = settings.keys() - vars(config).keys() - _IGNORED - SETTINGS.keys()
    if unknown:
        raise SettingError(f"{', '.join(sorted(unknown))}: not a setting of raftos or kvnode")
    vars(config).update(settings)


async def register(
    *address_list: str, cluster: Iterable[str] | None = None, loop: object = None
) -> None:
    """Start a node for each ``host:port``. ``cluster`` lists the other nodes, and ``loop`` is ignored.

    Raises:
        NodeFailed: A node cannot start.
    """
    addresses = [*address_list, *(cluster or ())]
    members = [_Member(address, addresses) for address in address_list]
    _members.extend(members)
    await asyncio.gather(*(member.start() for member in members))


def stop() -> None:
    """Stop the registered nodes, and wait for them. A leader transfers its leadership first."""
    while _members:
        _members.pop().stop()


def get_leader() -> str | None:
    """Return the leader's address, or None if none is known.

    Raises:
        NodeFailed: A node of this process has failed.
    """
    for member in _members:
        if member.process.failure:
            raise NodeFailed(member.process.failure)
    # A leader's own report is confirmed by a quorum, unlike that of a follower.
    for member in _members:
        if member.process.status.is_leader:
            return member.address
    own = {member.address for member in _members}
    for member in _members:
        address = member.process.status.leader_address
        if address and (leader := member.spellings.get(address, address)) not in own:
            return leader
    return None


async def wait_until_leader(node_id: str) -> None:
    """Wait until the node with this address is the leader."""
    parse_address(node_id)  # otherwise a mistake would wait forever
    while get_leader() != node_id:  # noqa: ASYNC110 - another thread updates the status
        await asyncio.sleep(POLL_S)


async def _client() -> KvnodeClient:
    deadline = asyncio.get_running_loop().time() + _REGISTER_WAIT_S
    while True:
        get_leader()  # raises if a node has failed
        if _members and _members[0].client is not None:
            return _members[0].client
        if not _members and asyncio.get_running_loop().time() > deadline:
            raise NodeFailed("no node is running; call raftos.register first")
        await asyncio.sleep(POLL_S)


class Replicated:
    """A value that all nodes share. Reads are linearizable, and every change is atomic and durable."""

    DEFAULT_VALUE: ClassVar[Any] = None

    def __init__(self, name: str, default: Any = _UNSET) -> None:
        """``default`` is the value until one is set. No request is sent."""
        self.name = name
        self._key = "raftos/" + quote(name, safe="")
        self._default = self.DEFAULT_VALUE if default is _UNSET else default

    async def get(self) -> Any:
        """Return the current value."""
        return self._unpack(await (await _client()).get(self._key))

    async def set(self, value: Any) -> None:
        """Replace the value."""
        await (await _client()).put(self._key, config.serializer.pack(value))

    async def _modify(self, modify: Callable[[Any], Any]) -> Any:
        """Atomically modify the value in place, and return the result of ``modify``."""
        client = await _client()
        while True:
            pair = await client.get(self._key)
            value = self._unpack(pair)
            result = modify(value)
            index = 0 if pair is None else pair.modify_index
            if await client.put(self._key, config.serializer.pack(value), cas=index):
                return result

    def _unpack(self, pair: KVPair | None) -> Any:
        return (
            copy.deepcopy(self._default) if pair is None else config.serializer.unpack(pair.value)
        )


class _Container(Replicated):
    async def __getitem__(self, key: Any) -> Any:
        """Return an item, as in ``await container[key]``."""
        return (await self.get())[key]

    async def length(self) -> int:
        """Return the number of items."""
        return len(await self.get())


class ReplicatedDict(_Container):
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


class ReplicatedList(_Container):
    """A list that all nodes share."""

    DEFAULT_VALUE: ClassVar[Any] = []

    async def append(self, kwargs: Any) -> None:
        """Append one item."""
        await self.extend([kwargs])

    async def extend(self, lst: Iterable[Any]) -> None:
        """Append several items."""
        items = list(lst)
        await self._modify(lambda value: value.extend(items))
