"""Runs and verifies the measurements of each cell, with one system under load at a time."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from itertools import count, product
from pathlib import Path
from typing import Any

from benchmarks import workload
from benchmarks.loader import load
from benchmarks.processes import HarnessError, machine_busy_s
from benchmarks.stats import Cell, Sample
from benchmarks.systems import NODES, Cluster, running
from benchmarks.wrk import WrkResult, run_wrk, void_reason

_STARTED = time.monotonic()
WORKLOADS = ("put", "get")
WARM_UP_S = 1
SETTLE_S = 3.0
LOAD_TIMEOUT_S = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The parsed command-line options of `run.py`."""

    systems: tuple[str, ...]
    only: tuple[str, ...]
    targets: tuple[str, ...]
    connections: tuple[int, ...]
    seconds: int
    rounds: int
    keys: int
    memory_keys: int
    idle_peers: str
    by_lease: bool
    data_dir: Path
    json: Path


def say(text: str) -> None:
    """Print a progress message to stderr, prefixed with the elapsed seconds."""
    print(f"{time.monotonic() - _STARTED:6.1f} {text}", file=sys.stderr, flush=True)


@dataclass(slots=True)
class Run:
    """The clusters of one benchmark run, and the results so far."""

    options: Options
    clusters: list[Cluster]
    failures: list[str]
    measurements: list[dict[str, Any]] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)
    _serials: Iterator[int] = field(default_factory=lambda: count(1))
    _seeds: dict[str, int] = field(default_factory=dict)
    """The serial in the tags of each system's seeded keys. A put workload removes the system's entry."""

    def idle_cpu_percent(self) -> dict[str, float]:
        """Return the idle CPU usage of each cluster, summed over its nodes, in percent of one core."""
        time.sleep(SETTLE_S)  # wait for elections and initial compactions
        before = {cluster.name: sum(cluster.cpu_s()) for cluster in self.clusters}
        time.sleep(SETTLE_S)
        return {
            cluster.name: round((sum(cluster.cpu_s()) - before[cluster.name]) / SETTLE_S * 100, 2)
            for cluster in self.clusters
        }

    @contextmanager
    def only_running(self, cluster: Cluster) -> Iterator[None]:
        """Pause the other clusters during the block if ``--idle-peers=stop``. They hold elections on
        resuming.
        """
        others = [other for other in self.clusters if other is not cluster]
        if self.options.idle_peers == "run":
            yield
            return
        for other in others:
            other.pause()
        try:
            yield
        finally:
            for other in others:
                other.resume()
            for other in others:
                other.leader()

    def measure_cell(self, cell: Cell) -> None:
        """Warm up each system with every response checked, then run the rounds.

        A system that fails is skipped for the rest of the cell, and the error is added to ``failures``.
        """
        answer_bytes: dict[str, float] = {}
        for cluster in self.clusters:
            with self._noting_failure(cluster, cell), self.only_running(cluster):
                answer_bytes[cluster.name] = self._warm_up(cluster, cell)
        for number in range(self.options.rounds):
            iteration = number % len(self.clusters)  # rotate the order in each round
            for cluster in self.clusters[iteration:] + self.clusters[:iteration]:
                expected = answer_bytes.pop(cluster.name, None)
                if expected is None:
                    continue
                with self._noting_failure(cluster, cell), self.only_running(cluster):
                    self._measure(cluster, cell, number, expected)
                    answer_bytes[cluster.name] = expected

    @contextmanager
    def _noting_failure(self, cluster: Cluster, cell: Cell) -> Iterator[None]:
        try:
            yield
        except (HarnessError, OSError) as error:
            self.failures.append(f"{cluster.name} {'/'.join(map(str, cell))}: {error}")
            say(f"FAILED {self.failures[-1]}")

    def _warm_up(self, cluster: Cluster, cell: Cell) -> float:
        """Run once with every response checked, and return the mean response size in bytes."""
        if cell.workload == "get":
            self._seed(cluster)
        result, _ = self._drive(cluster, cell, WARM_UP_S, check=True)
        if problem := void_reason(result, cell.connections, None):
            raise HarnessError(problem)
        return result.answer_bytes

    def _seed(self, cluster: Cluster) -> None:
        """Write all keys with one known tag, unless they are still seeded."""
        if cluster.name in self._seeds:
            return
        serial = next(self._serials)
        requests = workload.seed_requests(cluster.dialect, self.options.keys, serial)
        port = cluster.http_ports[cluster.leader()]
        load(port, requests, cluster.dialect.put_proof, timeout_s=LOAD_TIMEOUT_S)
        self._seeds[cluster.name] = serial

    def _replay(self, cluster: Cluster, cell: Cell) -> tuple[workload.Replay, int]:
        """Return the requests for a cell, and the serial in their values' tags."""
        if cell.workload == "get":
            serial = self._seeds[cluster.name]
            return workload.get_replay(cluster.dialect, self.options.keys, serial), serial
        self._seeds.pop(cluster.name, None)
        serial = next(self._serials)
        return workload.put_replay(cluster.dialect, self.options.keys, serial), serial

    def _drive(
        self, cluster: Cluster, cell: Cell, seconds: int, *, check: bool
    ) -> tuple[WrkResult, int]:
        """Run wrk; return its result and the serial of the values that it wrote or read."""
        ports = cluster.http_ports
        if cell.target == "leader":
            ports = [ports[cluster.leader()]]
        replay, serial = self._replay(cluster, cell)
        result = run_wrk(ports, replay, connections=cell.connections, seconds=seconds, check=check)
        return result, serial

    def _measure(self, cluster: Cluster, cell: Cell, number: int, answer_bytes: float) -> None:
        """Run one measurement, verify it and record it."""
        leader = cluster.leader()
        busy, clock, own = machine_busy_s(), time.monotonic(), time.process_time()
        ours = sum(sum(each.cpu_s()) for each in self.clusters)
        cpu = cluster.cpu_s()
        result, serial = self._drive(cluster, cell, self.options.seconds, check=False)
        cpu = [after - before for before, after in zip(cpu, cluster.cpu_s(), strict=True)]
        ours = sum(sum(each.cpu_s()) for each in self.clusters) - ours
        own = time.process_time() - own
        foreign = machine_busy_s() - busy - ours - own - result.client_cpu_s
        wall = time.monotonic() - clock
        void = void_reason(result, cell.connections, answer_bytes)
        if void is None and cluster.leader() != leader:
            void = "the leader changed during the measurement"
        if void is None and cell.workload == "put":
            void = self._missing_writes(cluster, cell, result, serial)
        sample = Sample(
            cell=cell,
            system=cluster.name,
            round=number,
            per_s=result.per_s,
            p50_ms=result.p50_us / 1e3,
            p99_ms=result.p99_us / 1e3,
            cpu_us=sum(cpu) / max(1, result.requests) * 1e6,
            foreign_cpu=max(0.0, foreign) / wall,
            void=void,
        )
        self.samples.append(sample)
        extra = {"leader": leader, "cpu_s": cpu, "wrk": asdict(result)}
        self.measurements.append({**asdict(sample), "cell": cell._asdict(), **extra})
        say(
            f"  {cell.workload} {cell.target} c={cell.connections} round {number + 1} "
            f"{cluster.name:7} {sample.per_s:9,.0f}/s p50 {sample.p50_ms:7.2f} ms "
            f"p99 {sample.p99_ms:7.2f} ms{f'  VOID {void}' if void else ''}"
        )

    def _missing_writes(
        self, cluster: Cluster, cell: Cell, result: WrkResult, serial: int
    ) -> str | None:
        """Read all keys back. Return a description if acknowledged writes are missing, else None."""
        written = workload.count_written(cluster.read_all(cluster.leader()), serial)
        least = workload.least_written(
            result.requests,
            self.options.keys,
            cell.connections,
            threads=NODES if cell.target == "any" else 1,
        )
        if written >= least:
            return None
        return f"{result.requests} writes acknowledged, but only {written} keys have the new values"


