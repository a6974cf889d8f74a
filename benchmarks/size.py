"""Measure a cluster with very many keys, or with a very large catalog.

    python benchmarks/size.py [--keys 10000000] [--hosts 10000 --instances 172000] [--nodes 3]

The data is restored from a generated snapshot. The script prints the memory of the largest node, the time
from a write or a check's change to its watchers, and the time until a killed node serves a linearizable read.
"""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from statistics import median

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loader import load
from benchmarks.loads import Request, value
from benchmarks.processes import HarnessError
from benchmarks.rounds import progress
from benchmarks.systems import ROOT, Kvnode, call, running
from benchmarks.watchers import time_wakeup
from kvnode.server.api.backup.archive import ArchiveMeta, write_container
from kvnode.server.api.backup.archive.state import KV, REGISTER, Fields, pack, write_record

_INDEXES: Fields = {b"CreateIndex": 1, b"ModifyIndex": 1}
_SERVICE_SIZES = (100, 2000)
"""The instances of an ordinary service, and of the first one."""
_WATCHERS = 100
_CHANGES = 5
_GETS = 20_000
_TIMEOUT_S = 3600


def key(number: int) -> str:
    return f"app/{number:010}"


def service(instance: int) -> str:
    ordinary, first = _SERVICE_SIZES
    return f"svc{0 if instance < first else instance // ordinary}"


def records(options: argparse.Namespace) -> Iterator[bytes]:
    """Yield the records of a snapshot. Every instance has one passing check."""
    yield pack({b"LastIndex": 1})
    for host in range(options.hosts):
        address = f"10.0.{host // 256 % 256}.{host % 256}"
        node: Fields = {b"Node": f"host{host}", b"Address": address, **_INDEXES}
        yield write_record(REGISTER, node)
        for number in range(host, options.instances, options.hosts):
            name = f"i{number}"
            instance = {b"ID": name, b"Service": service(number), b"Port": 80, b"Tags": ["a", "b"]}
            check = {b"Node": f"host{host}", b"CheckID": name, b"Name": "up", b"Status": "passing"}
            check |= {b"ServiceID": name, b"ServiceName": service(number)}
            yield write_record(REGISTER, {**node, b"Service": {**instance, **_INDEXES}})
            yield write_record(REGISTER, {**node, b"Check": {**check, **_INDEXES}})
    for number in range(options.keys):
        yield write_record(KV, {b"Key": key(number), b"Value": value(number, 0, 32), **_INDEXES})


def restore(cluster: Kvnode, options: argparse.Namespace) -> None:
    state, archive = cluster.directory / "state.bin", cluster.directory / "archive.snap"
    with state.open("w+b") as plain, archive.open("wb") as packed:
        plain.writelines(records(options))
        meta = ArchiveMeta("1-1-1", 1, 1, (), plain.tell())
        plain.seek(0)
        packed.writelines(write_container(meta, iter(lambda: plain.read(1 << 20), b"")))
    state.unlink()
    progress(f"restoring {archive.stat().st_size >> 20} MiB")
    began, url = time.monotonic(), f"{cluster.url(cluster.leader())}/v1/snapshot"
    upload = ["curl", "--silent", "--show-error", "--fail-with-body", "-T", str(archive), url]
    subprocess.run(upload, check=True, timeout=_TIMEOUT_S)
    report(cluster, f"restore: {time.monotonic() - began:.0f} s")


def report(cluster: Kvnode, result: str) -> None:
    """Print a result with the memory of the largest node, now and at its peak since the last result."""
    now = max(process.memory().resident for process in cluster.processes) >> 10
    peak = max(process.take_peak_kib() for process in cluster.processes) >> 10
    print(f"{result}; {now} MiB, peak {peak} MiB", flush=True)


def watch(cluster: Kvnode, what: str, path: str, changes: Iterator[Request]) -> None:
    """Report the time from a write until the last watcher on a follower has its response."""
    url = cluster.url((cluster.leader() + 1) % cluster.nodes)
    times = [
        time_wakeup(url, path, change, _WATCHERS) * 1000 for change in islice(changes, _CHANGES)
    ]
    report(cluster, f"{_WATCHERS} watchers of {what}: {median(times):.0f} ms, max {max(times):.0f}")


