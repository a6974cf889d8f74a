"""Starts three-node clusters of kvnode, etcd and Consul on loopback, fills them and loads them.

Each system runs with its defaults. All three sync their log on a quorum before they acknowledge a
write.
"""

import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
import uuid
from abc import ABC, abstractmethod
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import loads
from benchmarks.grpc_client import protobuf, run_grpc
from benchmarks.loader import load
from benchmarks.processes import HarnessError, Process, free_ports
from benchmarks.stats import Throughput
from benchmarks.watchers import run_watchers
from benchmarks.wrk import run_wrk

ROOT = Path(__file__).resolve().parents[1]
NODES = 3
START_TIMEOUT_S = 60.0
SEED_TIMEOUT_S = 300.0
_CONSUL_CONNECTIONS = 2500
"""Consul's default of 200 per client address is too low for the watchers."""
LoadGenerator = Callable[..., Throughput]
"""Applies a load. It takes the keyword arguments of `run_wrk`."""


def call(method: str, url: str, body: bytes = b"", timeout_s: float = 10.0) -> bytes:
    """Send an HTTP request and return the response body.

    Raises:
        OSError: The connection failed or timed out, or the status is 400 or above.
    """
    request = urllib.request.Request(url, data=body or None, method=method)
    return _send(request, timeout_s)


def _send(
    request: urllib.request.Request, timeout_s: float, tls: ssl.SSLContext | None = None
) -> bytes:
    try:
        with urllib.request.urlopen(request, timeout=timeout_s, context=tls) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as error:
        error.close()  # it holds the connection
        raise


def executable(name: str) -> str:
    """Return the program in NAME_BIN, or else the one from `download.sh`, or else the one on PATH."""
    cached = ROOT / ".cache" / name / "root/usr/bin" / name
    return os.environ.get(f"{name.upper()}_BIN") or (str(cached) if cached.exists() else name)


