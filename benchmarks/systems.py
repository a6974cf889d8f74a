"""Starts three-node clusters of kvnode, etcd and Consul on loopback, and finds their leaders.

Each system runs with its defaults. All three sync their log on a quorum before they acknowledge a
write.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from benchmarks.processes import HarnessError, Process, free_ports, stop_all
from benchmarks.workload import ConsulDialect, Dialect, EtcdDialect

ROOT = Path(__file__).resolve().parents[1]
CONSUL_CACHE = ROOT / ".cache/consul/root/usr/bin/consul"
NODES = 3
START_TIMEOUT_S = 60.0
ClusterT = TypeVar("Some", bound="Cluster")


def call(method: str, url: str, body: bytes = b"", timeout_s: float = 10.0) -> bytes:
    """Send an HTTP request and return the response body.

    Raises:
        OSError: The connection failed or timed out, or the status is 400 or above.
    """
    request = urllib.request.Request(url, data=body or None, method=method)
    with urllib.request.urlopen(request, timeout=timeout_s) as response:
        return bytes(response.read())


@contextmanager
def running(make: Callable[[Path], ClusterT], data_dir: Path) -> Iterator[ClusterT]:
    """Run a cluster in a new subdirectory of ``data_dir``. On exit, stop it and delete the subdirectory."""
    data_dir.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(dir=data_dir))
    cluster = make(directory)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()
        shutil.rmtree(directory, ignore_errors=True)


class Cluster(ABC):
    """Three nodes of one system. Call `start` first, and always call `stop`, even if `start` fails."""

    name: str
    dialect: Dialect

    def __init__(self, directory: Path, *, by_lease: bool = False) -> None:
        """Choose ports. Nothing is started or written until `start`.

        With `by_lease`, kvnode and Consul serve reads under a leader lease, without contacting a
        quorum.
        """
        self.by_lease = by_lease
        if by_lease and isinstance(self.dialect, ConsulDialect):
            self.dialect = ConsulDialect(reads="")
        self.directory = directory / self.name
        self.processes: list[Process] = []
        ports = free_ports(3 * NODES)
        self.http_ports, self.peer_ports, self.gossip_ports = (
            ports[:NODES],
            ports[NODES : 2 * NODES],
            ports[2 * NODES :],
        )

    @classmethod
    @abstractmethod
    def version(cls) -> str | None:
        """Return the system's version, or None if it is not installed."""

    @abstractmethod
    def _argv(self, node: int) -> Sequence[str]:
        """Return the command line of one node, which must store its data in ``self.data(node)``."""

    @abstractmethod
    def _find_leader(self) -> int | None:
        """Return the leader's node number or None. Raises OSError or ValueError while a node is not
        ready.
        """

    def data(self, node: int) -> Path:
        return self.directory / f"node-{node}"

    def start(self) -> None:
        """Start all nodes and wait until the leader serves a linearizable read.

        Raises:
            HarnessError: A node exited, or there was no leader within `START_TIMEOUT_S`.
        """
        self.directory.mkdir(parents=True)
        for node in range(NODES):
            self.processes.append(self._start_node(node))
        self._await_read(START_TIMEOUT_S)

    def _start_node(self, node: int) -> Process:
        env = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("ETCD_", "CONSUL_", "KVNODE_"))
        }
        log = self.directory / f"node-{node}.log"
        return Process(f"{self.name}-{node}", self._argv(node), log=log, cwd=ROOT, env=env)

    def restart(self, node: int) -> None:
        """Restart a node on its existing data, without waiting until it is ready."""
        self.processes[node].stop()
        self.processes[node] = self._start_node(node)

    def stop(self) -> None:
        stop_all(self.processes)
        self.processes.clear()

    def url(self, node: int) -> str:
        return f"http://127.0.0.1:{self.http_ports[node]}"

    def leader(self, timeout_s: float = 30.0) -> int:
        """Wait for a leader and return its node number.

        Raises:
            HarnessError: A node exited, or there was no leader within ``timeout_s``.
        """
        deadline = time.monotonic() + timeout_s
        problem = "the nodes report no leader"
        while time.monotonic() < deadline:
            for process in self.processes:
                process.check_alive()
            try:
                node = self._find_leader()
            except (OSError, ValueError, KeyError) as error:
                problem, node = str(error), None
            if node is not None:
                return node
            time.sleep(0.1)
        raise HarnessError(
            "\n".join(
                [
                    f"{self.name}: no leader within {timeout_s:.0f} s ({problem})",
                    *(f"{each.name}: {line}" for each in self.processes for line in each.tail(3)),
                ]
            )
        )

    def _await_read(self, timeout_s: float) -> None:
        """Wait until the leader serves a linearizable read."""
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                self.read_all(self.leader(timeout_s))
            except (OSError, ValueError) as error:
                if time.monotonic() > deadline:
                    raise HarnessError(
                        f"{self.name}: the leader does not serve reads: {error}"
                    ) from error
                time.sleep(0.2)
            else:
                return

    def read_all(self, node: int) -> dict[str, bytes]:
        """Return all benchmark keys with their values, using one linearizable list request."""
        method, path, body = self.dialect.listing()
        try:
            return self.dialect.parse_listing(call(method, self.url(node) + path, body, 30.0))
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return {}
            raise

    def cpu_s(self) -> list[float]:
        return [process.cpu_s() for process in self.processes]

    def pause(self) -> None:
        for process in self.processes:
            process.signal(signal.SIGSTOP)

    def resume(self) -> None:
        for process in self.processes:
            process.signal(signal.SIGCONT)


