"""Measures how long a follower of kvnode and of etcd takes to catch up from a snapshot of the same data.

    python benchmarks/catch_up.py --mib 700

In each round, a follower is down until the others have compacted their logs. The time runs from the start of
its process until it serves a linearizable read. It is empty in the first round, and has old data afterwards.
"""

import argparse
import json
import statistics
import sys
import tempfile
import time
from base64 import b64decode
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loader import load
from benchmarks.loads import Request, b64
from benchmarks.processes import HarnessError
from benchmarks.systems import NODES, Etcd, Kvnode, running
from tests.support.values import KINDS, value

Batch = list[tuple[str, bytes]]
TIMEOUT_S = 1800.0
COMPACTION_TIMEOUT_S = 60.0
SMALL_WRITES = 6500
"""More than etcd's 5,000 retained entries plus its snapshot interval."""


class KvnodeCluster(Kvnode):
    proof, snapshot_event = '"Errors":null', "snapshot_loaded"
    compaction_event = "log_compacted"
    log_hold_s = 2.0

    def _argv(self, node: int) -> Sequence[str]:
        return [*super()._argv(node), "--log-entries-max=1000"]

    def transaction(self, batch: Batch) -> Request:
        sets = [{"KV": {"Verb": "set", "Key": key, "Value": b64(data)}} for key, data in batch]
        return Request("PUT", "/v1/txn", json.dumps(sets).encode())

    def get(self, node: int, key: str) -> bytes:
        return b64decode(self.request(node, "GET", f"/v1/kv/{key}?consistent")[0]["Value"])


class EtcdCluster(Etcd):
    proof, snapshot_event = '"succeeded":true', "restored snapshot"
    compaction_event = "saved snapshot"
    log_hold_s = 31.0
    """etcd does not compact its log for 30 s after it has sent a snapshot."""

    def _argv(self, node: int) -> Sequence[str]:
        return [*super()._argv(node), "--snapshot-count=1000", f"--quota-backend-bytes={8 << 30}"]

    def transaction(self, batch: Batch) -> Request:
        puts = [{"request_put": {"key": b64(k.encode()), "value": b64(v)}} for k, v in batch]
        return Request("POST", "/v3/kv/txn", json.dumps({"success": puts}).encode())

    def get(self, node: int, key: str) -> bytes:
        rows = self.request(node, "POST", "/v3/kv/range", {"key": b64(key.encode())})["kvs"]
        return b64decode(rows[0]["value"])


def measure(cluster: KvnodeCluster | EtcdCluster, batches: Iterable[Batch]) -> float:
    """Write the batches while a follower is down, and return the seconds that it takes to catch up."""
    leader = cluster.leader()
    follower, marker = (leader + 1) % NODES, b"%d" % time.monotonic_ns()
    cluster.processes[follower].stop()
    leader_log = cluster.processes[leader].log
    compactions = leader_log.read_text().count(cluster.compaction_event)
    for part, connections in ((batches, 4), ([[("marker", marker)]] * SMALL_WRITES, 32)):
        requests = (cluster.transaction(batch).encode("") for batch in part)
        port = cluster.http_ports[leader]
        load(port, requests, cluster.proof, connections=connections, timeout_s=TIMEOUT_S)
    log = cluster.processes[follower].log
    snapshots = log.read_text().count(cluster.snapshot_event)
    deadline = time.monotonic() + COMPACTION_TIMEOUT_S
    while leader_log.read_text().count(cluster.compaction_event) == compactions:
        if time.monotonic() > deadline:
            raise HarnessError(f"{cluster.name} did not compact its log")
        time.sleep(0.1)
    time.sleep(2)  # kvnode compacts its log once a second
    began = time.monotonic()
    cluster.restart(follower)
    while time.monotonic() - began < TIMEOUT_S:
        cluster.processes[follower].check_alive()
        with suppress(OSError):
            if cluster.get(follower, "marker") != marker:
                raise HarnessError(f"{cluster.name} served an outdated value")
            took_s = time.monotonic() - began
            if log.read_text().count(cluster.snapshot_event) == snapshots:
                raise HarnessError(f"{cluster.name} caught up without a snapshot")
            return took_s
        time.sleep(0.02)
    raise HarnessError(f"{cluster.name} did not catch up within {TIMEOUT_S:.0f} s")


def data(kind: str, mib: int, value_bytes: int) -> Iterable[Batch]:
    """Yield the keys in transactions that both systems accept."""
    step = max(1, min(64, 256_000 // value_bytes))
    for first in range(0, (mib << 20) // value_bytes, step):
        yield [(f"data/{n:09}", value(kind, value_bytes, n)) for n in range(first, first + step)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--mib", type=int, default=700, help="total size of the values")
    parser.add_argument("--value-bytes", type=int, default=4000)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--data-dir", type=Path, default=Path(tempfile.gettempdir()))
    options = parser.parse_args()
    print("| Values | System | Median | Rounds |\n|---|---|---|---|")
    for kind in options.kinds:
        for system in (KvnodeCluster, EtcdCluster):
            with running(system, options.data_dir) as cluster:
                times = [measure(cluster, data(kind, options.mib, options.value_bytes))]
                for _ in range(options.rounds - 1):
                    time.sleep(cluster.log_hold_s)
                    times.append(measure(cluster, ()))
            rounds = ", ".join(f"{each:.1f}" for each in times)
            name, median = f"{system.name} {system.version()}", statistics.median(times)
            print(f"| {options.mib} MiB, {kind} | {name} | {median:.1f} s | {rounds} |", flush=True)


if __name__ == "__main__":
    main()