@contextmanager
def running[ClusterT: Cluster](
    make: Callable[[Path], ClusterT], data_dir: Path
) -> Iterator[ClusterT]:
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
    """Three nodes of one system. Call `start` first, and always call `stop`, even if `start` fails.

    The methods use Consul's API unless a subclass overrides them.
    """

    name: str
    nodes = NODES

    def __init__(
        self,
        directory: Path,
        *,
        secure: bool = False,
        acls: bool = False,
        by_lease: bool = False,
        interpreted: bool = False,
    ) -> None:
        """Choose ports. Nothing is started or written until `start`.

        Args:
            directory: The parent of the cluster's own directory.
            secure: Use HTTPS, mutual TLS between the nodes, and ACLs. Not supported for etcd.
            acls: Use ACLs, even without TLS, as the chart does by default.
            by_lease: Let kvnode serve default reads under a leader lease, as Consul does.
            interpreted: Run kvnode from the checkout, even if PYTHONPATH has a compiled build.
        """
        self.secure = secure
        self.by_lease = by_lease
        self.interpreted = interpreted
        self.directory = directory / self.name
        self.certificate, self.private_key = self.directory / "cert.pem", self.directory / "key.pem"
        self.management_token = str(uuid.uuid4()) if secure or acls else ""
        self._tls: ssl.SSLContext | None = None
        self._token = ""
        self.session = ""
        self.processes: list[Process] = []
        ports = free_ports(3 * self.nodes)
        self.http_ports, self.peer_ports, self.gossip_ports = (
            ports[0::3],
            ports[1::3],
            ports[2::3],
        )

    @classmethod
    @abstractmethod
    def version(cls) -> str | None:
        """Return the system's version, or None if it is not installed."""

    @abstractmethod
    def _argv(self, node: int) -> Sequence[str]:
        """Return the command line of one node, which must store its data in ``self.data(node)``."""

    def data(self, node: int) -> Path:
        return self.directory / f"node-{node}"

    def start(self) -> None:
        """Start all nodes and wait until the leader serves a linearizable read.

        Raises:
            HarnessError: A node exited, or there was no leader within `START_TIMEOUT_S`.
        """
        self.directory.mkdir(parents=True)
        if self.secure:
            self._create_certificate()
        for node in range(self.nodes):
            self.processes.append(self._start_node(node))
        self._await_read(START_TIMEOUT_S)

    def _create_certificate(self) -> None:
        """Create one self-signed certificate for all nodes, which is also their CA."""
        argv = [
            *("openssl", "req", "-x509", "-nodes", "-days", "2", "-subj", "/CN=localhost"),
            *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
            *("-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost"),
            *("-keyout", str(self.private_key), "-out", str(self.certificate)),
        ]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=20, check=False)
        if done.returncode:
            raise HarnessError(f"openssl failed: {done.stderr}")
        self._tls = ssl.create_default_context(cafile=self.certificate)

    def _start_node(self, node: int) -> Process:
        env = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("ETCD_", "CONSUL_", "KVNODE_"))
            and not (self.interpreted and name in ("PYTHONPATH", "PYTHONSAFEPATH"))
        }
        log = self.directory / f"node-{node}.log"
        return Process(f"{self.name}-{node}", self._argv(node), log=log, cwd=ROOT, env=env)

    def restart(self, node: int) -> None:
        """Restart a node on its existing data, without waiting until it is ready."""
        self.processes[node].stop()
        self.processes[node] = self._start_node(node)

    def stop(self) -> None:
        """Kill the nodes. Their data is not used again, and a graceful shutdown takes seconds."""
        for process in self.processes:
            process.stop(grace_s=0)
        self.processes.clear()

    def url(self, node: int) -> str:
        return f"{'https' if self.secure else 'http'}://127.0.0.1:{self.http_ports[node]}"

    def request(self, node: int, method: str, path: str, document: object = None) -> Any:
        """Send a JSON request with full permissions, and return the parsed response."""
        body = None if document is None else json.dumps(document).encode()
        headers = {"X-Consul-Token": self.management_token} if self.management_token else {}
        request = urllib.request.Request(self.url(node) + path, body, headers, method=method)
        return json.loads(_send(request, 30, self._tls))

    def _find_leader(self) -> int | None:
        """Return the leader, or None unless all nodes report the same one.

        Raises:
            OSError, ValueError, KeyError: A node is not ready.
        """
        leaders = {self.request(node, "GET", "/v1/status/leader") for node in range(self.nodes)}
        port = leaders.pop().rpartition(":")[2]
        return self.peer_ports.index(int(port)) if port and not leaders else None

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
                self._read(self.leader(timeout_s))
            except (OSError, ValueError) as error:
                if time.monotonic() > deadline:
                    raise HarnessError(
                        f"{self.name}: the leader does not serve reads: {error}"
                    ) from error
                time.sleep(0.2)
            else:
                return

    def _read(self, node: int) -> None:
        self.request(node, "GET", "/v1/catalog/services?consistent")

    def cpu_s(self) -> list[float]:
        return [process.cpu_s() for process in self.processes]

    def written_bytes(self) -> int:
        return sum(process.written_bytes() for process in self.processes)

    def seed(self, writes: int) -> None:
        """Create the keys, with ``writes`` writes in total, and the other data that the loads need."""
        leader = self.leader()
        if self.management_token:
            self.request(leader, "PUT", "/v1/acl/policy", {"Name": "app", "Rules": loads.ACL_RULES})
            token = self.request(leader, "PUT", "/v1/acl/token", {"Policies": [{"Name": "app"}]})
            self._token = token["SecretID"]
        self._send_all(loads.seed_transactions(writes), '"Errors":null')
        self._send_all(loads.seed_registrations(), "true")
        session = self.request(leader, "PUT", "/v1/session/create", {"TTL": "24h", "Checks": []})
        self.session = session["ID"]

    def _send_all(self, requests: Iterable[loads.Request], proof: str) -> None:
        encoded = (request.encode(self._token) for request in requests)
        port = self.http_ports[self.leader()]
        load(port, encoded, proof, connections=8, timeout_s=SEED_TIMEOUT_S, tls=self._tls)

    def prepare(self, name: str, leader: int, serial: int) -> LoadGenerator:
        """Build the requests of a load for round ``serial``. The cluster must have been seeded."""
        chosen = loads.LOADS[name]
        url = self.url((leader + chosen.to_follower) % self.nodes)
        if name == "watchers":
            return partial(run_watchers, url, chosen.request(0, serial))
        requests = [
            chosen.request(number, serial).encode(self._token, self.session)
            for number in range(chosen.distinct)
        ]
        return partial(run_wrk, url, requests, chosen.proof)

    def values(self, node: int) -> list[bytes]:
        """Return the values of all seeded keys, from one linearizable read."""
        rows = self.request(node, "GET", f"/v1/kv/{loads.PREFIX}?recurse&consistent")
        return [b64decode(row["Value"]) for row in rows]