def _first_match(argv: Sequence[str], pattern: str) -> str | None:
    """Return the groups that ``pattern`` matches in a command's output, or None if it cannot run or
    match.
    """
    try:
        done = subprocess.run(
            argv, capture_output=True, text=True, timeout=20, cwd=ROOT, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return None
    found = re.search(pattern, done.stdout + done.stderr)
    return " ".join(found.groups()) if found else None


class Kvnode(Cluster):
    """Three `python -m kvnode agent` processes, from this checkout or from a compiled build on
    PYTHONPATH.
    """

    name = "kvnode"
    dialect = ConsulDialect()

    @classmethod
    def version(cls) -> str | None:
        pattern = r"v(\S+)\n.*, (compiled|interpreted)"
        return _first_match([sys.executable, "-m", "kvnode", "version"], pattern)

    def _argv(self, node: int) -> Sequence[str]:
        joins = [f"--retry-join=127.0.0.1:{port}" for port in self.peer_ports]
        return [
            *(sys.executable, "-m", "kvnode", "agent"),
            *(f"--node-name=kvnode-{node}", f"--data-dir={self.data(node)}"),
            *("--bind=127.0.0.1", f"--http-port={self.http_ports[node]}"),
            *(f"--peer-port={self.peer_ports[node]}", f"--bootstrap-expect={NODES}"),
            *(["--read-mode=lease"] if self.by_lease else []),
            *joins,
        ]

    def _find_leader(self) -> int | None:
        return _leader_by_peer_port(self)


class Etcd(Cluster):
    """A static three-member etcd cluster, accessed through the JSON gateway."""

    name = "etcd"
    dialect = EtcdDialect()

    @classmethod
    def version(cls) -> str | None:
        return _first_match(["etcd", "--version"], r"etcd Version: (\S+)")

    def _argv(self, node: int) -> Sequence[str]:
        peers = [f"http://127.0.0.1:{port}" for port in self.peer_ports]
        members = ",".join(f"etcd-{number}={url}" for number, url in enumerate(peers))
        return [
            *("etcd", f"--name=etcd-{node}", f"--data-dir={self.data(node)}"),
            *(
                f"--listen-client-urls={self.url(node)}",
                f"--advertise-client-urls={self.url(node)}",
            ),
            *(f"--listen-peer-urls={peers[node]}", f"--initial-advertise-peer-urls={peers[node]}"),
            *(f"--initial-cluster={members}", "--initial-cluster-state=new"),
        ]

    def _find_leader(self) -> int | None:
        for node in range(NODES):
            status = json.loads(call("POST", self.url(node) + "/v3/maintenance/status", b"{}"))
            if status["header"]["member_id"] == status.get("leader"):
                return node
        return None


class Consul(Cluster):
    """Three Consul servers. `get_consul.sh` downloads Consul if it is not installed."""

    name = "consul"
    dialect = ConsulDialect()

    @staticmethod
    def binary() -> str | None:
        """Return the Consul executable from CONSUL_BIN, PATH or the cache of `get_consul.sh`, in that
        order.
        """
        cached = str(CONSUL_CACHE) if CONSUL_CACHE.exists() else None
        return os.environ.get("CONSUL_BIN") or shutil.which("consul") or cached

    @classmethod
    def version(cls) -> str | None:
        binary = cls.binary()
        return _first_match([binary, "version"], r"Consul v(\S+)") if binary else None

    def _argv(self, node: int) -> Sequence[str]:
        config = {
            "server": True,
            "node_name": f"consul-{node}",
            "data_dir": str(self.data(node)),
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "bootstrap_expect": NODES,
            "retry_join": [f"127.0.0.1:{port}" for port in self.gossip_ports],
            "disable_update_check": True,
            "ports": {
                "http": self.http_ports[node],
                "server": self.peer_ports[node],
                "serf_lan": self.gossip_ports[node],
                "serf_wan": -1,
                "dns": -1,
                "grpc": -1,
            },
        }
        path = self.directory / f"node-{node}.json"
        path.write_text(json.dumps(config))
        binary = self.binary()
        assert binary is not None, "version() must have found the executable"
        return [binary, "agent", f"-config-file={path}"]

    def _find_leader(self) -> int | None:
        return _leader_by_peer_port(self)


def _leader_by_peer_port(cluster: Cluster) -> int | None:
    """Return the leader according to `/v1/status/leader`, or None unless all nodes report the same one."""
    leaders = {
        json.loads(call("GET", cluster.url(node) + "/v1/status/leader")) for node in range(NODES)
    }
    if len(leaders) != 1:
        return None
    port = leaders.pop().rpartition(":")[2]
    return cluster.peer_ports.index(int(port)) if port else None


SYSTEMS: dict[str, type[Cluster]] = {system.name: system for system in (Kvnode, Etcd, Consul)}
"""The systems by name, in the order of the first round. kvnode is compared with the others."""
