"""Clusters under overload, and with slow clients and peers (RC-67 to RC-69).

Memory stays within a limit, rejected writes are not stored, and acknowledged writes are. Health probes
keep responding, the leader does not change, and the cluster recovers.
"""

import asyncio
import json
import signal
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

from tests.suites.overload.generator import flood
from tests.suites.overload.monitor import LOADS, elections, probe, rss_mib, watched
from tests.support.chaos.guarantees import digests_equal
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, Cluster, Node, running, running_cluster
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration


async def names(cluster: Cluster, node: Node, prefix: str) -> set[str]:
    return set(json.loads(await cluster.read(node, f"/v1/kv/{prefix}/?keys") or "[]"))


@pytest.mark.gate
@LOADS
async def test_cluster_survives_thousands_of_concurrent_requests(
    tmp_path: Path, scale: int, flags: list[str]
) -> None:
    async with running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.ready()
        async with watched(cluster):
            outcomes = await flood(cluster.nodes, "load", 15_000 * scale, connections=600)
        assert outcomes.acknowledged
        for node in cluster.nodes:
            assert await cluster.put(node, "recovered", "1")
            assert await names(cluster, node, "load") - outcomes.unknown == outcomes.acknowledged


@pytest.mark.soak
@pytest.mark.alone
async def test_throughput_does_not_collapse_under_overload(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        rates = []
        for connections in (12, 600):
            began = time.monotonic()
            outcomes = await flood(cluster.nodes, "load", 30_000, connections)
            rates.append(len(outcomes.acknowledged) / (time.monotonic() - began))
    assert rates[1] > rates[0] / 3


@pytest.mark.gate
async def test_idle_and_slow_clients_use_little_memory_and_time_out(tmp_path: Path) -> None:
    """One node gets 2,000 idle connections, 300 with slow headers and 200 that never read."""
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        for number in range(4):
            await cluster.write(leader, f"big/{number}", "x" * 500_000)
        crowd = Crowd(leader)

        async def slow_headers_have_timed_out() -> bool:
            for node in cluster.nodes:
                assert await cluster.put(node, "k", "1")
            crowd.drip()
            return not crowd.alive(crowd.dripping)

        async with watched(cluster):
            with closing(crowd):
                began = time.monotonic()
                await crowd.gather()
                await cluster.until(slow_headers_have_timed_out, "the timeout", 3 * HANG_S)
                assert time.monotonic() - began >= 30, "slow headers timed out too early"
                assert crowd.alive(crowd.idle) == 2000, "idle connections have a longer timeout"


class Crowd:
    """A set of idle, slow-sending and non-reading connections."""

    def __init__(self, node: Node) -> None:
        self._address = (node.host, node.http_port)
        self.idle: list[socket.socket] = []
        self.dripping: list[socket.socket] = []
        self.silent: list[socket.socket] = []

    async def gather(self) -> None:
        lean = b"GET /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n"
        full = b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n"
        for number in range(2000):
            self.idle.append(self._connect(b""))
            if number < 300:
                self.dripping.append(self._connect(lean if number % 2 else full))
            if number < 200:
                big = f"GET /v1/kv/big/{number % 4}?raw HTTP/1.1\r\nHost: localhost\r\n"
                odd = "Upgrade: odd\r\n" if number % 2 else ""
                self.silent.append(self._connect((big + odd + "\r\n").encode() * 16, small=True))
            if number % 50 == 0:
                await asyncio.sleep(0.01)

    def _connect(self, data: bytes, *, small: bool = False) -> socket.socket:
        sock = socket.socket()
        if small:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.settimeout(HANG_S)
        sock.connect(self._address)
        if data:
            sock.sendall(data)
        sock.setblocking(False)
        return sock

    def drip(self) -> None:
        for sock in self.dripping:
            try:
                sock.send(b"X-A: b\r\n")
            except OSError:
                continue

    def alive(self, sockets: list[socket.socket]) -> int:
        """Return how many of the sockets the node has not closed."""
        count = 0
        for sock in sockets:
            try:
                while sock.recv(65536):
                    pass
            except BlockingIOError:
                count += 1
            except OSError:
                continue
        return count

    def close(self) -> None:
        for sock in [*self.idle, *self.dripping, *self.silent]:
            sock.close()


class Throttle:
    """A proxy for a peer port that can throttle inbound traffic to one byte per second."""

    def __init__(self, port: int, target: int) -> None:
        self.port = port
        self._target = target
        self.throttled = False
        self.passed = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._writers: set[asyncio.StreamWriter] = set()
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        self._server = await asyncio.start_server(
            self._accepted, "127.0.0.1", self.port, limit=4096
        )

    async def close(self) -> None:
        assert self._server is not None
        self._server.close()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for writer in self._writers:
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()

    async def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.add(writer)
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._target)
        except OSError:
            writer.close()
            return
        self._writers.add(far_writer)
        for source, sink, slow in ((reader, far_writer, True), (far_reader, writer, False)):
            task = asyncio.create_task(self._pump(source, sink, slow=slow))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _pump(
        self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, *, slow: bool
    ) -> None:
        try:
            while True:
                if slow and self.throttled:
                    await asyncio.sleep(1.0)
                    data = await source.read(1)
                else:
                    data = await source.read(4096)
                if not data:
                    break
                self.passed += len(data)
                sink.write(data)
                await sink.drain()
        except OSError, asyncio.CancelledError:
            pass
        finally:
            sink.close()


