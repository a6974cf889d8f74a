"""A temporary cluster on loopback, for testing how an application handles failures.

The fixtures of ``kvnode.pytest_plugin`` provide one. It also works without pytest.
"""

import io
import os
import random
import signal
import socket
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from kvnode.client import SyncKvnodeClient
from kvnode.common.process.launcher import without_settings
from kvnode.embedded.process import POLL_S, NodeProcess
from kvnode.embedded.settings import node_settings
from kvnode.errors import NodeFailed, NoLeader

__all__ = ["Cluster", "ClusterNode"]

_PORTS: Final = range(10_000, 20_000)
"""Below the ephemeral range, so that no connection takes the port of a stopped node."""
_START_S: Final = 60.0
_DEFAULTS: Final = {"session_ttl_min_s": 0, "key_ttl_min_s": 0}


class ClusterNode:
    """One node of a ``Cluster``. It keeps its data and its address when it is restarted."""

    def __init__(self, name: str, process: NodeProcess) -> None:
        """Wrap a process. Only ``Cluster`` calls this."""
        self.name = name
        """The node's name, such as ``node-0``."""
        self._process = process
        self._is_paused = False

    @property
    def address(self) -> str:
        """The URL of the node's HTTP API."""
        return self._process.url

    @property
    def is_leader(self) -> bool:
        """Whether the node is running and is the leader."""
        return self._process.status.is_leader and not self._is_paused

    def start(self) -> None:
        """Start a stopped node, and wait until it listens."""
        self._is_paused = False
        self._process.start()
        self._wait_until_listening()

    def stop(self) -> None:
        """Shut the node down gracefully. A leader transfers its leadership first."""
        self._process.stop()

    def kill(self) -> None:
        """End the node with SIGKILL, as in a crash."""
        self._process.stop(graceful=False)

    def pause(self) -> None:
        """Freeze the node with SIGSTOP. Its connections stay open, but it does not respond."""
        self._is_paused = True
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Continue a paused node."""
        self._process.send_signal(signal.SIGCONT)
        self._is_paused = False

    def _wait_until_listening(self) -> None:
        self._process.wait_until(lambda: self._process.is_listening, _START_S)


class Cluster:
    """A cluster that runs for the duration of a ``with`` block, which begins once it has a leader."""

    client: SyncKvnodeClient
    """A client that fails over between all nodes."""

    def __init__(
        self, directory: str | os.PathLike[str], *, size: int = 3, **settings: Any
    ) -> None:
        """Prepare ``size`` nodes with their data in ``directory``.

        ``settings`` are those of ``kvnode agent``. The ``KVNODE_*`` variables are ignored, and TTLs have no
        minimum.
        """
        environ = without_settings(os.environ)
        ports = _free_ports(2 * size)
        peers = [f"127.0.0.1:{port}" for port in ports[:size]]
        nodes = []
        for number, address in enumerate(peers):
            name = f"node-{number}"
            own = (
                _DEFAULTS
                | settings
                | {
                    "node_name": name,
                    "data_dir": Path(directory, name),
                    "http_port": ports[size + number],
                }
            )
            nodes.append(
                ClusterNode(name, NodeProcess(node_settings(address, peers, own, environ)))
            )
        self.nodes: tuple[ClusterNode, ...] = tuple(nodes)
        """The nodes, including stopped ones."""
        self._token = str(settings.get("acl_initial_management", ""))
        self._empty_state = io.BytesIO()
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        """Start the nodes."""
        with ExitStack() as stack:
            for node in self.nodes:
                stack.callback(node.kill)
                node._process.start()
            for node in self.nodes:
                node._wait_until_listening()
            self.client = SyncKvnodeClient(self.addresses, token=self._token, auth_method="")
            stack.enter_context(self.client)
            self.leader()
            self.client.save_snapshot(self._save)
            self._cleanup = stack.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Kill the nodes."""
        self._cleanup.close()

    @property
    def addresses(self) -> list[str]:
        """The URLs of all nodes, for a client."""
        return [node.address for node in self.nodes]

    def leader(self, timeout_s: float = 30.0) -> ClusterNode:
        """Wait for a leader, and return it.

        Raises:
            NoLeader: None was elected within ``timeout_s``.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            for node in self.nodes:
                if node._process.failure:
                    raise NodeFailed(node._process.failure)
            leaders = [node for node in self.nodes if node.is_leader]
            if len(leaders) == 1:
                return leaders[0]
            if time.monotonic() >= deadline:
                raise NoLeader(f"no leader was elected within {timeout_s:g} s")
            time.sleep(POLL_S)

    def reset(self) -> None:
        """Remove all keys, sessions, services and prepared queries."""
        self.client.restore_snapshot(self._empty_state, len(self._empty_state.getvalue()))
        # A restore keeps the entries that were registered through the members.
        for name in self.client.services().keys() - {"consul"}:
            for instance in self.client.instances(name, passing=False):
                self.client.catalog_deregister(instance.node, service_id=instance.service_id)
        for check in self.client.checks():
            if check.check_id != "serfHealth":
                self.client.catalog_deregister(check.node, check_id=check.check_id)

    def _save(self, chunk: bytes) -> None:
        self._empty_state.write(chunk)


def _free_ports(count: int) -> list[int]:
    ports: list[int] = []
    for port in random.SystemRandom().sample(_PORTS, len(_PORTS)):  # tests may seed ``random``
        with suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            ports.append(port)
        if len(ports) == count:
            return ports
    raise OSError(f"fewer than {count} ports are free on 127.0.0.1")
