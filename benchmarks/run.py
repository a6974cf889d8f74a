"""Compare kvnode with etcd and Consul on this machine.

Progress goes to stderr, the tables to stdout, and the raw results to a JSON file for `report.py`.
"""

import argparse
import json
import shlex
import shutil
import signal
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import contention, facts, report
from benchmarks.fixed_rate import run_contention, run_fleet, run_latency
from benchmarks.fixed_rate_tables import TABLES
from benchmarks.fleet import address_fleet, direct_fleet
from benchmarks.latency import paces
from benchmarks.loads import (
    CONNECTIONS,
    HISTORY_WRITES,
    KEYS,
    LOADS,
    PRODUCTION_LOADS,
    SINGLE_LOADS,
)
from benchmarks.operations import run_operations
from benchmarks.processes import HarnessError
from benchmarks.rounds import measure_cell, progress, wait_until_idle
from benchmarks.stats import Cell, Measurement, Sample
from benchmarks.systems import ROOT, SYSTEMS, Cluster, LoadBalancedKvnode, running
from benchmarks.watchers import raise_file_limit

SUITES = {
    "production": [
        Cell("production", load, CONNECTIONS.get(load, 32)) for load in PRODUCTION_LOADS
    ],
    "sustained": [Cell("sustained", "mix", 32)],
    "acl-mix": [Cell("acl-mix", "mix", 32)],
    "secure-mix": [Cell("secure-mix", "mix", 32)],
    "interpreted": [Cell("interpreted", "mix", 32)],
    "keys": [Cell("keys", load, count) for load in ("put", "get") for count in (1, 32, 128)],
    "everyday": [Cell("everyday", load, 32) for load in SINGLE_LOADS if load not in ("put", "get")],
    "secure": [Cell("secure", load, 32) for load in SINGLE_LOADS],
}
"""The throughput suites. etcd takes part in `keys` only. `TABLES` names the fixed-rate suites."""

_CLUSTERS: list[tuple[dict[str, bool], list[str]]] = [
    ({}, ["sustained", "production"]),
    ({}, ["keys", "everyday"]),
    ({"acls": True}, ["acl-mix"]),
    ({"secure": True}, ["secure-mix", "secure"]),
    ({"interpreted": True}, ["interpreted"]),
]
"""The options of each fresh set of clusters, and the suites that run on it, in order."""
_SUSTAINED_FACTOR = 12
"""The sustained run has one round that is this many times as long: a minute by default."""