def cells(options: Options) -> list[Cell]:
    """Return the cells to measure. For the target ``any``, connections are rounded up to a multiple of
    three.
    """
    found = [
        Cell(name, target, -(-conns // NODES) * NODES if target == "any" else conns)
        for target, name, conns in product(options.targets, WORKLOADS, options.connections)
        if name in options.only
    ]
    return list(dict.fromkeys(found))


def measure_memory(kind: type[Cluster], directory: Path, keys: int) -> dict[str, Any]:
    """Return each node's resident memory, leader first, before and after loading ``keys`` keys.

    Raises:
        HarnessError: The cluster did not start, or a write failed.
    """
    with running(kind, directory) as cluster:
        time.sleep(SETTLE_S)
        leader = cluster.leader()
        order = [leader, *(node for node in range(NODES) if node != leader)]
        fresh = [asdict(cluster.processes[node].memory()) for node in order]
        requests = workload.seed_requests(cluster.dialect, keys, 1)
        started = time.monotonic()
        port = cluster.http_ports[leader]
        loaded_keys = load(port, requests, cluster.dialect.put_proof, timeout_s=LOAD_TIMEOUT_S)
        say(f"  memory {kind.name:7} {loaded_keys:,} keys in {time.monotonic() - started:.1f} s")
        time.sleep(SETTLE_S)
        return {
            "system": kind.name,
            "keys": loaded_keys,
            "fresh": fresh,
            "loaded": [asdict(cluster.processes[node].memory()) for node in order],
            "disk_kib": [_disk_kib(cluster.data(node)) for node in order],
        }


def _disk_kib(directory: Path) -> int:
    return sum(path.lstat().st_blocks for path in directory.rglob("*")) // 2
