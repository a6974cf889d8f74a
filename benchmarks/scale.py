"""Measure the cost of large requests, and their effect on other clients, by number of keys.

    python benchmarks/scale.py [--keys 1000,100000] [--value-bytes 100] [--watchers 10,10000] [--costs-only]

For each number of keys, the script fills three fresh nodes. It measures the CPU time of a put and a get
relative to a cluster of 1,000 keys, the memory usage, the restart time, and every kind of request whose
cost grows with the data or the number of clients.

During each of these steps, a separate process sends health checks, writes and reads to all nodes, and
records the highest latency of each kind and of a raw disk sync. Peak memory and the number of
event-loop stalls are recorded too. A failed step is reported, and the run continues.
"""

import argparse
import asyncio
import json
import multiprocessing
import os
import re
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from http.client import HTTPConnection
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from threading import Thread
from typing import Any

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loader import load
from benchmarks.loads import Request
from benchmarks.processes import HarnessError
from benchmarks.rounds import progress
from benchmarks.systems import NODES, ROOT, Kvnode, call, running
from benchmarks.watchers import CONNECTIONS_MAX, Client, raise_file_limit, time_wakeup

_PER_TXN = 64
_LOCKS = 10_000
"""Number of locks held by one session."""
_SERVICES = 1_000
"""Number of services on one node, each with one check."""
_COPIED = 5_000
"""Number of keys with a TTL that are moved, which is the limit for one copy or move."""
_FOLLOWERS = 2_000
"""Number of clients that watch a prefix of 100 keys."""
_CONCURRENT_CLIENTS = 2_000
"""Number of clients that put and get concurrently."""
_STEADY_S = 5
"""Duration of the steps that write at a steady rate."""
_PAGE = 100_000
"""Keys per page of a list."""
_OPERATIONS = 10_000
"""Number of consecutive puts or gets in one round."""
_ROUNDS = 10
"""Number of rounds over which the cost of a put or get is averaged."""
_PROOFS = {"PUT": "true", "GET": "ModifyIndex"}
"""The string that a successful response contains, by method."""
_BASELINE_KEYS = 1_000
"""Number of keys in the baseline cluster."""
_HISTORY = 110_000
"""Number of writes that fills the history.

From then on, every write also evicts a revision, so costs are always measured after at least this many
writes.
"""
_PAUSE_S = 0.02
_AFTER_S = 1.0
_TIMEOUT_S = 600.0
_READY_S = 120.0
_IDLE_CORES = 0.1
"""CPU usage of all nodes, in cores, below which the cluster counts as idle and compaction as finished."""


class LargeKvnode(Kvnode):
    """A cluster that accepts many connections and a large snapshot, and logs short event-loop stalls."""

    def _argv(self, node: int) -> Sequence[str]:
        limits = [f"--http-connections-max={CONNECTIONS_MAX}", f"--upload-bytes-max={4 << 30}"]
        return [*super()._argv(node), *limits, "--log-level=debug"]


@dataclass(slots=True)
class Step:
    """The results of one large request, including the latency that other clients saw during it."""

    name: str
    took_s: float = 0.0
    slowest_ms: dict[str, float] = field(default_factory=dict)
    peak_mib: int = 0
    failed: int = 0
    elections: int = 0
    long_turns: int = 0
    """Number of event-loop iterations with more than 10 ms of work, summed over all nodes."""
    error: str = ""
    """The error of the large request itself, if it failed."""


# --- latency probe: a separate process, so that the load generator cannot delay it -----------------------


def probe_syncs(path: Path, slowest: dict[str, float]) -> None:
    """Record the slowest sync of a file on the nodes' disk, which is a lower bound on the worst write
    latency.
    """
    with path.open("wb", buffering=0) as file:
        while True:
            began = time.monotonic()
            os.pwrite(file.fileno(), os.urandom(4096), 0)
            os.fdatasync(file.fileno())
            slowest["sync"] = max(slowest.get("sync", 0.0), time.monotonic() - began)
            time.sleep(_PAUSE_S)


