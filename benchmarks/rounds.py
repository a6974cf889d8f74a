"""Takes and verifies the measurements of a cell, with one system under load at a time."""

import os
import sys
import time
from collections.abc import Iterator, Sequence
from itertools import count

from benchmarks import loads
from benchmarks.processes import HarnessError, machine_busy_s
from benchmarks.stats import Cell, Sample
from benchmarks.systems import Cluster

_STARTED = time.monotonic()
_SERIALS = count(1)
_IDLE_CORES = 0.3
_IDLE_POLL_S = 0.03
_IDLE_POLLS_MAX = 30


def progress(text: str) -> None:
    """Print a progress message to stderr, prefixed with the elapsed seconds."""
    print(f"{time.monotonic() - _STARTED:6.1f} {text}", file=sys.stderr, flush=True)


def in_turn(clusters: Sequence[Cluster], number: int) -> list[Cluster]:
    """Return the clusters in the order of round ``number``. Each round begins with the next one."""
    first = number % len(clusters)
    return [*clusters[first:], *clusters[:first]]


def measure_cell(
    clusters: Sequence[Cluster], cell: Cell, rounds: int, seconds: float
) -> Iterator[Sample | str]:
    """Yield a sample for each round and cluster, or the reason why the measurement is void."""
    for number in range(rounds):
        serial = next(_SERIALS)
        for cluster in in_turn(clusters, number):
            name = f"{cell.suite}, {cell.load}, {cell.connections} connections, {cluster.name}"
            try:
                sample = _measure(cluster, cell, number, serial, seconds)
            except (HarnessError, OSError) as error:
                progress(f"VOID {name}: {error}")
                yield f"{name}: {error}"
            else:
                progress(f"{name}: {sample.per_s:,.0f}/s, {sample.cpu_us:,.0f} µs")
                yield sample


def _measure(cluster: Cluster, cell: Cell, number: int, serial: int, seconds: float) -> Sample:
    leader = cluster.leader()
    generate = cluster.prepare(cell.load, leader, serial)
    _take_peak_mib(cluster)
    started, busy_s, client_s = time.monotonic(), machine_busy_s(), _own_cpu_s()
    nodes_s = [sum(cluster.cpu_s())]  # before connecting, at the start, and at the end
    result = generate(
        connections=cell.connections,
        seconds=seconds,
        on_start=lambda: nodes_s.append(sum(cluster.cpu_s())),
    )
    wait_until_idle(cluster)
    nodes_s.append(sum(cluster.cpu_s()))
    client_s = _own_cpu_s() - client_s
    other_s = max(0.0, machine_busy_s() - busy_s - (nodes_s[2] - nodes_s[0]) - client_s)
    other_cores = other_s / (time.monotonic() - started)
    verify_leader(cluster, leader)
    if cell.load == "put":
        verify_written(cluster.values(leader), serial, result.responses, cell.connections)
    return Sample(
        cell=cell,
        system=cluster.name,
        round=number,
        per_s=result.responses / result.seconds,
        p50_ms=result.p50_ms,
        p99_ms=result.p99_ms,
        cpu_us=(nodes_s[2] - nodes_s[1]) / result.responses * 1e6,
        client_cpu_us=client_s / result.responses * 1e6,
        other_cores=other_cores,
        memory_mib=_take_peak_mib(cluster),
    )


def _take_peak_mib(cluster: Cluster) -> float:
    return max(process.take_peak_kib() for process in cluster.processes) / 1024


def _own_cpu_s() -> float:
    """Return the CPU time of this process and of its children that have exited."""
    return sum(os.times()[:4])


def wait_until_idle(cluster: Cluster) -> None:
    """Wait for deferred work such as compaction, so that it is not charged to the next measurement."""
    for _ in range(_IDLE_POLLS_MAX):
        before = sum(cluster.cpu_s())
        time.sleep(_IDLE_POLL_S)
        if sum(cluster.cpu_s()) - before < _IDLE_CORES * _IDLE_POLL_S:
            return


def verify_leader(cluster: Cluster, leader: int) -> None:
    """Raise `HarnessError` unless the node ``leader`` still leads."""
    if cluster.leader() != leader:
        raise HarnessError("the leader changed during the measurement")


def verify_written(values: Sequence[bytes], serial: int, acknowledged: int, in_flight: int) -> None:
    """Raise `HarnessError` if fewer keys have the values of round ``serial`` than were written."""
    tag = loads.tag(serial)
    written = sum(value.startswith(tag) for value in values)
    if written < min(acknowledged, loads.KEYS - in_flight):
        raise HarnessError(f"{acknowledged} writes were acknowledged, but {written} keys changed")
