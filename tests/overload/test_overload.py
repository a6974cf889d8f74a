"""Clusters under overload, and with slow clients and peers (RC-67 to RC-69).

Memory stays within a limit, rejected writes are not stored, and acknowledged writes are. Health probes
keep responding, the leader does not change, and the cluster recovers within seconds.
"""

from __future__ import annotations

import asyncio
import json
import signal
import socket
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.overload.bystander import StallMonitor
from tests.overload.monitor import (
    HEALTH_S_MAX,
    elections,
    probe,
    rss_mib,
    watched,
)
from tests.support.ports import free_ports
from tests.support.processes import Cluster, Node, running, running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.timeout(240)]


async def generate(
    directory: Path, targets: list[Node], **options: Any
) -> tuple[dict[str, Any], Any]:
    """Run the load generator, and return its report and the outcome for each key."""
    keys = directory / f"keys-{time.monotonic_ns()}"
    words = [f"--{name}={value}" for name, value in options.items()]
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "tests.overload.generator",
        "--targets", ",".join(f"{node.host}:{node.http_port}" for node in targets),
        "--keys", str(keys), *words,
        stdout=asyncio.subprocess.PIPE,
    )  # fmt: skip
    out, _ = await process.communicate()
    assert process.returncode == 0
    return json.loads(out), json.loads(keys.read_text())


async def names(cluster: Cluster, node: Node, prefix: str) -> set[str]:
    async with cluster.session.get(f"{node.url}/v1/kv/{prefix}/?keys") as response:
        if response.status == 404:
            return set()
        assert response.status == 200, await response.text()
        return set(await response.json())


async def back_to_normal(cluster: Cluster, seconds: float = 10.0) -> float:
    """Return the seconds until every node completes three consecutive writes in under 0.5 s each."""
    began = time.monotonic()
    row = 0
    while row < 3:
        assert time.monotonic() - began < seconds, "it did not recover"
        quick = True
        for node in cluster.nodes:
            sent_at = time.monotonic()
            quick &= await cluster.put(node, "recovered", "1") and time.monotonic() - sent_at < 0.5
        row = row + 1 if quick else 0
    return time.monotonic() - began


async def test_cluster_survives_tenfold_load_for_a_minute(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.leader()
        await cluster.ready()
        usual, _ = await generate(
            tmp_path, cluster.nodes, seconds=5, connections=48, prefix="usual", drain=5
        )
        rate = usual["per_second"]
        assert rate > 100, usual
        async with watched(cluster):
            report, (acknowledged, rejected, unknown) = await generate(
                tmp_path, cluster.nodes, seconds=60, connections=600, depth=4, rate=10 * rate
            )
        recovered_s = await back_to_normal(cluster)
        print(json.dumps({"usual": usual, "load": report, "recovered_s": round(recovered_s, 2)}))
        counts = report["counts"]
        assert counts["asked"] + counts.get("turned_away", 0) > 5 * rate * 60, "no overload"
        known = {"200", "404", "500+retry", "500", "turned_away", "asked", "unanswered"}
        assert set(counts) <= known | {"broken"}, counts
        assert report["per_second"] > rate / 3, "throughput collapsed"
        for node in cluster.nodes:
            stored = await names(cluster, node, "load")
            lost = set(acknowledged) - stored
            assert not lost, f"{len(lost)} acknowledged writes are not on {node.name}"
            wrong = set(rejected) & stored
            assert not wrong, f"{len(wrong)} rejected writes were stored"
            assert stored <= set(acknowledged) | set(unknown)


async def test_idle_and_slow_clients_use_little_memory_and_time_out(tmp_path: Path) -> None:
    """One node gets 2,000 idle connections, 300 with slow headers and 200 that never read."""
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await cluster.ready()
        for number in range(4):
            await cluster.write(leader, f"big/{number}", "x" * 500_000)
        at_rest = rss_mib(leader)
        async with watched(cluster) as watch:
            idle_sockets = Crowd(leader)
            with closing(idle_sockets):
                began = time.monotonic()
                await idle_sockets.gather()
                done = 0
                while idle_sockets.alive(idle_sockets.dripping) and time.monotonic() - began < 55:
                    for node in cluster.nodes:
                        await watch.put(node, f"k/{done}", "1", timeout_s=HEALTH_S_MAX)
                        done += 1
                    idle_sockets.drip()
                    await asyncio.sleep(0.5)
                assert time.monotonic() - began >= 30, "slow headers timed out too early"
                dripping = idle_sockets.alive(idle_sockets.dripping)
                idle = idle_sockets.alive(idle_sockets.idle)
        print(
            json.dumps({"at_rest_mib": at_rest, "writes": done, "dripping": dripping, "idle": idle})
        )
        assert dripping == 0, "slow headers must time out after 30 s"
        assert idle == 2000, "an idle connection may stay for two minutes"
        await back_to_normal(cluster)


class Crowd:
    """A set of idle, slow-sending and non-reading connections."""

    def __init__(self, node: Node) -> None:
        self._address = (node.host, node.http_port)
        self.idle: list[socket.socket] = []
        self.dripping: list[socket.socket] = []
        self.silent: list[socket.socket] = []

    async def gather(self) -> None:
        lean = b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
        full = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n"
        for number in range(2000):
            self.idle.append(self._connect(b""))
            if number < 300:
                self.dripping.append(self._connect(lean if number % 2 else full))
            if number < 200:
                big = f"GET /v1/kv/big/{number % 4}?raw HTTP/1.1\r\nHost: x\r\n"
                odd = "Upgrade: odd\r\n" if number % 2 else ""
                self.silent.append(self._connect((big + odd + "\r\n").encode() * 16, small=True))
            if number % 50 == 0:
                await asyncio.sleep(0.01)

    def _connect(self, data: bytes, *, small: bool = False) -> socket.socket:
        sock = socket.socket()
        if small:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.settimeout(5)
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
        except (OSError, asyncio.CancelledError):
            pass
        finally:
            sink.close()


@asynccontextmanager
async def cluster_behind_throttles(
    directory: Path,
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
             "--log-entries-max", "2000"],
        )
        for n in range(3)
    ]  # fmt: skip
    try:
        async with running(nodes) as cluster:
            yield cluster, throttles
    finally:
        for throttle in throttles:
            await throttle.close()


