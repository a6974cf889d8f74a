"""Runs the suites that load the systems as applications do, instead of saturating them."""

import os
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import count
from multiprocessing import get_context
from pathlib import Path

from benchmarks.application import Fleet
from benchmarks.contention import measure_contention
from benchmarks.fleet import measure_fleet, measure_per_thousand
from benchmarks.latency import Pace, measure_latency
from benchmarks.processes import HarnessError
from benchmarks.rounds import in_turn, progress, verify_leader, wait_until_idle
from benchmarks.stats import Figures, Measurement
from benchmarks.systems import Cluster, running

_WARM_UP = Pace(500)
_WARM_UP_S = 2.0


def run_fleet(
    suite: str,
    create: Callable[[Path], Cluster],
    data_dir: Path,
    fleet: Fleet,
    seconds: float,
    number: int = 0,
) -> Measurement | str:
    """Measure a fleet on a new cluster in round ``number``. Return the result, or why it is void."""
    load = f"{fleet.applications:,} applications"
    measure = measure_per_thousand if fleet.uses_cluster_address else measure_fleet
    progress(f"{suite}, {load}: starting a cluster")
    os.sync()  # otherwise the nodes' syncs could wait for the writeback of a build or an earlier cluster
    try:
        with running(create, data_dir) as cluster:
            return _attempt(suite, load, cluster, number, partial(measure, cluster, fleet, seconds))
    except (HarnessError, OSError) as error:
        return _void(f"{suite}, {load}: a cluster did not start: {error}")


def run_latency(
    clusters: Sequence[Cluster], paces: Sequence[Pace], rounds: int, seconds: float
) -> Iterator[Measurement | str]:
    """Yield a measurement for each pace, round and seeded cluster, or the reason why it is void."""
    serials = count(1)
    with ProcessPoolExecutor(1, get_context("spawn")) as executor:

        def attempt(
            cluster: Cluster, pace: Pace, number: int, serial: int, length_s: float
        ) -> Measurement | str:
            measure = partial(measure_latency, cluster, pace, length_s, serial, executor)
            return _attempt("latency", pace.title, cluster, number, measure)

        progress("latency: warming up")
        serial = next(serials)
        for cluster in clusters:
            warm_up = attempt(cluster, _WARM_UP, 0, serial, min(_WARM_UP_S, seconds))
            if isinstance(warm_up, str):
                yield warm_up
        for pace in paces:
            for number in range(rounds):
                serial = next(serials)
                for cluster in in_turn(clusters, number):
                    yield attempt(cluster, pace, number, serial, seconds)


def run_contention(
    clusters: Sequence[Cluster], sizes: Sequence[int], rounds: int, seconds: float
) -> Iterator[Measurement | str]:
    """Yield a measurement for each number of clients, round and cluster, or the reason why it is void."""
    for clients in sizes:
        load = "1 client" if clients == 1 else f"{clients:,} clients"
        for number in range(rounds):
            for cluster in in_turn(clusters, number):
                measure = partial(measure_contention, cluster, clients, seconds)
                yield _attempt("locks", load, cluster, number, measure)


def _attempt(
    suite: str, load: str, cluster: Cluster, number: int, measure: Callable[[], Figures]
) -> Measurement | str:
    name = f"{suite}, {load}, {cluster.name}"
    try:
        leader = cluster.leader()
        figures = measure()
        wait_until_idle(cluster)
        verify_leader(cluster, leader)
    except (HarnessError, OSError) as error:
        return _void(f"{name}: {error}")
    progress(f"{name}: " + ", ".join(f"{key} {value:,.2f}" for key, value in figures.items()))
    return Measurement(suite, load, cluster.name, number, figures)


def _void(failure: str) -> str:
    progress(f"VOID {failure}")
    return failure
