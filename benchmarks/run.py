"""Compare kvnode with etcd and Consul on this machine: `python benchmarks/run.py --help`.

A run starts all clusters, loads them one at a time, and then measures memory on fresh clusters.
Progress goes to stderr, the tables to stdout, and the raw results to a JSON file.
"""

from __future__ import annotations

import argparse
import json
import shlex
import shutil
import signal
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import facts, report
from benchmarks.processes import HarnessError
from benchmarks.rounds import WARM_UP_S, WORKLOADS, Options, Run, cells, measure_memory, say
from benchmarks.stats import Sample, summarize
from benchmarks.systems import ROOT, SYSTEMS, running

MEASURED = (*WORKLOADS, "memory")
TARGETS = ("leader", "any")


def _names(allowed: Sequence[str]) -> Any:
    def parse(text: str) -> tuple[str, ...]:
        names = tuple(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
        if not names or not set(names) <= set(allowed):
            raise argparse.ArgumentTypeError(f"expected one or more of {','.join(allowed)}")
        return names

    return parse


def _numbers(text: str) -> tuple[int, ...]:
    try:
        numbers = tuple(int(part) for part in text.split(","))
    except ValueError as error:
        raise argparse.ArgumentTypeError("expected comma-separated integers") from error
    if min(numbers) < 1:
        raise argparse.ArgumentTypeError("each number must be at least 1")
    return numbers


def parse_options(argv: Sequence[str]) -> Options:
    """Parse the command line. On invalid options, print the usage and exit with code 2."""
    parser = argparse.ArgumentParser(
        prog="benchmarks/run.py", description=(__doc__ or "").splitlines()[0]
    )
    started = datetime.now(UTC).strftime("%Y-%m-%dT%H%M%SZ")
    add = parser.add_argument
    add("--quick", action="store_true", help="two rounds of 2 s at 1 and 32 connections")
    add("--systems", type=_names(tuple(SYSTEMS)), default=tuple(SYSTEMS), help="kvnode,etcd,consul")
    add("--only", type=_names(MEASURED), default=MEASURED, help="put,get,memory")
    add("--targets", type=_names(TARGETS), default=("leader",), help="leader,any")
    add("--connections", type=_numbers, help="default 1,32,128")
    add("--seconds", type=int, help="duration of each measurement; default 4")
    add("--rounds", type=int, help="default 5")
    add(
        "--keys",
        type=int,
        default=10_000,
        help="number of keys for put and get; default %(default)s",
    )
    add("--memory-keys", type=int, help="keys loaded to measure memory; default 100000")
    add(
        "--idle-peers",
        choices=("run", "stop"),
        default="run",
        help="leave the systems that are not under load running, or SIGSTOP them (default %(default)s)",
    )
    add(
        "--by-lease",
        action="store_true",
        help="use lease-based reads (Consul's default, and read_mode = lease in kvnode)",
    )
    add(
        "--data-dir",
        type=Path,
        default=ROOT / ".cache/bench",
        help="directory on the disk under test",
    )
    add("--json", type=Path, default=ROOT / f"benchmarks/results/{started}.json")
    given = parser.parse_args(argv)
    quick = given.quick
    options = Options(
        systems=given.systems,
        only=given.only,
        targets=given.targets,
        connections=given.connections or ((1, 32) if quick else (1, 32, 128)),
        seconds=given.seconds or (2 if quick else 4),
        rounds=given.rounds or (2 if quick else 5),
        keys=given.keys,
        memory_keys=given.memory_keys or (10_000 if quick else 100_000),
        idle_peers=given.idle_peers,
        by_lease=given.by_lease,
        data_dir=given.data_dir,
        json=given.json,
    )
    if min(options.seconds, options.rounds) < 1:
        parser.error("--seconds and --rounds must be at least 1")
    if options.keys < 4 * max(options.connections):
        parser.error("--keys must be at least four times the number of connections")
    return options


def _present(names: Sequence[str]) -> dict[str, str]:
    """Return the versions of the installed systems, and report the missing ones."""
    hints = {"consul": " (benchmarks/get_consul.sh fetches one)"}
    versions = {}
    for name in names:
        version = SYSTEMS[name].version()
        if version is None:
            say(f"{name} is not installed, skipping it{hints.get(name, '')}")
        else:
            versions[name] = version
    return versions


def benchmark(options: Options, raw: dict[str, Any]) -> list[Sample]:
    """Run the selected measurements. ``raw`` is filled incrementally, so it keeps partial results on
    failure.
    """
    todo = cells(options)
    kinds = [SYSTEMS[name] for name in raw["facts"]["versions"] if name in SYSTEMS]
    per_cell = len(kinds) * (options.rounds * options.seconds + WARM_UP_S)
    say(f"{len(kinds)} systems, {len(todo)} cells: about {len(todo) * per_cell * 1.15:.0f} s")
    samples: list[Sample] = []
    if todo:
        with ExitStack() as stack:
            run = Run(options, [], raw["failures"])
            raw["measurements"], samples = run.measurements, run.samples
            for kind in kinds:
                say(f"starting {kind.name}")
                cluster = running(partial(kind, by_lease=options.by_lease), options.data_dir)
                try:
                    run.clusters.append(stack.enter_context(cluster))
                except (HarnessError, OSError) as error:
                    raw["failures"].append(f"{kind.name} did not start: {error}")
            if run.clusters:
                raw["idle_cpu_percent"] = run.idle_cpu_percent()
            for cell in todo if run.clusters else ():
                run.measure_cell(cell)
    if "memory" in options.only:
        for kind in kinds:
            try:
                found = measure_memory(kind, options.data_dir, options.memory_keys)
                raw["memory"].append(found)
            except (HarnessError, OSError) as error:
                raw["failures"].append(f"memory {kind.name}: {error}")
    return samples


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    """Handle SIGTERM like Ctrl-C, so that all cleanup runs."""
    raise KeyboardInterrupt


def main(argv: Sequence[str]) -> int:
    """Run the benchmark and report the results. Returns 1 if a step failed or a measurement is void,
    else 0.
    """
    options = parse_options(argv)
    signal.signal(signal.SIGTERM, _interrupt)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    versions = _present(options.systems)
    if not versions or (cells(options) and shutil.which("wrk") is None):
        say("none of the systems is installed" if not versions else "wrk is not installed")
        return 1
    raw: dict[str, Any] = {
        "schema": 1,
        "command": shlex.join(["benchmarks/run.py", *argv]),
        "started": datetime.now(UTC).isoformat(timespec="seconds"),
        "options": {name: str(value) for name, value in asdict(options).items()},
        "facts": facts.gather(options.data_dir, versions),
        "idle_cpu_percent": {},
        "measurements": [],
        "memory": [],
        "failures": [],
    }
    if raw["facts"]["file_system"] in ("tmpfs", "ramfs"):
        say("WARNING: the data directory is in memory, where syncs cost nothing; see --data-dir")
    samples: list[Sample] = []
    try:
        samples = benchmark(options, raw)
    except (HarnessError, OSError) as error:
        raw["failures"].append(str(error))
    summaries = summarize(samples)
    raw["summary"] = [{**asdict(summary), "cell": summary.cell._asdict()} for summary in summaries]
    options.json.parent.mkdir(parents=True, exist_ok=True)
    options.json.write_text(json.dumps(raw, indent=1))
    report.print_report(raw, summaries)
    say(f"raw results: {options.json}")
    return 1 if raw["failures"] or any(sample.void for sample in samples) else 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        say("interrupted; all child processes have been stopped")
        sys.exit(130)
