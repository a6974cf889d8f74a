"""Run or reproduce simulation seeds: ``python -m tests.suites.simulation.run --seed 7 [--trace]``."""

import argparse
import gc
import sys
import time
from collections.abc import Iterator
from dataclasses import replace

from tests.suites.simulation.cluster import run_seed
from tests.suites.simulation.soak import GARBAGE
from tests.suites.simulation.swarm import Swarm, draw, undisturbed


def _hashed_only(_line: str) -> None:
    """Discard a trace line. Tracing is enabled only to compute the trace hash."""


def _swarm(options: argparse.Namespace, seed: int) -> Swarm:
    """Return the seed's settings with the command-line overrides applied."""
    if options.undisturbed:
        swarm = undisturbed(seed)
    else:
        swarm = draw(seed, mixed=options.mixed, by_lease=options.lease)
    if options.faults is not None:
        kinds = [kind for kind in options.faults.split(",") if kind]
        swarm = replace(swarm, faults={kind: swarm.faults.get(kind, 1.0) for kind in kinds})
    if options.workloads is not None:
        names = [name for name in options.workloads.split(",") if name]
        swarm = replace(swarm, workloads={n: swarm.workloads.get(n) or 5.0 for n in names})
    if options.clients is not None:
        swarm = replace(swarm, clients=options.clients)
    if options.seconds is not None:
        swarm = replace(swarm, seconds=options.seconds)
    return swarm


def _failure(seed: int, swarm: Swarm) -> str:
    """Return the type and first line of the failure, or an empty string if the seed passes."""
    try:
        run_seed(seed, None, swarm)
    except Exception as error:  # noqa: BLE001  # every exception counts as a failure
        return f"{type(error).__name__}: {error}".split("\n")[0]
    return ""


def _smaller(swarm: Swarm) -> Iterator[Swarm]:
    """Yield every one-step reduction of the settings."""
    for kind in sorted(swarm.faults):
        rest = {other: weight for other, weight in swarm.faults.items() if other != kind}
        yield replace(swarm, faults=rest)
    for name in sorted(swarm.workloads):
        if len(swarm.workloads) > 1:
            others = {n: weight for n, weight in swarm.workloads.items() if n != name}
            yield replace(swarm, workloads=others)
    if swarm.seconds > 1.0:
        yield replace(swarm, seconds=round(swarm.seconds / 2, 2))
        yield replace(swarm, seconds=round(swarm.seconds * 0.9, 2))
    if swarm.clients > 1:
        yield replace(swarm, clients=swarm.clients // 2)


def shrink(seed: int, swarm: Swarm) -> int:
    """Remove faults, workloads, time and clients while the seed still fails, and print the result.

    Reduced settings change the run and may fail differently, so both failures are printed.
    """
    first = last = _failure(seed, swarm)
    if not first:
        print(f"seed {seed} passes: nothing to shrink")
        return 0
    while True:
        for candidate in _smaller(swarm):
            if found := _failure(seed, candidate):
                swarm, last = candidate, found
                break
        else:
            break
    print(f"original: {first}\nshrunk:   {last}")
    print(
        f"python -m tests.suites.simulation.run --seed {seed} --faults '{','.join(sorted(swarm.faults))}' "
        f"--workloads '{','.join(swarm.workloads)}' "
        f"--clients {swarm.clients} --seconds {swarm.seconds} --trace"
    )
    return 1


def main(arguments: list[str] | None = None) -> int:
    """Run the seeds, and return 0 if all of them pass."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--count", type=int, default=1, help="number of consecutive seeds")
    parser.add_argument("--trace", action="store_true", help="print the event trace")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure")
    parser.add_argument("--shrink", action="store_true", help="minimize a failing run")
    parser.add_argument("--faults", help="comma-separated faults (default: chosen by the seed)")
    parser.add_argument(
        "--workloads", help="comma-separated workloads (default: chosen by the seed)"
    )
    parser.add_argument(
        "--clients", type=int, help="number of clients (default: chosen by the seed)"
    )
    parser.add_argument(
        "--mixed",
        action=argparse.BooleanOptionalAction,
        help="include nodes on a released version (default: chosen by the seed)",
    )
    parser.add_argument(
        "--lease",
        action=argparse.BooleanOptionalAction,
        help="use lease reads (default: chosen by the seed)",
    )
    parser.add_argument(
        "--undisturbed", action="store_true", help="run long commands without faults"
    )
    parser.add_argument(
        "--seconds", type=float, help="length of the fault phase (default: chosen by the seed)"
    )
    options = parser.parse_args(arguments)
    if options.shrink:
        return shrink(options.seed, _swarm(options, options.seed))
    failed: list[int] = []
    for seed in range(options.seed, options.seed + options.count):
        began = time.process_time()
        try:
            swarm = _swarm(options, seed)
            outcome = run_seed(seed, print if options.trace else _hashed_only, swarm)
        except Exception as error:
            failed.append(seed)
            if not options.keep_going:
                raise
            print(f"seed {seed} FAILED: {type(error).__name__}: {error}")
            continue
        print(f"seed {seed} held: {outcome} cpu {time.process_time() - began:.2f}s")
    if failed:
        print(f"failed: {failed}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    gc.set_threshold(*GARBAGE)
    sys.exit(main())
