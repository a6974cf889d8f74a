"""Measure blocking queries: wake-up latency, watchers per node, and lock handover time.

    python benchmarks/waiting.py [--systems kvnode,consul] [--watchers 1000] [--parked 20000] [--rounds 5]

kvnode and Consul are measured alternately with the same client, which sends all requests to the leader.
Transaction throughput is measured too. A watcher is a connection with a pending blocking query. Wake-up
latency runs from sending the write to receiving the watcher's response, so it includes the write and
the client's own overhead, which is the same for both systems.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import resource
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import Any

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.processes import HarnessError
from benchmarks.rounds import progress
from benchmarks.systems import ROOT, Cluster, Consul, Kvnode, running

CONNECTIONS_MAX = 100_000
TXN_CONNECTIONS = 32
TXN_S = 3.0
_RESPONSE_TIMEOUT_S = 120.0
_CONNECT_BATCH = 200
"""Number of connections that are opened concurrently."""


class ManyKvnode(Kvnode):
    """A kvnode cluster with a raised connection limit, which also logs short event-loop stalls."""

    def _argv(self, node: int) -> Sequence[str]:
        limit = f"--http-connections-max={CONNECTIONS_MAX}"
        return [*super()._argv(node), limit, "--log-level=debug"]


class ManyConsul(Consul):
    """A Consul cluster with a raised per-client connection limit."""

    def _argv(self, node: int) -> Sequence[str]:
        argv = super()._argv(node)
        path = self.directory / f"node-{node}.json"
        config = json.loads(path.read_text())
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        # Consul does not start if this exceeds the file descriptor limit.
        config["limits"] = {"http_max_conns_per_client": min(CONNECTIONS_MAX, files - 200)}
        path.write_text(json.dumps(config))
        return argv


SYSTEMS: dict[str, type[Cluster]] = {"kvnode": ManyKvnode, "consul": ManyConsul}


class Client:
    """A minimal HTTP client with one connection to one node."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def open(self) -> Client:
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
        return self

    def send(self, method: str, target: str, body: bytes = b"", headers: str = "") -> None:
        """Send a request. ``headers`` holds extra header lines, each ending with CRLF."""
        assert self._writer is not None
        head = f"{method} {target} HTTP/1.1\r\nHost: localhost\r\n{headers}"
        self._writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)

    async def read_response(self) -> tuple[dict[str, str], bytes]:
        """Read one response and return its headers and body.

        Raises:
            HarnessError: The status is not 200, or no response arrived.
        """
        assert self._reader is not None
        try:
            async with asyncio.timeout(_RESPONSE_TIMEOUT_S):
                head = (await self._reader.readuntil(b"\r\n\r\n")).decode("latin-1")
                status, *lines = head[:-4].split("\r\n")
                headers = {
                    name.lower(): value.strip()
                    for name, _, value in (line.partition(":") for line in lines)
                }
                body = await self._reader.readexactly(int(headers["content-length"]))
        except (OSError, EOFError, TimeoutError) as error:
            raise HarnessError(f"no response: {error!r}") from error
        if not status.startswith("HTTP/1.1 200"):
            raise HarnessError(f"{status}: {body[:200]!r}")
        return headers, body

    async def request(
        self, method: str, target: str, body: bytes = b""
    ) -> tuple[dict[str, str], bytes]:
        self.send(method, target, body)
        return await self.read_response()

    def close(self) -> None:
        if self._writer is not None:
            self._writer.transport.abort()


async def watchers(port: int, key: str, count: int) -> list[Client]:
    """Start ``count`` blocking queries on a key, or fewer if the node stops accepting connections."""
    writer = await Client(port).open()
    await writer.request("PUT", f"/v1/kv/{key}", b"first")
    headers, _ = await writer.request("GET", f"/v1/kv/{key}")
    writer.close()
    target = f"/v1/kv/{key}?index={headers['x-consul-index']}&wait=10m"
    parked: list[Client] = []
    while len(parked) < count:
        some = [Client(port) for _ in range(min(_CONNECT_BATCH, count - len(parked)))]
        opened = await asyncio.gather(*(each.open() for each in some), return_exceptions=True)
        parked += [each for each in opened if isinstance(each, Client)]
        for each in opened:
            if isinstance(each, Client):
                each.send("GET", target)
        if any(isinstance(each, BaseException) for each in opened):
            break
    return parked


