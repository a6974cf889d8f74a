"""Peer transports on loopback, with a handler that records every callback."""

import asyncio
import random
from collections.abc import Callable, Sequence
from typing import Any

from kvnode.errors import KvnodeError
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.raft.messages import Message
from kvnode.server.core.raft.types import NodeId, SnapshotMeta
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.transport.settings import TransportSettings
from kvnode.server.replication.transport.tcp import TcpTransport
from tests.support.waiting import HANG_S, until

QUICK = TransportSettings(
    ping_s=0.1, sweep_s=0.02, backoff_min_s=0.01, backoff_max_s=0.1, greet_timeout_s=0.5
)
PATIENT = TransportSettings(ping_s=HANG_S, greet_timeout_s=HANG_S, backoff_min_s=0.01)
"""For tests on real time, in which a busy machine must not expire a timeout."""


class RecordingDriver:
    """A driver that records its callbacks and sets ``changed`` on each one."""

    def __init__(self) -> None:
        self.messages: list[tuple[Hello, Message]] = []
        self.batches: list[int] = []
        self.hellos: list[Hello] = []
        self.unreachable: list[NodeId] = []
        self.removed = 0
        self.respond: Callable[[str, Any], Any] = lambda method, payload: (method, payload)
        self.held: list[tuple[Callable[[Any], None], Callable[[KvnodeError], None]]] = []
        self.hold = False
        self.chunks: list[bytes] = []
        self.snapshot_begun: list[tuple[int, SnapshotMeta]] = []
        self.snapshot_ended: list[bool] = []
        self.snapshot_wanted = True
        self.chunk_error: KvnodeError | None = None
        self.end_error: KvnodeError | None = None
        self.held_chunks: list[Callable[[KvnodeError | None], None]] | None = None
        self.changed = asyncio.Event()

    def on_messages(self, sender: Hello, messages: Sequence[Message]) -> None:
        self.messages += [(sender, m) for m in messages]
        self.batches.append(len(messages))
        self.changed.set()

    def on_request(
        self,
        sender: Hello,
        method: str,
        payload: Any,
        reply: Callable[[Any], None],
        fail: Callable[[KvnodeError], None],
    ) -> None:
        if self.hold:
            self.held.append((reply, fail))
        else:
            try:
                reply(self.respond(method, payload))
            except KvnodeError as error:
                fail(error)
        self.changed.set()

    def on_peer_hello(self, sender: Hello) -> None:
        self.hellos.append(sender)
        self.changed.set()

    def on_unreachable(self, node_id: NodeId) -> None:
        self.unreachable.append(node_id)
        self.changed.set()

    def is_removed(self, node_id: NodeId) -> bool:
        return False

    def is_rolled_back(self, hello: Hello) -> bool:
        return False

    def is_witness(self, node_id: str) -> bool:
        return True

    def on_removed(self, cluster_id: str) -> None:
        self.removed += 1
        self.changed.set()

    def on_snapshot_begin(self, sender: Hello, term: int, meta: SnapshotMeta) -> bool:
        self.snapshot_begun.append((term, meta))
        self.changed.set()
        return self.snapshot_wanted

    def on_snapshot_chunk(
        self, sender: Hello, chunk: bytes, done: Callable[[KvnodeError | None], None]
    ) -> None:
        self.chunks.append(chunk)
        if self.held_chunks is not None:
            self.held_chunks.append(done)
        else:
            asyncio.get_running_loop().call_soon(done, self.chunk_error)
        self.changed.set()

    def on_snapshot_end(
        self, sender: Hello, ok: bool, done: Callable[[KvnodeError | None], None]
    ) -> None:
        self.snapshot_ended.append(ok)
        asyncio.get_running_loop().call_soon(done, self.end_error)
        self.changed.set()


class TransportNode:
    """A transport and its recorder. It is a wrapper because compiled classes cannot be subclassed."""

    def __init__(self, transport: TcpTransport, recorder: RecordingDriver) -> None:
        vars(self).update(transport=transport, recorder=recorder)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.transport, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self.transport, name, value)

    @property
    def node_id(self) -> NodeId:
        return self.hello.node_id

    @property
    def address(self) -> str:
        return self.hello.address


def make_hello(node_id: str = "a", cluster_id: str = "c", **fields: Any) -> Hello:
    values: dict[str, Any] = {
        "protocol": 1,
        "cluster_id": cluster_id,
        "node_id": NodeId(node_id),
        "name": f"kvnode-{node_id}",
        "boot": 1,
        "address": "127.0.0.1:0",
        "http_address": "127.0.0.1:1",
        "expect": 3,
        "level": LEVEL,
    }
    return Hello(**{**values, **fields})


def request_peer(
    transport: Any, to: str, method: str = "m", payload: Any = None, timeout_s: float = 5.0
):
    """Call ``request`` and return a future of ``(value, error)``."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    transport.request(
        NodeId(to), method, payload, timeout_s, lambda v, e: future.set_result((v, e))
    )
    assert not future.done(), "the callback must not run inside the call"
    return future


def request_address(transport: Any, address: str, payload: Any = None, timeout_s: float = 3.0):
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    transport.request_address(
        address, "m", payload, timeout_s, lambda v, e: future.set_result((v, e))
    )
    assert not future.done(), "the callback must not run inside the call"
    return future


class Net:
    """Starts and connects nodes on loopback."""

    quick = QUICK
    hello = staticmethod(make_hello)
    until = staticmethod(until)
    request = staticmethod(request_peer)
    request_address = staticmethod(request_address)

    def __init__(self) -> None:
        self.nodes: list[TransportNode] = []

    async def start(
        self, node_id: str = "a", cluster_id: str = "c", *, settings: Any = QUICK, **kwargs: Any
    ) -> TransportNode:
        hello = kwargs.pop("hello", None) or make_hello(node_id, cluster_id)
        recorder = RecordingDriver()
        transport = TcpTransport(hello, settings=settings, rng=random.Random(1), **kwargs)
        transport.attach(recorder)
        node = TransportNode(transport, recorder)
        self.nodes.append(node)
        await node.start()
        return node

    async def pair(self, **kwargs: Any) -> tuple[TransportNode, TransportNode]:
        """Start the nodes a and b, and connect them in both directions."""
        a, b = await self.start("a", **kwargs), await self.start("b", **kwargs)
        self.connect(a, b)
        await until(lambda: a.connected() == {"b": True} and b.connected() == {"a": True})
        return a, b

    def connect(self, *nodes: TransportNode) -> None:
        for node in nodes:
            node.set_peers({n.node_id: (n.address,) for n in nodes})