def probe_latency(urls: Sequence[str], directory: Path, pipe: Connection) -> None:
    """Send a health check, a write and a read to each node in rotation, until the pipe requests the
    results.
    """
    slowest: dict[str, float] = {}
    failed = 0
    number = 0
    Thread(target=probe_syncs, args=(directory / "synced", slowest), daemon=True).start()
    pipe.send(None)
    while not pipe.poll(_PAUSE_S):
        number += 1
        url = urls[number % len(urls)]
        for kind, method, path in (
            ("live", "GET", "/health/live"),
            ("write", "PUT", f"/v1/kv/others/{number % 100}"),
            ("read", "GET", "/v1/kv/others?keys&consistent"),
        ):
            began = time.monotonic()
            try:
                call(method, url + path, b"x" if method == "PUT" else b"", 60.0)
            except OSError:
                failed += 1
            slowest[kind] = max(slowest.get(kind, 0.0), time.monotonic() - began)
    pipe.send((dict(slowest), failed))


@contextmanager
def observed(cluster: LargeKvnode, name: str, steps: list[Step]) -> Iterator[None]:
    """Time the block and append a `Step`. The latency probe runs a little longer, to cover the nodes'
    cleanup.
    """
    step = Step(name)
    urls = [cluster.url(node) for node in range(NODES)]
    call("PUT", f"{urls[0]}/v1/kv/others/0", b"x")
    ours, theirs = multiprocessing.Pipe()
    context = multiprocessing.get_context("spawn")
    others = context.Process(
        target=probe_latency, args=(urls, cluster.directory, theirs), daemon=True
    )
    others.start()
    ours.recv()
    term = term_of(cluster)
    long_turns = count_stalls(urls)
    take_peak_mib(cluster)
    began = time.monotonic()
    try:
        try:
            yield
        except (HarnessError, OSError, KeyError) as error:  # KeyError: a header is missing
            step.error = repr(error)
        step.took_s = round(time.monotonic() - began, 3)
        time.sleep(_AFTER_S)
    finally:
        ours.send(None)
        slowest, step.failed = ours.recv()
        others.join()
    step.slowest_ms = {kind: round(seconds * 1e3) for kind, seconds in slowest.items()}
    step.peak_mib = take_peak_mib(cluster)
    step.elections = term_of(cluster) - term
    step.long_turns = count_stalls(urls) - long_turns
    steps.append(step)
    progress(f"  {step}")


def take_peak_mib(cluster: LargeKvnode) -> int:
    return round(max(each.take_peak_kib() for each in cluster.processes) / 1024)


def count_stalls(urls: Sequence[str]) -> int:
    """Return the number of event-loop iterations so far with over 10 ms of work."""
    text = "".join(call("GET", f"{url}/metrics", timeout_s=_READY_S).decode() for url in urls)
    pattern = r'kvnode_loop_turn_long_seconds_count\{cause="(?:work|garbage collection)"\} (\S+)'
    return round(sum(map(float, re.findall(pattern, text))))


def term_of(cluster: LargeKvnode) -> int:
    text = call("GET", cluster.url(cluster.leader()) + "/metrics").decode()
    found = re.search(r"^kvnode_raft_term(?:\{.*\})? (\S+)$", text, re.MULTILINE)
    if found is None:
        raise HarnessError("the metric kvnode_raft_term is missing")
    return int(float(found[1]))


# --- the steps -------------------------------------------------------------------------------------------


def transactions(keys: int, value_bytes: int, at_least: int = 0) -> Iterator[bytes]:
    """Yield transactions that write all keys, repeating them until there are ``at_least`` writes."""
    writes = max(keys, at_least)
    rng = Random(writes)
    for first in range(0, writes, _PER_TXN):
        sets = []
        for number in range(first, min(writes, first + _PER_TXN)):
            value = b64encode(rng.randbytes(value_bytes)).decode()
            sets.append({"KV": {"Verb": "set", "Key": f"big/{number % keys:08}", "Value": value}})
        yield put("/v1/txn", sets)