async def wake(port: int, parked: list[Client], key: str, value: bytes) -> list[float]:
    """Write the key once, and return each watcher's wake-up latency in seconds."""
    writer = await Client(port).open()

    async def woken(each: Client) -> float:
        await each.read_response()
        return time.perf_counter() - began

    tasks = [asyncio.ensure_future(woken(each)) for each in parked]
    await asyncio.sleep(0)
    began = time.perf_counter()
    await writer.request("PUT", f"/v1/kv/{key}", value)
    writer.close()
    return await asyncio.gather(*tasks)


async def measure_wakes(port: int, count: int, number: int) -> list[float]:
    key = f"bench/woken{number}"
    parked = await watchers(port, key, count)
    try:
        if len(parked) < count:
            raise HarnessError(f"only {len(parked)} of {count} watchers could connect")
        await settle(port)
        return await wake(port, parked, key, b"second")
    finally:
        for each in parked:
            each.close()


async def settle(port: int) -> None:
    """Wait until the node has read the earlier requests, by completing one more on a new connection."""
    await asyncio.sleep(0.3)
    last = await Client(port).open()
    await last.request("GET", "/v1/status/leader")
    last.close()


async def measure_parked(cluster: Cluster, port: int, leader: int, count: int) -> dict[str, Any]:
    """Measure the memory and idle CPU cost of up to ``count`` watchers, and the time to wake them all."""
    before = cluster.processes[leader].memory().resident
    parked = await watchers(port, "bench/parked", count)
    try:
        await settle(port)
        after = cluster.processes[leader].memory().resident
        idle = cluster.processes[leader].cpu_s()
        await asyncio.sleep(3.0)
        idle = cluster.processes[leader].cpu_s() - idle
        times = await wake(port, parked, "bench/parked", b"second")
    finally:
        for each in parked:
            each.close()
    return {
        "held": len(parked),
        "kib_each": round((after - before) / max(1, len(parked)), 2),
        "idle_cpu_percent": round(idle / 3.0 * 100, 1),
        "all_woken_s": round(max(times), 3),
    }


async def measure_hand_over(port: int, times: int) -> list[float]:
    """Return the times in seconds from releasing a lock until a client that watches it has acquired it."""
    key, clients, sessions = "bench/lock", [], []
    for _ in range(2):
        client = await Client(port).open()
        body = json.dumps({"LockDelay": "0s", "TTL": "600s", "Checks": []}).encode()
        _, made = await client.request("PUT", "/v1/session/create", body)
        clients.append(client)
        sessions.append(json.loads(made)["ID"])
    found: list[float] = []
    _, taken = await clients[0].request("PUT", f"/v1/kv/{key}?acquire={sessions[0]}", b"0")
    assert taken == b"true"
    for number in range(times):
        holder, other = number % 2, (number + 1) % 2
        headers, _ = await clients[other].request("GET", f"/v1/kv/{key}?consistent")
        index = headers["x-consul-index"]
        clients[other].send("GET", f"/v1/kv/{key}?consistent&index={index}&wait=60s")
        await asyncio.sleep(0.01)  # let the blocking query reach the node
        began = time.perf_counter()
        clients[holder].send("PUT", f"/v1/kv/{key}?release={sessions[holder]}", b"free")
        await clients[other].read_response()
        _, taken = await clients[other].request(
            "PUT", f"/v1/kv/{key}?acquire={sessions[other]}", b"%d" % number
        )
        found.append(time.perf_counter() - began)
        if taken != b"true":
            raise HarnessError("could not acquire the released lock")
        await clients[holder].read_response()
    for client, session in zip(clients, sessions, strict=True):
        await client.request("PUT", f"/v1/session/destroy/{session}")
        client.close()
    return found


async def measure_transactions(port: int, seconds: float) -> float:
    """Return the transactions per second from 32 connections. Each transaction has two sets and a get."""
    done = 0
    end = time.perf_counter() + seconds

    async def client(number: int) -> None:
        nonlocal done
        mine = await Client(port).open()
        iteration = 0
        while time.perf_counter() < end:
            iteration += 1
            value = "dmFsdWU=" if iteration % 2 else "b3RoZXI="
            verbs = [
                {"KV": {"Verb": "set", "Key": f"bench/txn/{number}/a", "Value": value}},
                {"KV": {"Verb": "set", "Key": f"bench/txn/{number}/b", "Value": value}},
                {"KV": {"Verb": "get", "Key": f"bench/txn/{number}/a"}},
            ]
            await mine.request("PUT", "/v1/txn", json.dumps(verbs).encode())
            done += 1
        mine.close()

    began = time.perf_counter()
    await asyncio.gather(*(client(number) for number in range(TXN_CONNECTIONS)))
    return done / (time.perf_counter() - began)