def failing_checks(first: int, hosts: int) -> Iterator[Request]:
    for number in range(first, first + _CHANGES):
        check = {"CheckID": f"i{number}", "Name": "up", "ServiceID": f"i{number}"}
        body = {"Node": f"host{number % hosts}", "SkipNodeUpdate": True}
        document = {**body, "Check": {**check, "Status": "critical"}}
        yield Request("PUT", "/v1/catalog/register", json.dumps(document).encode())


def new_tags() -> Iterator[Request]:
    """Yield registrations that each add an instance with a new tag to one of the small services."""
    for number in range(_CHANGES):
        name = f"new{number}"
        instance = {"ID": name, "Service": service(_SERVICE_SIZES[1]), "Tags": [name]}
        document = {"Node": "host0", "SkipNodeUpdate": True, "Service": instance}
        yield Request("PUT", "/v1/catalog/register", json.dumps(document).encode())


def measure_keys(cluster: Kvnode, keys: int) -> None:
    port = cluster.http_ports[cluster.leader()]
    paths = [f"/v1/kv/{key(number * 2_654_435_761 % keys)}" for number in range(2 * _GETS)]
    for method, some, proof in (("GET", paths[::2], "Value"), ("PUT", paths[1::2], "true")):
        before = sum(cluster.cpu_s())
        requests = (Request(method, path, b"new" * (method == "PUT")).encode() for path in some)
        load(port, requests, proof, timeout_s=_TIMEOUT_S)
        cpu_us = (sum(cluster.cpu_s()) - before) / _GETS * 1e6
        report(cluster, f"{method} of scattered keys: {cpu_us:.0f} µs of CPU time")
    puts = (Request("PUT", paths[0], b"%d" % number) for number in range(_CHANGES))
    watch(cluster, "a key", paths[0] + "?raw", puts)


def measure_catalog(cluster: Kvnode, hosts: int) -> None:
    for size, first in zip(_SERVICE_SIZES, (_SERVICE_SIZES[1], 0), strict=True):
        path = f"/v1/health/service/{service(first)}?passing"
        watch(cluster, f"{size} instances", path, failing_checks(first, hosts))
    measure_first_reads(cluster, 0)
    watch(cluster, "the service names", "/v1/catalog/services?", new_tags())


def measure_first_reads(cluster: Kvnode, node: int) -> None:
    process = cluster.processes[node]
    for path in ("catalog/services", "catalog/nodes", "health/state/critical"):
        began, cpu_s = time.monotonic(), process.cpu_s()
        call("GET", f"{cluster.url(node)}/v1/{path}", timeout_s=_TIMEOUT_S)
        took_s, cpu_s = time.monotonic() - began, process.cpu_s() - cpu_s
        report(cluster, f"{path}: {took_s:.2f} s, {cpu_s:.2f} s of CPU time")


def measure_restart(cluster: Kvnode) -> int:
    """Restart a node after SIGKILL, and return its number."""
    node = (cluster.leader() + 1) % cluster.nodes
    cluster.processes[node].stop(grace_s=0)
    began = time.monotonic()
    cluster.restart(node)
    while time.monotonic() < began + _TIMEOUT_S:
        cluster.processes[node].check_alive()
        try:
            call("GET", f"{cluster.url(node)}/v1/kv/?keys&limit=1&consistent")
        except OSError:
            time.sleep(0.05)
        else:
            report(cluster, f"restart: {time.monotonic() - began:.1f} s")
            return node
    raise HarnessError("the restarted node does not serve reads")


def main(argv: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--keys", type=int, default=0, help="keys with 32-byte values")
    parser.add_argument("--hosts", type=int, default=0, help="nodes in the catalog")
    parser.add_argument("--instances", type=int, default=172_000)
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=3, help="nodes in the cluster")
    parser.add_argument("--data-dir", type=Path, default=ROOT / ".cache/bench")
    options = parser.parse_args(argv)
    if not options.keys and not options.hosts:
        parser.error("pass --keys or --hosts")

    class Sized(Kvnode):
        nodes = options.nodes

    with running(Sized, options.data_dir) as cluster:
        restore(cluster, options)
        if options.keys:
            measure_keys(cluster, options.keys)
        if options.hosts:
            measure_catalog(cluster, options.hosts)
        restarted = measure_restart(cluster)
        if options.hosts:
            measure_first_reads(cluster, restarted)


if __name__ == "__main__":
    main(sys.argv[1:])