def _names(allowed: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        names = {name.strip() for name in text.split(",")}
        if not names <= set(allowed):
            raise argparse.ArgumentTypeError(f"expected one or more of {','.join(allowed)}")
        return [name for name in allowed if name in names]

    return parse


def _counts(text: str) -> list[int]:
    parts = [part.strip() for part in text.split(",")]
    if not all(part.isdecimal() and int(part) > 0 for part in parts):
        raise argparse.ArgumentTypeError("expected positive integers, such as 200,600")
    return sorted(set(map(int, parts)))


def parse_options(argv: Sequence[str]) -> argparse.Namespace:
    """Parse the command line. On invalid options, print the usage and exit with code 2."""
    parser = argparse.ArgumentParser(prog="benchmarks/run.py", description=__doc__)
    started = datetime.now(UTC).strftime("%Y-%m-%dT%H%M%SZ")
    add = parser.add_argument
    suites = [*TABLES, *SUITES]
    for flag, names in (("--systems", SYSTEMS), ("--suites", suites), ("--only", LOADS)):
        add(flag, type=_names(names), help=f"some of {', '.join(names)}")
    add("--seconds", type=float, default=5, help="duration of a throughput round; default 5")
    add("--rounds", type=int, help="default 3; the suite fleet-address runs once")
    for flag, default, meaning in (
        ("--fleet-sizes", "200,600", "numbers of applications in the suite fleet"),
        ("--fleet-address-sizes", "200,2000", "numbers of applications in the suite fleet-address"),
        ("--latency-rates", "50,300", "requests per second in the suite latency"),
        ("--lock-clients", "1,2,24,500", "numbers of clients in the suite locks"),
        ("--operation-sizes", "200,2000", "numbers of objects in the suite operations"),
    ):
        add(flag, type=_counts, default=default, help=f"{meaning}; default {default}")
    for flag, meaning in (
        ("--fleet-seconds", "duration of a fleet's rest, and of its deployment"),
        ("--latency-seconds", "duration of a latency round"),
    ):
        add(flag, type=float, default=20, help=f"{meaning}; default 20")
    add("--quick", action="store_true", help="one round, with an almost empty history")
    add("--by-lease", action="store_true", help="run kvnode with read_mode = lease")
    add("--data-dir", type=Path, default=ROOT / ".cache/bench", help="on the disk under test")
    add("--write", action="store_true", help="update the selected suites in the manual")
    add("--json", type=Path, default=report.RESULTS / f"run-{started}.json")
    options = parser.parse_args(argv)
    if options.rounds is None:
        options.rounds = 1 if options.quick else 3
    if min(options.seconds, options.fleet_seconds, options.latency_seconds, options.rounds) <= 0:
        parser.error("durations and --rounds must be positive")
    options.systems = options.systems or list(SYSTEMS)
    if options.suites is None:  # --only selects loads of the throughput suites
        options.suites = list(SUITES) if options.only else suites
    options.cells = [
        cell
        for suite in options.suites
        for cell in SUITES.get(suite, [])
        if cell.load in (options.only or LOADS)
    ]
    if options.only and not options.cells:
        parser.error("the selected suites contain none of the selected loads")
    return options


def _takes_part(system: str, cell: Cell) -> bool:
    return system != "etcd" or cell.suite == "keys"


def benchmark(
    options: argparse.Namespace, systems: Sequence[str]
) -> Iterator[Measurement | Sample | str]:
    """Yield the results of the selected suites, and the description of each failure."""
    with_consul_api = [name for name in systems if name != "etcd"]
    yield from _fleet_suites(options, with_consul_api)
    if "latency" in options.suites:
        yield from _latency_suite(options, with_consul_api)
    if "locks" in options.suites:
        yield from _lock_suite(options, [name for name in systems if name in contention.CLIENTS])
    if "operations" in options.suites and len(with_consul_api) == 2:
        for size in options.operation_sizes:
            yield from run_operations(options.data_dir, size)
    yield from _throughput_suites(options, systems)


def _fleet_suites(
    options: argparse.Namespace, systems: Sequence[str]
) -> Iterator[Measurement | str]:
    create: Callable[[Path], Cluster]
    if "fleet" in options.suites:
        for fleet in map(direct_fleet, options.fleet_sizes):
            # The slowest of 100 replacements decides the p99, so one round can show a single stall.
            for number, name in product(range(options.rounds), systems):
                create = partial(SYSTEMS[name], by_lease=options.by_lease)
                yield run_fleet(
                    "fleet", create, options.data_dir, fleet, options.fleet_seconds, number
                )
    if "fleet-address" in options.suites and "kvnode" in systems:
        create = partial(LoadBalancedKvnode, by_lease=options.by_lease)
        for fleet in map(address_fleet, options.fleet_address_sizes):
            yield run_fleet("fleet-address", create, options.data_dir, fleet, options.fleet_seconds)


def _latency_suite(
    options: argparse.Namespace, systems: Sequence[str]
) -> Iterator[Measurement | str]:
    with ExitStack() as stack:
        clusters, failures = _start_seeded(stack, options, systems, {})
        yield from (f"latency, {failure}" for failure in failures)
        if clusters:
            selected = paces(options.latency_rates)
            yield from run_latency(clusters, selected, options.rounds, options.latency_seconds)


def _lock_suite(options: argparse.Namespace, systems: Sequence[str]) -> Iterator[Measurement | str]:
    with ExitStack() as stack:
        clusters, failures = _start_seeded(stack, options, systems, {})
        yield from (f"locks, {failure}" for failure in failures)
        if clusters:
            yield from run_contention(
                clusters, options.lock_clients, options.rounds, options.seconds
            )


def _start_seeded(
    stack: ExitStack, options: argparse.Namespace, systems: Sequence[str], settings: dict[str, Any]
) -> tuple[list[Cluster], list[str]]:
    """Start and seed a cluster of each system. Return the clusters, and a description of each failure."""
    clusters: list[Cluster] = []
    failures: list[str] = []
    for name in systems:
        progress(f"starting {name}")
        create = partial(SYSTEMS[name], **settings, by_lease=options.by_lease)
        try:
            cluster = stack.enter_context(running(create, options.data_dir))
            fill_history = name == "kvnode" and not options.quick
            cluster.seed(HISTORY_WRITES if fill_history else KEYS)
            wait_until_idle(cluster)
            clusters.append(cluster)
        except (HarnessError, OSError) as error:
            progress(f"FAILED {name}: {error}")
            failures.append(f"{name} did not start: {error}")
    return clusters, failures


def _throughput_suites(
    options: argparse.Namespace, systems: Sequence[str]
) -> Iterator[Sample | str]:
    for settings, suites in _CLUSTERS:
        cells = [cell for suite in suites for cell in options.cells if cell.suite == suite]
        needed = [name for name in systems if any(_takes_part(name, cell) for cell in cells)]
        with ExitStack() as stack:
            clusters, failures = _start_seeded(stack, options, needed, settings)
            yield from failures
            for cell in cells:
                rounds, seconds = options.rounds, options.seconds
                if cell.suite == "sustained":
                    rounds, seconds = 1, seconds * _SUSTAINED_FACTOR
                if present := [each for each in clusters if _takes_part(each.name, cell)]:
                    yield from measure_cell(present, cell, rounds, seconds)


def main(argv: Sequence[str]) -> int:
    """Return 1 if a system failed or a measurement is void, otherwise 0."""
    options = parse_options(argv)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that all cleanup runs
    raise_file_limit()
    versions = {name: version for name in options.systems if (version := SYSTEMS[name].version())}
    for name in sorted(set(options.systems) - set(versions)):
        progress(f"{name} is not installed and is skipped; see benchmarks/download.sh")
    if not versions or (options.cells and shutil.which("wrk") is None):
        progress("wrk is not installed" if versions else "none of the systems is installed")
        return 1
    options.data_dir.mkdir(parents=True, exist_ok=True)
    results: dict[str, Any] = {
        "arguments": shlex.join(argv),
        "rounds": options.rounds,
        "seconds": options.seconds,
        "sustained_seconds": options.seconds * _SUSTAINED_FACTOR,
        "fleet_seconds": options.fleet_seconds,
        "latency_seconds": options.latency_seconds,
        "facts": facts.gather(options.data_dir, versions),
        "measurements": [],
        "samples": [],
        "failures": [],
    }
    if results["facts"]["file_system"] in ("tmpfs", "ramfs"):
        progress(
            "WARNING: the data directory is in memory, where syncs cost nothing; see --data-dir"
        )
    try:
        for outcome in benchmark(options, list(versions)):
            if isinstance(outcome, str):
                results["failures"].append(outcome)
            elif isinstance(outcome, Measurement):
                results["measurements"].append(outcome._asdict())
            else:
                results["samples"].append(outcome._asdict())
    finally:
        options.json.parent.mkdir(parents=True, exist_ok=True)
        options.json.write_text(json.dumps(results, indent=1))
        progress(f"raw results: {options.json}")
    print(report.markdown(results))
    if options.write:
        report.write_page(results, report.PAGE)
    return 1 if results["failures"] else 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        progress("interrupted; all child processes have been stopped")
        sys.exit(130)