async def test_slow_follower_does_not_block_writes(tmp_path: Path) -> None:
    """A slow follower costs constant memory, and catches up when it recovers (RC-68)."""
    with StallMonitor(tmp_path) as bystander:
        async with cluster_behind_throttles(tmp_path) as (made, throttles):
            leader = await made.leader()
            await made.ready()
            slow = next(node for node in made.nodes if node is not leader)
            throttle = throttles[made.nodes.index(slow)]
            quick = [node for node in made.nodes if node is not slow]
            usual, _ = await generate(
                tmp_path, quick, seconds=3, connections=16, prefix="u", drain=5
            )
            before = elections(made)
            at_rest = rss_mib(leader)
            throttle.throttled = True
            began = time.monotonic()
            report, (acknowledged, _, _) = await generate(
                tmp_path, quick, seconds=20, connections=16, prefix="slow"
            )
            most = rss_mib(leader)
            for node in quick:
                assert await probe(node, "/health/ready") == 200
            led_on = elections(made) == before
            assert led_on or bystander.stalled, "a slow reader deposed the leader"
            slow_facts = await made.status(slow)
            throttle.throttled = False
            released = time.monotonic()

            async def level() -> bool:
                pods = await made.pods(leader)
                digests = {pod["digest"] for pod in pods}
                return len(pods) == 3 and len(digests) == 1 and not any(pod["lag"] for pod in pods)

            await made.until(level, "the slow follower caught up", 30.0)
            print(json.dumps({
                "usual": usual["per_second"], "meanwhile": report["per_second"],
                "max_s": report["max_s"], "leader_mib": [at_rest, most],
                "behind": slow_facts, "caught_up_s": round(time.monotonic() - released, 1),
                "throttled_s": round(released - began, 1), "elections": elections(made) - before,
                "stall_s_max": round(bystander.longest_s, 3),
            }))  # fmt: skip
            assert report["per_second"] > usual["per_second"] / 3
            assert report["max_s"] < 3.0 + bystander.longest_s, "writes were held up"
            assert most < at_rest + 150, "the slow follower costs memory"
            led_on = elections(made) == before
            assert led_on or bystander.stalled, "its return deposed the leader"
            stored = await names(made, slow, "slow")
            assert set(acknowledged) <= stored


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
        leader = await cluster.leader()
        await cluster.ready()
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
        outcomes = {}
        for _, status, retry in responses:
            kind = f"{status}{'+retry' if retry else ''}"
            outcomes[kind] = outcomes.get(kind, 0) + 1
        print(json.dumps({"outcomes": outcomes, "leader_mib": [at_rest, most]}))
        assert health == 200
        assert not any(status == 200 for _, status, _ in responses), (
            "a write succeeded without a quorum"
        )
        assert all(status == 500 for _, status, _ in responses)
        assert sum(retry for _, _, retry in responses) > 100, "too few immediate rejections"
        assert most < at_rest + 200
        await cluster.leader()
        await back_to_normal(cluster, 20.0)
        for node in cluster.nodes:
            stored = await names(cluster, node, "burst")
            wrong = {key for key, _, retry in responses if retry} & stored
            assert not wrong, f"{len(wrong)} writes were stored although they were rejected"


async def burst(cluster: Cluster, node: Node, number: int) -> tuple[str, int, bool]:
    key = f"burst/{number}"
    async with cluster.session.put(f"{node.url}/v1/kv/{key}", data=b"x" * 100_000) as response:
        await response.read()
        return key, response.status, "Retry-After" in response.headers