def put(path: str, content: object) -> bytes:
    """Return a PUT request with a JSON body."""
    body = json.dumps(content).encode()
    return b"PUT %b HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b" % (
        *(path.encode(), len(body), body),
    )


def locks(session: str) -> Iterator[bytes]:
    """Yield transactions that lock `_LOCKS` keys with one session."""
    for first in range(0, _LOCKS, _PER_TXN):
        numbers = range(first, min(_LOCKS, first + _PER_TXN))
        lock = {"Verb": "lock", "Value": "", "Session": session}
        yield put("/v1/txn", [{"KV": {**lock, "Key": f"held/{number:08}"}} for number in numbers])


def services() -> Iterator[bytes]:
    """Yield requests that register `_SERVICES` services on one node."""
    node = {"Node": "many", "Address": "127.0.0.1"}
    for number in range(_SERVICES):
        service = {"ID": f"web-{number}", "Service": "web", "Port": number}
        check = {
            "CheckID": f"web-{number}",
            "Name": "alive",
            "ServiceID": f"web-{number}",
            "Status": "passing",
        }
        yield put("/v1/catalog/register", {**node, "Service": service, "Check": check})


def single(method: str, keys: int, value_bytes: int, number: int) -> Iterator[bytes]:
    """Yield requests for single random keys, using ``number`` as the seed.

    Values are random too. Otherwise most writes to a small store would change nothing, which is
    cheaper.
    """
    rng = Random(number)
    for _ in range(_OPERATIONS):
        body = rng.randbytes(value_bytes) if method == "PUT" else b""
        head = f"{method} /v1/kv/big/{rng.randrange(keys):08} HTTP/1.1\r\nHost: localhost\r\n"
        yield head.encode() + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)


def leader_port(cluster: LargeKvnode) -> int:
    return cluster.http_ports[cluster.leader()]


def compare_costs(clusters: dict[LargeKvnode, int], value_bytes: int) -> dict[str, float]:
    """Return the first cluster's CPU time per put and get, in microseconds and relative to the second
    cluster.

    ``clusters`` maps each cluster to its number of keys. They alternate because the machine's speed
    varies.
    """
    costs: dict[str, float] = {}
    for first, (method, proof) in enumerate(_PROOFS.items(), 1):
        before = {cluster: sum(cluster.cpu_s()) for cluster in clusters}
        for number in range(first * _ROUNDS, (first + 1) * _ROUNDS):
            for cluster, keys in clusters.items():
                requests = single(method, keys, value_bytes, number)
                load(leader_port(cluster), requests, proof, timeout_s=_TIMEOUT_S)
        if method == "PUT":
            for cluster in clusters:
                wait_until_idle(cluster)  # charge compaction to the puts, not to the gets
        spent, baseline = (sum(cluster.cpu_s()) - before[cluster] for cluster in clusters)
        costs[f"{method.lower()}_us"] = round(spent / _ROUNDS / _OPERATIONS * 1e6)
        costs[f"{method.lower()}_ratio"] = round(spent / baseline, 2)
    return costs


def wait_until_idle(cluster: LargeKvnode) -> None:
    """Wait until compaction has finished, so that it does not distort the next measurement."""
    deadline = time.monotonic() + _READY_S
    while time.monotonic() < deadline:
        before = sum(cluster.cpu_s())
        time.sleep(1.0)
        if sum(cluster.cpu_s()) - before < _IDLE_CORES:
            return
    progress("  the nodes are still busy, which will inflate the next results")


def curl(*arguments: str) -> None:
    done = subprocess.run(
        ["curl", "--silent", "--show-error", "--fail-with-body", *arguments],
        capture_output=True, text=True, timeout=_TIMEOUT_S, check=False,
    )  # fmt: skip
    if done.returncode:
        raise HarnessError(f"curl: {done.stderr.strip()} {done.stdout[:200]}")