def _first_match(argv: Sequence[str], pattern: str) -> str | None:
    """Return the groups that ``pattern`` matches in a command's output, or None if it cannot run or
    match.
    """
    try:
        done = subprocess.run(
            argv, capture_output=True, text=True, timeout=20, cwd=ROOT, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        return None
    found = re.search(pattern, done.stdout + done.stderr)
    return " ".join(found.groups()) if found else None


class Kvnode(Cluster):
    """Three `python -m kvnode agent` processes, from this checkout or from a compiled build on
    PYTHONPATH.
    """

    name = "kvnode"

    @classmethod
    def version(cls) -> str | None:
        pattern = r"v(\S+)\n.*, (compiled|interpreted)"
        return _first_match([sys.executable, "-m", "kvnode", "version"], pattern)

    def _argv(self, node: int) -> Sequence[str]:
        joins = [f"--retry-join=127.0.0.1:{port}" for port in self.peer_ports[: self.nodes]]
        tls = [
            *(f"--tls-cert-file={self.certificate}", f"--tls-key-file={self.private_key}"),
            f"--tls-ca-file={self.certificate}",
        ]
        acls = [
            *("--acl-enabled", "--acl-default-policy=deny"),
            f"--acl-initial-management={self.management_token}",
        ]
        return [
            *(sys.executable, "-m", "kvnode", "agent"),
            *(f"--node-name=kvnode-{node}", f"--data-dir={self.data(node)}"),
            *("--bind=127.0.0.1", f"--http-port={self.http_ports[node]}"),
            *(f"--peer-port={self.peer_ports[node]}", f"--bootstrap-expect={self.nodes}"),
            *(["--read-mode=lease"] if self.by_lease else []),
            *(tls if self.secure else []),
            *(acls if self.management_token else []),
            *("--dns-port=-1", *joins),
        ]


class LoadBalancedKvnode(Kvnode):
    """A cluster whose address is ``localhost``, which is the Host header of every `loads.Request`."""

    def _argv(self, node: int) -> Sequence[str]:
        return [*super()._argv(node), "--cluster-hosts=localhost"]


class Etcd(Cluster):
    """A static three-member etcd cluster, loaded over gRPC. Only the setup uses the JSON gateway."""

    name = "etcd"

    @classmethod
    def version(cls) -> str | None:
        return _first_match([executable("etcd"), "--version"], r"etcd Version: (\S+)")

    def _argv(self, node: int) -> Sequence[str]:
        peers = [f"http://127.0.0.1:{port}" for port in self.peer_ports[: self.nodes]]
        members = ",".join(f"etcd-{number}={url}" for number, url in enumerate(peers))
        return [
            *(executable("etcd"), f"--name=etcd-{node}", f"--data-dir={self.data(node)}"),
            *(
                f"--listen-client-urls={self.url(node)}",
                f"--advertise-client-urls={self.url(node)}",
            ),
            *(f"--listen-peer-urls={peers[node]}", f"--initial-advertise-peer-urls={peers[node]}"),
            *(f"--initial-cluster={members}", "--initial-cluster-state=new"),
        ]

    def _find_leader(self) -> int | None:
        for node in range(self.nodes):
            status = self.request(node, "POST", "/v3/maintenance/status", {})
            if status["header"]["member_id"] == status.get("leader"):
                return node
        return None

    def _read(self, node: int) -> None:
        self.values(node)

    def seed(self, writes: int) -> None:
        def transaction(batch: list[tuple[str, bytes]]) -> loads.Request:
            puts = [{"key": loads.b64(k.encode()), "value": loads.b64(v)} for k, v in batch]
            document = {"success": [{"request_put": put} for put in puts]}
            return loads.Request("POST", "/v3/kv/txn", json.dumps(document).encode())

        self._send_all(map(transaction, loads.seed_batches(writes)), '"succeeded":true')

    def prepare(self, name: str, leader: int, serial: int) -> LoadGenerator:
        keys = [loads.key(number).encode() for number in range(loads.LOADS[name].distinct)]
        if name == "put":
            method, proof = "Put", b""  # the response has no constant part
            messages = [protobuf(key, loads.value(n, serial)) for n, key in enumerate(keys)]
        else:
            assert name == "get", "etcd has no equivalent of the other loads"
            method, proof = "Range", loads.MARKER  # linearizable by default
            messages = [protobuf(key) for key in keys]
        port, path = self.http_ports[leader], f"/etcdserverpb.KV/{method}"
        return partial(run_grpc, port, path, messages, proof)

    def values(self, node: int) -> list[bytes]:
        prefix = loads.PREFIX.encode()
        keys = {"key": loads.b64(prefix), "range_end": loads.b64(prefix + b"\xff")}
        rows = self.request(node, "POST", "/v3/kv/range", keys).get("kvs", [])
        return [b64decode(row["value"]) for row in rows]


class Consul(Cluster):
    """Three Consul servers."""

    name = "consul"

    @classmethod
    def version(cls) -> str | None:
        return _first_match([executable("consul"), "version"], r"Consul v(\S+)")

    def _argv(self, node: int) -> Sequence[str]:
        config: dict[str, Any] = {
            "server": True,
            "node_name": f"consul-{node}",
            "data_dir": str(self.data(node)),
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "bootstrap_expect": self.nodes,
            "retry_join": [f"127.0.0.1:{port}" for port in self.gossip_ports],
            "disable_update_check": True,
            "limits": {"http_max_conns_per_client": _CONSUL_CONNECTIONS},
            "ports": {
                "http": self.http_ports[node],
                "server": self.peer_ports[node],
                "serf_lan": self.gossip_ports[node],
                "serf_wan": -1,
                "dns": -1,
                "grpc": -1,
            },
        }
        if self.management_token:
            tokens = dict.fromkeys(("master", "agent"), self.management_token)
            config["acl"] = {"enabled": True, "default_policy": "deny", "tokens": tokens}
        if self.secure:
            config["ports"] |= {"http": -1, "https": self.http_ports[node]}
            config |= {
                "cert_file": str(self.certificate),
                "key_file": str(self.private_key),
                "ca_file": str(self.certificate),
                "verify_outgoing": True,
                "verify_incoming_rpc": True,
            }
        path = self.directory / f"node-{node}.json"
        path.write_text(json.dumps(config))
        return [executable("consul"), "agent", f"-config-file={path}"]


SYSTEMS: dict[str, type[Cluster]] = {system.name: system for system in (Kvnode, Etcd, Consul)}
"""The systems by name, in the order of the first round. kvnode is compared with the others."""
