"""Compare builds of kvnode under the same loads: `python benchmarks/pairs.py BEFORE AFTER`.

Each argument is the command of one build, such as `/opt/kvnode-0.9.0/bin/kvnode`. Their clusters take turns
in short rounds, so that a change in the machine's speed affects all of them. Each ratio is the median over
the rounds, followed by the quartiles. Above 1, a build is better than the first.
"""

import argparse
import shlex
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median, quantiles

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loads import CONNECTIONS, HISTORY_WRITES, LOADS
from benchmarks.processes import HarnessError
from benchmarks.rounds import measure_cell, wait_until_idle
from benchmarks.stats import Cell, Sample
from benchmarks.systems import ROOT, Kvnode, running
from benchmarks.watchers import raise_file_limit


def _isolated(command: str) -> list[str]:
    """Return a build's command. Without the prefix, `python -m kvnode` would import this checkout."""
    return ["env", "-u", "PYTHONPATH", "PYTHONSAFEPATH=1", *shlex.split(command)]


def _describe(command: str) -> str:
    """Return the version of a build on one line, or exit if it does not run."""
    done = subprocess.run(
        [*_isolated(command), "version"], capture_output=True, text=True, check=False
    )
    if done.returncode:
        sys.exit(f"{command} does not run: {done.stderr.strip()[-300:]}")
    return ", ".join(done.stdout.splitlines())


class Build(Kvnode):
    """A cluster whose nodes are started with the command of one build."""

    def __init__(self, directory: Path, *, name: str, command: str, secure: bool) -> None:
        self.name = name
        self._command = _isolated(command)
        super().__init__(directory, secure=secure)

    def _argv(self, node: int) -> Sequence[str]:
        _, _, _, *words = super()._argv(node)
        return [*self._command, *words]


def _summary(ratios: Sequence[float]) -> str:
    low, middle, high = quantiles(ratios, n=4, method="inclusive")
    return f"**{middle:.2f}** ({low:.2f}-{high:.2f})"


def table_rows(load: str, samples: dict[str, list[Sample]]) -> list[str]:
    """Return one row for each build after the first. Every build has a sample for each round."""
    (_, first), *others = samples.items()
    rows = []
    for name, own in others:
        rounds = list(zip(first, own, strict=True))
        rate = _summary([after.per_s / before.per_s for before, after in rounds])
        cpu = _summary([before.cpu_us / after.cpu_us for before, after in rounds])
        costs = " / ".join(f"{median(s.cpu_us for s in each):,.0f}" for each in (own, first))
        rows.append(f"| {load} | {name} | {rate} | {cpu} | {costs} |")
    return rows


def _measure(clusters: Sequence[Build], load: str, options: argparse.Namespace) -> list[str]:
    samples: dict[str, list[Sample]] = {cluster.name: [] for cluster in clusters}
    cell = Cell("pairs", load, CONNECTIONS.get(load, 32))
    for sample in measure_cell(clusters, cell, options.rounds, options.seconds):
        if isinstance(sample, str):
            raise HarnessError(sample)
        samples[sample.system].append(sample)
    return table_rows(load, samples)


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("before", help="the command of the first build")
    add("after", nargs="+", help="the commands of the builds to compare with it")
    add("--only", default="mix,get,put", help=f"some of {', '.join(LOADS)}; default %(default)s")
    add("--rounds", type=int, default=9, help="default %(default)s")
    add("--seconds", type=float, default=1, help="duration of a round; default %(default)s")
    add("--secure", action="store_true", help="use TLS and ACLs")
    add("--data-dir", type=Path, default=ROOT / ".cache/bench", help="on the disk under test")
    options = parser.parse_args()
    if unknown := set(options.only.split(",")) - set(LOADS):
        parser.error(f"unknown loads: {', '.join(sorted(unknown))}")
    if options.rounds < 2 or options.seconds <= 0:
        parser.error("--rounds must be at least 2, and --seconds must be positive")
    return options


def main() -> None:
    """Print a table with one row for each load and build."""
    options = _parse_options()
    raise_file_limit()
    commands = [options.before, *options.after]
    builds = {f"build-{number}": command for number, command in enumerate(commands, start=1)}
    print("".join(f"- {name}: {_describe(command)}\n" for name, command in builds.items()))
    with ExitStack() as stack:
        clusters = []
        for name, command in builds.items():
            create = partial(Build, name=name, command=command, secure=options.secure)
            cluster = stack.enter_context(running(create, options.data_dir))
            cluster.seed(HISTORY_WRITES)
            wait_until_idle(cluster)
            clusters.append(cluster)
        print(
            "| Load | Build | Ratio of rates | Ratio of CPU times | CPU µs/request, own / first |"
        )
        print("| --- | --- | ---: | ---: | ---: |")
        for load in options.only.split(","):
            print("\n".join(_measure(clusters, load, options)), flush=True)


if __name__ == "__main__":
    main()
