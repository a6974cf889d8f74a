"""Starts and stops the nodes of this process, and reports their leader."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, ClassVar, Final

from kvnode.client import KvnodeClient
from kvnode.client.concurrency import callbacks
from kvnode.client.durations import seconds
from kvnode.common.net.addresses import parse_address
from kvnode.embedded.process import POLL_S, NodeProcess
from kvnode.embedded.settings import client_options
from kvnode.errors import NodeFailed
from kvnode.raftos.conf import config, settings_of

_REGISTER_WAIT_S: Final = 30.0
"""How long an operation waits for a ``register`` that was scheduled as a task."""


class Node:
    """A registered node, with its client and the task that calls back on changes of its role."""

    nodes: ClassVar[list[Node]] = []
    """The nodes of this process."""

    def __init__(self, address: str, cluster: list[str]) -> None:
        own = parse_address(address)
        self.host, self.port = own.host, own.port
        self.address = address
        self.spellings = {str(parse_address(each)): each for each in (*cluster, address)}
        """Maps peer addresses to the strings that the application uses for them."""
        self.process = NodeProcess(
            settings_of(address, cluster),
            restart=config.restart,
            frozen_after_s=seconds("frozen_after_s", config.frozen_after_s),
        )
        self.client: KvnodeClient | None = None
        self._task: asyncio.Task[None] | None = None
        self._callbacks: set[asyncio.Future[Any]] = set()

    async def start(self) -> None:
        """Start the node, and wait until it listens."""
        self.process.start()
        while not self.process.is_listening:
            self.process.check()
            await asyncio.sleep(POLL_S)
        self.client = KvnodeClient(**client_options(self.process.settings, self.process.http_port))
        self.client.requester.node_failure = lambda: self.process.failure
        self._task = asyncio.create_task(self._follow_role(self.client))

    def stop(self) -> None:
        """Stop the node, and wait for it."""
        self.process.stop()
        # The task ends by itself, unless the application has left its event loop and will close it next.
        if self._task is not None and not (loop := self._task.get_loop()).is_running():
            # RuntimeError: the loop is closed, or another one runs.
            with suppress(RuntimeError, asyncio.CancelledError):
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
        callback = config.on_leader if is_leader else config.on_follower
        if (result := callbacks.invoke(callback, with_futures=True)) is not None:
            task = asyncio.ensure_future(result)
            self._callbacks.add(task)
            task.add_done_callback(self._callbacks.discard)


async def register(
    *address_list: str, cluster: Iterable[str] | None = None, loop: object = None
) -> None:
    """Start a node for each ``host:port``. ``cluster`` lists the other nodes, and ``loop`` is ignored.

    Raises:
        NodeFailed: A node cannot start.
        SettingError: A setting is invalid, or requests encryption without TLS.
    """
    addresses = [*address_list, *(cluster or ())]
    nodes = [Node(address, addresses) for address in address_list]
    Node.nodes.extend(nodes)
    await asyncio.gather(*(node.start() for node in nodes))


def stop() -> None:
    """Stop the registered nodes, and wait for them. A leader transfers its leadership first."""
    while Node.nodes:
        Node.nodes.pop().stop()


def get_leader() -> str | None:
    """Return the leader's address, or None if none is known.

    Raises:
        NodeFailed: A node of this process has failed.
    """
    for node in Node.nodes:
        if node.process.failure:
            raise NodeFailed(node.process.failure)
    # A leader's own report is confirmed by a quorum, unlike that of a follower.
    for node in Node.nodes:
        if node.process.status.is_leader:
            return node.address
    own = {node.address for node in Node.nodes}
    for node in Node.nodes:
        address = node.process.status.leader_address
        if address and (leader := node.spellings.get(address, address)) not in own:
            return leader
    return None


async def wait_until_leader(node_id: str) -> None:
    """Wait until the node with this address is the leader."""
    parse_address(node_id)  # otherwise a mistake would wait forever
    while get_leader() != node_id:  # noqa: ASYNC110 - another thread updates the status
        await asyncio.sleep(POLL_S)


async def local_client() -> KvnodeClient:
    """Wait for a registered node, and return its client."""
    deadline = asyncio.get_running_loop().time() + _REGISTER_WAIT_S
    while True:
        get_leader()  # raises if a node has failed
        if Node.nodes and Node.nodes[0].client is not None:
            return Node.nodes[0].client
        if not Node.nodes and asyncio.get_running_loop().time() > deadline:
            raise NodeFailed("no node is running; call raftos.register first")
        await asyncio.sleep(POLL_S)
