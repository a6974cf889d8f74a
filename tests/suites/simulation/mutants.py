"""Mutation testing: the simulators must detect each bug that the ``*_mutants`` modules plant.

``python -m tests.suites.simulation.mutants ["NAME" …]`` searches for seeds that do, and records them.
"""

import json
import re
import sys
import time
from dataclasses import replace
from importlib import import_module
from pathlib import Path

from tests.suites.simulation.cluster import Simulation
from tests.suites.simulation.mutant import MUTANTS, Mutant
from tests.suites.simulation.swarm import draw, for_leases, undisturbed
from tests.support.raft.fuzzer import CoreFuzz

for _module in sorted(Path(__file__).parent.glob("*_mutants.py")):
    if not _module.stem.startswith("test_"):
        import_module(f"tests.suites.simulation.{_module.stem}")

FOUND_BY = Path(__file__).with_name("found_by.json")
"""A seed that detects each bug. The tests try no other."""
_BROKEN_MUTANT = re.compile(r"(Type|Attribute|Name|UnboundLocal|Import|ModuleNotFound)Error")
"""Exceptions that indicate a broken mutant rather than a detected bug. A violation may quote them."""


def failure_of(mutant: Mutant, seed: int) -> str | None:
    """Run a seed with the bug planted, and return its failure, or None if it passes."""
    with mutant.patch():
        try:
            run(mutant, seed)
        except Exception as error:
            failure = f"{type(error).__name__}: {error}".split("\n")[0]
            if _BROKEN_MUTANT.search(failure):
                raise
            return failure
    return None


def recorded_seed(mutant: Mutant) -> int | None:
    """Return the seed that last detected a bug, or None for a new bug."""
    return json.loads(FOUND_BY.read_text()).get(mutant.name)


def find(mutant: Mutant) -> tuple[int, str] | None:
    """Return a seed that fails with the bug planted, and its failure. Return None if all seeds pass."""
    limit = 500 if mutant.core else 100
    for seed in dict.fromkeys((recorded_seed(mutant) or 1, *range(1, limit + 1))):
        if failure := failure_of(mutant, seed):
            return seed, failure
    return None


def run(mutant: Mutant, seed: int) -> None:
    """Run a seed with the settings of a mutant, without planting it."""
    if mutant.core:
        CoreFuzz(seed).run()
        return
    if mutant.undisturbed:
        swarm = undisturbed(seed)
    elif mutant.by_lease:
        swarm = for_leases(seed)
    else:
        swarm = replace(draw(seed, mixed="version" in mutant.faults, by_lease=False), seconds=10.0)
    if mutant.faults:
        swarm = replace(swarm, faults=dict.fromkeys(mutant.faults, 1.0))
    if mutant.workloads:
        swarm = replace(swarm, workloads=dict.fromkeys(mutant.workloads, 5.0))
    Simulation(seed, swarm=swarm).simulate()


def main(names: list[str]) -> int:
    """Run the named mutants (default: all) and update ``found_by.json``. Return 0 on success."""
    is_any_missed = False
    for mutant in MUTANTS:
        if names and mutant.name not in names:
            continue
        began, found = time.process_time(), find(mutant)
        print(f"{mutant.name} ({time.process_time() - began:.1f} s): {found!s:.160}", flush=True)
        is_any_missed |= found is None
        known = json.loads(FOUND_BY.read_text())
        if found is not None and found[0] != known.get(mutant.name):
            run(mutant, found[0])  # The seed must pass without the bug.
            known[mutant.name] = found[0]
            FOUND_BY.write_text(json.dumps(known, indent=2, sort_keys=True) + "\n")
    return int(is_any_missed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