def percentile(times: Sequence[float], share: float) -> float:
    ordered = sorted(times)
    return ordered[min(len(ordered) - 1, round(share * (len(ordered) - 1)))]


def raise_file_limit() -> None:
    """Raise the file descriptor limit as far as allowed. Each connection needs one here and one in the
    node.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (CONNECTIONS_MAX, hard):
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, max(wanted, hard)))
        except (OSError, ValueError):
            continue
        return


async def measure(options: argparse.Namespace, clusters: list[Cluster]) -> dict[str, Any]:
    figures: dict[str, dict[str, list[float]]] = {
        cluster.name: {"wake": [], "hand_over": [], "txn": []} for cluster in clusters
    }
    found: dict[str, Any] = {}
    for number in range(options.rounds):
        iteration = number % len(clusters)
        for cluster in clusters[iteration:] + clusters[:iteration]:
            port = cluster.http_ports[cluster.leader()]
            mine = figures[cluster.name]
            mine["wake"] += await measure_wakes(port, options.watchers, number)
            mine["hand_over"] += await measure_hand_over(port, 50)
            mine["txn"].append(await measure_transactions(port, TXN_S))
            progress(f"  round {number + 1} {cluster.name}")
    for cluster in clusters:
        mine = figures[cluster.name]
        found[cluster.name] = {
            "wake_ms": {
                "p50": round(percentile(mine["wake"], 0.5) * 1e3, 2),
                "p99": round(percentile(mine["wake"], 0.99) * 1e3, 2),
                "max": round(max(mine["wake"]) * 1e3, 2),
            },
            "hand_over_ms": {
                "p50": round(percentile(mine["hand_over"], 0.5) * 1e3, 2),
                "p99": round(percentile(mine["hand_over"], 0.99) * 1e3, 2),
            },
            "txn_per_s": round(median(mine["txn"])),
        }
        leader = cluster.leader()
        port = cluster.http_ports[leader]
        if options.parked:
            found[cluster.name]["parked"] = await measure_parked(
                cluster, port, leader, options.parked
            )
            progress(f"  parked {cluster.name}")
    return found


def show(found: dict[str, Any]) -> str:
    """Return a Markdown table of the results, with one column per system."""
    rows = [
        ("woken, p50 ms", lambda f: f["wake_ms"]["p50"]),
        ("woken, p99 ms", lambda f: f["wake_ms"]["p99"]),
        ("lock changes hands, p50 ms", lambda f: f["hand_over_ms"]["p50"]),
        ("lock changes hands, p99 ms", lambda f: f["hand_over_ms"]["p99"]),
        ("transactions a second", lambda f: f["txn_per_s"]),
        ("watchers held", lambda f: f.get("parked", {}).get("held", "-")),
        ("KiB for each", lambda f: f.get("parked", {}).get("kib_each", "-")),
        ("all of them woken, s", lambda f: f.get("parked", {}).get("all_woken_s", "-")),
        ("CPU while they wait, % of a core", lambda f: f.get("parked", {}).get("idle_cpu_percent", "-")),
    ]  # fmt: skip
    lines = ["| | " + " | ".join(found) + " |", "|---|" + "---|" * len(found)]
    for name, of in rows:
        lines.append(f"| {name} | " + " | ".join(str(of(each)) for each in found.values()) + " |")
    return "\n".join(lines)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    started = datetime.now(UTC).strftime("%Y-%m-%dT%H%M%SZ")
    parser.add_argument("--systems", default="kvnode,consul")
    parser.add_argument("--watchers", type=int, default=1000)
    parser.add_argument(
        "--parked", type=int, default=20_000, help="watchers in the capacity test; 0 skips it"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--data-dir", type=Path, default=ROOT / ".cache/bench")
    parser.add_argument(
        "--json", type=Path, default=ROOT / f"benchmarks/results/waiting-{started}.json"
    )
    options = parser.parse_args(argv)
    raise_file_limit()
    clusters: list[Cluster] = []
    try:
        with ExitStack() as stack:
            for name in options.systems.split(","):
                if SYSTEMS[name].version() is None:
                    progress(f"{name} is not installed, skipping it")
                else:
                    cluster = running(SYSTEMS[name], options.data_dir)
                    clusters.append(stack.enter_context(cluster))
            found = asyncio.run(measure(options, clusters))
    except HarnessError as error:
        progress(f"FAILED {error}")
        return 1
    print(show(found))
    options.json.parent.mkdir(parents=True, exist_ok=True)
    document = {
        "watchers": options.watchers,
        "rounds": options.rounds,
        "systems": found,
    }
    options.json.write_text(json.dumps(document, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
