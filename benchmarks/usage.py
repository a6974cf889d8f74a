"""Measures the resources that a cluster uses during a period."""

import time
from typing import NamedTuple

from benchmarks.processes import machine_busy_s
from benchmarks.systems import Cluster


class Usage(NamedTuple):
    """Mean rates during a period, summed over the nodes."""

    millicores: float
    written_kib_per_s: float
    other_cores: float
    """Cores that processes other than the nodes and this one used."""


class UsageMeter:
    """Measures from the moment of its creation."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._started = time.monotonic()
        self._nodes_s = sum(cluster.cpu_s())
        self._written_bytes = cluster.written_bytes()
        self._own_s = time.process_time()
        self._machine_s = machine_busy_s()

    def read(self) -> Usage:
        seconds = time.monotonic() - self._started
        nodes_s = sum(self._cluster.cpu_s()) - self._nodes_s
        written_bytes = self._cluster.written_bytes() - self._written_bytes
        own_s = time.process_time() - self._own_s
        other_s = machine_busy_s() - self._machine_s - nodes_s - own_s
        return Usage(
            millicores=nodes_s / seconds * 1000,
            written_kib_per_s=written_bytes / seconds / 1024,
            other_cores=max(0.0, other_s) / seconds,
        )