def list_all(port: int, prefix: str) -> None:
    """Read all entries under a prefix in pages, because a response is limited to 64 MiB."""
    connection = HTTPConnection("127.0.0.1", port, timeout=_TIMEOUT_S)
    after: str | None = ""
    with closing(connection):
        while after is not None:
            connection.request("GET", f"/v1/kv/{prefix}?recurse&limit={_PAGE}&after={after}")
            response = connection.getresponse()
            body = response.read()
            if response.status != 200:
                raise HarnessError(
                    f"list request failed with status {response.status}: {body[:200]!r}"
                )
            after = response.headers["X-Kvnode-Next-After"]


async def write_steadily(port: int, per_second: int, path: str, value_bytes: int) -> None:
    """Write random values to 100 keys in rotation, one request at a time, at a steady rate."""
    client, rng, began = await Client(port).open(), Random(0), time.monotonic()
    number = 0
    while time.monotonic() < began + _STEADY_S:
        await client.request("PUT", f"{path}{number % 100}", rng.randbytes(value_bytes))
        number += 1
        await asyncio.sleep(began + number / per_second - time.monotonic())
    client.close()


async def follow_together(port: int) -> None:
    """Have many clients watch one prefix that changes 50 times per second."""

    async def follow(client: Client) -> None:
        index = "1"
        while True:
            headers, _ = await client.request("GET", f"/v1/kv/followed/?recurse&index={index}")
            index = headers["x-consul-index"]

    clients = [await Client(port).open() for _ in range(_FOLLOWERS)]
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(follow(client)) for client in clients]
        await write_steadily(port, 50, "/v1/kv/followed/", 100)
        for task, client in zip(tasks, clients, strict=True):
            task.cancel()
            client.close()


def puts(prefix: str, count: int, query: str = "") -> Iterator[bytes]:
    """Yield requests that each write one small key."""
    return (put(f"/v1/kv/{prefix}{number}{query}", "v" * 98) for number in range(count))


def until_expired(url: str, prefix: str) -> None:
    deadline = time.monotonic() + _READY_S
    while json.loads(call("GET", f"{url}/v1/kv/{prefix}?keys&limit=1")):
        if time.monotonic() > deadline:
            raise HarnessError(f"{prefix} has not expired within {_READY_S:.0f} s")
        time.sleep(0.1)


def long_turns(cluster: LargeKvnode) -> Iterator[str]:
    """Yield the 12 longest event-loop stalls from the nodes' logs."""
    lines = [
        json.loads(line)
        for log in cluster.directory.glob("*.log")
        for line in log.read_text().splitlines()
        if "loop_turn_was_long" in line
    ]
    for line in sorted(lines, key=lambda line: -line["processor_seconds"])[:12]:
        yield f"{line['processor_seconds']} s of {line['seconds']}, {line['cause']}: {line['doing']}"


def until_ready(url: str) -> None:
    deadline = time.monotonic() + _READY_S
    while time.monotonic() < deadline:
        try:
            call("GET", f"{url}/health/ready", timeout_s=1.0)
        except OSError:
            time.sleep(0.05)
        else:
            return
    raise HarnessError(f"{url} was not ready within {_READY_S:.0f} s")


def many_clients(cluster: LargeKvnode, port: int, watchers: Sequence[int]) -> list[Step]:
    """Run the steps with many watchers, and the step with one high-volume writer."""
    steps: list[Step] = []
    url, path = f"http://127.0.0.1:{port}", "/v1/kv/watched"
    for count in watchers:
        call("PUT", url + path, b"old")
        with observed(cluster, f"wake {count:,} watchers", steps):
            time_wakeup(url, f"{path}?raw", Request("PUT", path, b"new"), count)
    load(port, puts("followed/", 100), "true", timeout_s=_TIMEOUT_S)
    with observed(cluster, f"{_FOLLOWERS:,} clients follow a list", steps):
        asyncio.run(follow_together(port))
    with observed(cluster, "one client writes 10 MB/s", steps):
        asyncio.run(write_steadily(port, 20, "/v1/kv/large/", 500_000))
    return steps