@asynccontextmanager
async def cluster_behind_throttles(
    directory: Path, flags: list[str]
) -> AsyncIterator[tuple[Cluster, list[Throttle]]]:
    """Start three nodes that reach each other only through proxies."""
    ports = free_ports(9)
    throttles = [Throttle(ports[6 + n], ports[3 + n]) for n in range(3)]
    for throttle in throttles:
        await throttle.start()
    joins = [f"--retry-join=127.0.0.1:{throttle.port}" for throttle in throttles]
    nodes = [
        Node(
            f"kvnode-{n}",
            directory / f"kvnode-{n}",
            ports[n],
            ports[3 + n],
            ["--bootstrap-expect", "3", "--advertise", f"127.0.0.1:{throttles[n].port}", *joins,
             "--log-entries-max", "2000", *flags],
        )
        for n in range(3)
    ]  # fmt: skip
    try:
        async with running(nodes) as cluster:
            yield cluster, throttles
    finally:
        for throttle in throttles:
            await throttle.close()


@LOADS
async def test_slow_follower_does_not_block_writes(
    tmp_path: Path, scale: int, flags: list[str]
) -> None:
    """A slow follower costs constant memory, and catches up when it recovers (RC-68)."""
    async with cluster_behind_throttles(tmp_path, flags) as (cluster, throttles):
        await cluster.ready()
        leader = await cluster.leader()
        slow = cluster.others(leader)[0]
        throttle = throttles[cluster.nodes.index(slow)]
        quick = Cluster(cluster.others(slow), cluster.session)
        before, at_rest = elections(cluster), rss_mib(leader)
        throttle.throttled = True
        async with watched(quick):
            outcomes = await flood(quick.nodes, "slow", 5_000 * scale, connections=32)
        assert len(outcomes.acknowledged) == 5_000 * scale
        assert rss_mib(leader) < at_rest + 150, "the slow follower costs memory"
        throttle.throttled = False
        assert await names(cluster, slow, "slow") == outcomes.acknowledged
        await digests_equal(cluster)
        assert elections(cluster) == before, "its return deposed the leader"


async def test_leader_without_quorum_rejects_writes_before_memory_fills(tmp_path: Path) -> None:
    """Uncommitted entries are limited in bytes, and "nothing was stored" is always true."""
    flags = [
        "--uncommitted-bytes-max",
        "1048576",
        "--leader-wait-s",
        "2",
        "--request-timeout-s",
        "3",
    ]
    async with running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        followers = [node for node in cluster.nodes if node is not leader]
        at_rest = rss_mib(leader)
        for node in followers:
            node.signal(signal.SIGSTOP)
        try:
            responses = await asyncio.gather(*(burst(cluster, leader, n) for n in range(400)))
            health = await probe(leader, "/health/live")
            most = rss_mib(leader)
        finally:
            for node in followers:
                node.signal(signal.SIGCONT)
        assert health == 200
        assert not any(status == 200 for _, status, _ in responses), (
            "a write succeeded without a quorum"
        )
        assert all(status == 500 for _, status, _ in responses)
        assert sum(retry for _, _, retry in responses) > 100, "too few immediate rejections"
        assert most < at_rest + 200
        for node in cluster.nodes:
            await cluster.write(node, "recovered", "1")
            stored = await names(cluster, node, "burst")
            wrong = {key for key, _, retry in responses if retry} & stored
            assert not wrong, f"{len(wrong)} writes were stored although they were rejected"


async def burst(cluster: Cluster, node: Node, number: int) -> tuple[str, int, bool]:
    key = f"burst/{number}"
    async with cluster.session.put(f"{node.url}/v1/kv/{key}", data=b"x" * 100_000) as response:
        await response.read()
        return key, response.status, "Retry-After" in response.headers
