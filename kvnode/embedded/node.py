"""``Node`` and ``SyncNode``, the context managers of an embedded node."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from types import TracebackType
from typing import Any, Self

from kvnode.client import KvnodeClient, SyncKvnodeClient
from kvnode.client.durations import Duration, limit_seconds, seconds
from kvnode.embedded.process import FROZEN_AFTER_S, POLL_S, NodeProcess
from kvnode.embedded.settings import client_options, node_settings
from kvnode.errors import NodeFailed, SettingError


class _BaseNode:
    """The settings and the status of an embedded node."""

    def __init__(
        self,
        data_dir: str | os.PathLike[str] | None = None,
        *,
        address: str = "",
        peers: Sequence[str] = (),
        token: str | None = None,
        restart: bool = False,
        shared: bool = False,
        frozen_after_s: Duration = FROZEN_AFTER_S,
        **settings: Any,
    ) -> None:
        """Validate the settings without starting the node.

        Args:
            data_dir: The directory for the node's data. Each node needs its own.
            address: The ``host:port`` at which the other nodes reach this one. It sets the defaults of
                ``bind``, ``peer_port``, ``advertise`` and ``node_name``.
            peers: The addresses of all nodes. This node's may be omitted if ``address`` is given. Without
                peers or ``join_srv``, the node forms a cluster of one.
            token: The ACL token of ``client``. Defaults to ``acl_initial_management``.
            restart: Start the node again if it fails, up to five times in a row.
            shared: Share the node with the other processes that use ``data_dir``. One of them runs it, and
                only there can ``is_leader`` be true. When that process exits, another one takes over.
            frozen_after_s: Transfer the leadership if no thread of this process has run for this long.
            **settings: Any settings of ``kvnode agent``, such as ``join_srv`` and ``bootstrap_expect``.
                The ``KVNODE_*`` variables also apply. By default the HTTP port is a free one, and DNS is off.

        Raises:
            SettingError: A setting is unknown or invalid.
        """
        settings["data_dir"] = data_dir
        validated = node_settings(address, peers, settings, dict(os.environ))
        if shared and not validated.loaded.config.data_dir:
            raise SettingError("data_dir: a shared node needs a directory")
        frozen_after_s = seconds("frozen_after_s", frozen_after_s)
        if frozen_after_s <= 0:
            raise SettingError("frozen_after_s: it must be above 0; math.inf disables the transfer")
        self._process = NodeProcess(
            validated, restart=restart, shared=shared, frozen_after_s=frozen_after_s
        )
        self._token = token

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader, as a quorum has confirmed within the election timeout.

        Raises:
            NodeFailed: The node is not running.
        """
        self._process.check()
        return self._process.status.is_leader

    @property
    def leader(self) -> str:
        """The peer address of the leader, or an empty string if this node does not know one.

        Raises:
            NodeFailed: The node is not running.
        """
        self._process.check()
        return self._process.status.leader_address

    @property
    def http_address(self) -> str:
        """The URL of the node's HTTP API and web UI, once the node has started."""
        return self._process.url

    def _client_options(self) -> dict[str, Any]:
        return client_options(self._process.settings, self._process.http_port, self._token)

    def _raise_failure(self) -> None:
        if self._process.failure:
            raise NodeFailed(self._process.failure)


class Node(_BaseNode):
    """A node that runs for the duration of an ``async with`` block.

    The block begins once the node listens, which may be before the cluster has a leader. If the node fails,
    the block is cancelled and raises ``NodeFailed``.
    """

    client: KvnodeClient
    """A client of this node, for use within the block."""
    _block: AbstractAsyncContextManager[None]

    async def __aenter__(self) -> Self:
        """Start the node."""
        block = self._run()
        await block.__aenter__()
        self._block = block
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Stop the node. A leader transfers its leadership first."""
        await self._block.__aexit__(kind, error, trace)

    async def wait_until_leader(self) -> None:
        """Wait until this node is the leader. Use ``asyncio.timeout`` to limit the wait."""
        await self._wait_until(lambda: self.is_leader)

    async def wait_until_follower(self) -> None:
        """Wait until this node is not the leader, or can no longer confirm that it is."""
        await self._wait_until(lambda: not self.is_leader)

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._process.check()
            await asyncio.sleep(POLL_S)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        loop, block = asyncio.get_running_loop(), asyncio.timeout(None)

        def cancel_block() -> None:
            with suppress(RuntimeError):  # the block has already ended
                block.reschedule(loop.time())

        def on_failure() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(cancel_block)

        self._process.start()
        self._process.on_failure = on_failure
        try:
            await self._wait_until(lambda: self._process.is_listening)
            async with KvnodeClient(**self._client_options()) as self.client, block:
                self.client.requester.node_failure = lambda: self._process.failure
                self._raise_failure()
                yield
        except TimeoutError:
            if not block.expired():
                raise  # raised by the block itself
        finally:
            await asyncio.to_thread(self._process.stop)
        self._raise_failure()


class SyncNode(_BaseNode):
    """A node that runs for the duration of a ``with`` block. It takes the same arguments as ``Node``.

    If the node fails, the block is not interrupted. ``is_leader``, the waiting methods and the end of the
    block raise ``NodeFailed``.
    """

    client: SyncKvnodeClient
    """A client of this node, for use within the block."""

    def start(self) -> Self:
        """Start the node without a ``with`` block. It runs until ``close`` or the end of the process."""
        return self.__enter__()

    def close(self) -> None:
        """Stop the node, as the end of a ``with`` block does."""
        self.__exit__(None, None, None)

    def __enter__(self) -> Self:
        """Start the node."""
        self._process.start()
        try:
            self._process.wait_until(lambda: self._process.is_listening)
            self.client = SyncKvnodeClient(**self._client_options())
            self.client._client.requester.node_failure = lambda: self._process.failure
        except BaseException:
            self._process.stop()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Stop the node. A leader transfers its leadership first."""
        try:
            self.client.close()
        finally:
            self._process.stop()
        if not isinstance(error, NodeFailed | KeyboardInterrupt):
            self._raise_failure()

    def wait_until_leader(self, timeout_s: Duration | None = None) -> None:
        """Wait until this node is the leader. Raises ``TimeoutError`` after ``timeout_s``."""
        self._process.wait_until(lambda: self.is_leader, limit_seconds("timeout_s", timeout_s))

    def wait_until_follower(self, timeout_s: Duration | None = None) -> None:
        """Wait until this node is not the leader. Raises ``TimeoutError`` after ``timeout_s``."""
        self._process.wait_until(lambda: not self.is_leader, limit_seconds("timeout_s", timeout_s))