def many_rows(cluster: LargeKvnode, port: int, url: str) -> list[Step]:
    """Run the steps in which a small request affects many rows."""
    steps: list[Step] = []
    call("PUT", f"{url}/v1/kv/mark", b"x")
    index = json.loads(call("GET", f"{url}/v1/kv/mark"))[0]["ModifyIndex"]
    session = json.loads(call("PUT", f"{url}/v1/session/create", b'{"LockDelay": "1s"}'))["ID"]
    load(port, locks(session), "Results", timeout_s=_TIMEOUT_S)
    with observed(cluster, "watch all keys from an old index", steps):
        call("GET", f"{url}/v1/kv/big/?keys&limit=1&index={index}&wait=3s")
    with observed(cluster, f"read {_LOCKS:,} keys in a transaction", steps):
        call("PUT", f"{url}/v1/txn", b'[{"KV": {"Verb": "get-tree", "Key": "held/"}}]')
    with observed(cluster, f"end a session with {_LOCKS:,} locks", steps):
        call("PUT", f"{url}/v1/session/destroy/{session}", timeout_s=_TIMEOUT_S)
    load(port, services(), "true", timeout_s=_TIMEOUT_S)
    with observed(cluster, f"remove a node with {_SERVICES:,} services", steps):
        call("PUT", f"{url}/v1/catalog/deregister", b'{"Node": "many"}', timeout_s=_TIMEOUT_S)
    load(port, puts("timed/", _COPIED, "?ttl=5s"), "true", timeout_s=_TIMEOUT_S)
    with observed(cluster, f"move {_COPIED:,} keys, which then expire", steps):
        call("PUT", f"{url}/v1/kv/moved/?move=timed/&recurse")
        until_expired(url, "moved/")
    return steps


def measure_costs(cluster: LargeKvnode, keys: int, options: argparse.Namespace) -> dict[str, float]:
    """Compare a filled cluster with a new one of `_BASELINE_KEYS` keys, and measure its memory usage."""
    size: int = options.value_bytes
    wait_until_idle(cluster)
    with running(LargeKvnode, options.data_dir) as few:
        requests = transactions(_BASELINE_KEYS, size, _HISTORY)
        load(leader_port(few), requests, "Results", timeout_s=_TIMEOUT_S)
        wait_until_idle(few)
        costs = compare_costs({cluster: keys, few: _BASELINE_KEYS}, size)
    memory_kib = max(each.memory().resident for each in cluster.processes)
    return {"keys": keys, **costs, "memory_mib": round(memory_kib / 1024)}


def measure(cluster: LargeKvnode, keys: int, options: argparse.Namespace) -> dict[str, Any]:
    """Fill a fresh cluster and run every step once."""
    leader = cluster.leader()
    port, url = cluster.http_ports[leader], cluster.url(leader)
    size: int = options.value_bytes
    steps: list[Step] = []
    archive = cluster.directory / "archive.snap"
    with observed(cluster, "write all keys", steps):
        load(port, transactions(keys, size, _HISTORY), "Results", timeout_s=_TIMEOUT_S)
    if options.costs_only:
        return measure_costs(cluster, keys, options) | {"steps": [asdict(steps[0])]}
    wait_until_idle(cluster)
    with observed(cluster, f"{_CONCURRENT_CLIENTS:,} clients get and put scattered keys", steps):
        for number, (method, proof) in enumerate(reversed(_PROOFS.items())):
            requests = single(method, keys, size, number)
            load(port, requests, proof, connections=_CONCURRENT_CLIENTS, timeout_s=_TIMEOUT_S)
    costs = measure_costs(cluster, keys, options)
    with observed(cluster, "list with values", steps):
        list_all(port, "big/")
    with observed(cluster, "save a snapshot", steps):
        curl("--output", str(archive), f"{url}/v1/snapshot")
    with observed(cluster, "restore it", steps):
        curl("--request", "PUT", "--data-binary", f"@{archive}", f"{url}/v1/snapshot")
    steps += many_clients(cluster, port, options.watchers)
    steps += many_rows(cluster, port, url)
    follower = (cluster.leader() + 1) % NODES
    began = time.monotonic()
    cluster.restart(follower)
    until_ready(cluster.url(follower))
    restart_s = round(time.monotonic() - began, 2)
    with observed(cluster, "delete all keys", steps):
        curl("--request", "DELETE", f"{url}/v1/kv/big/?recurse")
        call("GET", f"{url}/v1/kv/big/?keys&limit=1")
    load(port, transactions(keys, size), "Results", timeout_s=_TIMEOUT_S)
    wait_until_idle(cluster)
    with observed(cluster, "replace them in a transaction", steps):
        ops = [{"Verb": "delete-tree", "Key": "big/"}, {"Verb": "set", "Key": "big/00000000"}]
        body = json.dumps([{"KV": op} for op in ops]).encode()
        call("PUT", f"{url}/v1/txn", body, timeout_s=_TIMEOUT_S)
    for line in long_turns(cluster):
        progress(f"  {line}")
    return costs | {"restart_s": restart_s, "steps": [asdict(step) for step in steps]}


