"""Run many seeds on all cores: ``python -m tests.suites.simulation.soak --minutes 60``, or ``make soak``.

Each failure is printed with the command that reproduces it, and the run stops after a few failures. The
final report sums the injected faults and events, which reveals faults that were never triggered.
"""

import argparse
import gc
import json
import math
import multiprocessing
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Generator, Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import count, islice
from typing import NamedTuple

from tests.suites.simulation.cluster import run_seed
from tests.suites.simulation.swarm import for_clocks

FAILURES_MAX = 3
"""Stop after this many failures, because further ones usually have the same cause."""
GARBAGE = (20_000, 20, 50)
"""Garbage collector thresholds. With the defaults, a seed takes about 10% longer."""


class Report(NamedTuple):
    """The result of one seed."""

    seed: int
    failure: str
    """The failure message, or an empty string if the seed passed."""
    counts: dict[str, int]
    simulated_s: float


@dataclass
class Coverage:
    """Coverage counters summed over seeds."""

    seeds: int = 0
    simulated_s: float = 0.0
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[Report] = field(default_factory=list)

    def add(self, report: Report) -> None:
        """Add the result of one seed."""
        if report.failure:
            self.failures.append(report)
            return
        self.seeds += 1
        self.simulated_s += report.simulated_s
        self.counts.update(report.counts)

    def has_enough(self) -> bool:
        """Return whether the failure limit has been reached."""
        return len(self.failures) >= FAILURES_MAX

    def summary(self) -> str:
        """Return a short coverage summary."""
        strikes = {
            kind.removeprefix("fault "): number
            for kind, number in sorted(self.counts.items())
            if kind.startswith("fault ")
        }
        return (
            f"{self.seeds} seeds held, {len(self.failures)} failed; "
            f"{self.simulated_s / 3600:.2f} simulated cluster-hours, "
            f"{self.counts['client operations']} operations, "
            f"{self.counts['entries committed']} entries, "
            f"{self.counts['elections won']} elections, {sum(strikes.values())} faults of "
            f"{len(strikes)} kinds:\n" + ", ".join(f"{k} {n}" for k, n in strikes.items())
        )

    def as_json(self) -> str:
        """Return the counters as a JSON object."""
        body = {
            "seeds": self.seeds,
            "simulated_hours": round(self.simulated_s / 3600, 2),
            "counts": dict(sorted(self.counts.items())),
        }
        return json.dumps(body, indent=2)


def run_one(seed: int, *, clocks: bool = False) -> Report:
    """Run one seed. A failure is returned as a string, so that it can be sent between processes."""
    try:
        outcome = run_seed(seed, swarm=for_clocks(seed) if clocks else None)
    except Exception as error:  # noqa: BLE001  # the seed reproduces any failure
        notes = "\n".join(getattr(error, "__notes__", ()))
        return Report(seed, f"{type(error).__name__}: {error}\n{notes}", {}, 0.0)
    happened = {
        "elections won": outcome.leaders,
        "entries committed": outcome.committed,
        "client operations": outcome.operations,
        "raft frames": outcome.frames,
    }
    return Report(seed, "", {**outcome.notes, **happened}, outcome.seconds)


def run_many(
    seeds: Iterable[int], workers: int | None = None, *, clocks: bool = False
) -> Generator[Report]:
    """Run seeds on all cores and yield reports as they finish. Closing the iterator stops the pool."""
    context = multiprocessing.get_context("spawn")
    with context.Pool(workers or os.cpu_count() or 1, gc.set_threshold, GARBAGE) as pool:
        waiting = iter(seeds)
        while batch := list(islice(waiting, 100)):
            yield from pool.imap_unordered(partial(run_one, clocks=clocks), batch)


def main(arguments: list[str] | None = None) -> int:
    """Run the soak test, and return 0 if all seeds pass."""
    parser = argparse.ArgumentParser(description=__doc__)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--minutes", type=float, default=60.0, help="duration of the run")
    length.add_argument("--count", type=int, help="number of seeds, however long they take")
    parser.add_argument("--seed", type=int, help="the first seed (default: random)")
    parser.add_argument("--workers", type=int, help="processes (default: one per core)")
    parser.add_argument("--clocks", action="store_true", help="only expiry under wrong clocks")
    options = parser.parse_args(arguments)
    first = random.SystemRandom().randrange(10**9, 10**12) if options.seed is None else options.seed
    print(f"seeds from {first} on", flush=True)
    deadline = time.monotonic() + 60 * options.minutes if options.count is None else math.inf
    coverage = Coverage()
    reports = run_many(islice(count(first), options.count), options.workers, clocks=options.clocks)
    for report in reports:
        coverage.add(report)
        if report.failure:
            print(f"seed {report.seed} FAILED\n{report.failure}", file=sys.stderr, flush=True)
        if coverage.has_enough() or time.monotonic() >= deadline:
            break
    reports.close()
    print(coverage.as_json())
    print(coverage.summary())
    return int(bool(coverage.failures))


if __name__ == "__main__":
    sys.exit(main())