# --- the tables ------------------------------------------------------------------------------------------


def show(found: Sequence[dict[str, Any]]) -> str:
    """Return two Markdown tables: the costs by number of keys, and the results of the steps."""
    lines = [
        f"| keys | put, CPU µs | ratio to {_BASELINE_KEYS:,} keys "
        "| get, CPU µs | ratio | memory MiB | restart s |",
        "|---:|---:|---:|---:|---:|---:|---:|",
    ]
    for each in found:
        names = ("put_us", "put_ratio", "get_us", "get_ratio", "memory_mib", "restart_s")
        row = [each.get(name, "-") for name in names]
        lines.append(f"| {each['keys']:,} | " + " | ".join(map(str, row)) + " |")
    lines += [
        "",
        "| keys | during | took s | slowest health ms | write ms | read ms | sync ms | most MiB | failed "
        "| elections | turns over 10 ms |",
        "|---:|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|",
    ]
    for each in found:
        for step in each["steps"]:
            slowest = " | ".join(
                str(step["slowest_ms"].get(kind, "-")) for kind in ("live", "write", "read", "sync")
            )
            took = f"failed after {step['took_s']}" if step["error"] else step["took_s"]
            names = ("peak_mib", "failed", "elections", "long_turns")
            counts = " | ".join(str(step[name]) for name in names)
            lines.append(f"| {each['keys']:,} | {step['name']} | {took} | {slowest} | {counts} |")
    return "\n".join(lines)


def numbers(text: str) -> list[int]:
    return [number for number in map(int, text.split(",")) if number]


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    started = datetime.now(UTC).strftime("%Y-%m-%dT%H%M%SZ")
    parser.add_argument("--keys", type=numbers, default="1000,10000,100000")
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--watchers", type=numbers, default="10,10000", help="0 skips this step")
    parser.add_argument("--costs-only", action="store_true", help="measure only puts and gets")
    parser.add_argument("--data-dir", type=Path, default=ROOT / ".cache/bench")
    parser.add_argument(
        "--json", type=Path, default=ROOT / f"benchmarks/results/scale-{started}.json"
    )
    options = parser.parse_args(argv)
    raise_file_limit()
    found: list[dict[str, Any]] = []
    for keys in options.keys:
        progress(f"{keys:,} keys")
        try:
            with running(LargeKvnode, options.data_dir) as cluster:
                found.append(measure(cluster, keys, options))
        except (HarnessError, OSError) as error:
            progress(f"FAILED {error}")
            return 1
    options.json.parent.mkdir(parents=True, exist_ok=True)
    options.json.write_text(json.dumps(found, indent=2))
    print(show(found))
    return int(any(step["error"] for each in found for step in each["steps"]))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
