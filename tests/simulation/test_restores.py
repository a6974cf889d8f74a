"""Snapshot restores under fault injection (see ``workloads/restores.py``)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.simulation.cluster import Outcome, run_seed
from tests.simulation.swarm import draw
from tests.support.seeds import BASE_SEED

SEEDS = 40


def run(seed: int) -> Outcome:
    swarm = replace(draw(seed, by_lease=False), workloads={"restores": 5.0})
    return run_seed(seed, swarm=swarm)


@pytest.mark.integration
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.integration) for seed in (1, 2))]
)
def test_restore_is_atomic(seed: int) -> None:
    run(seed)


@pytest.mark.integration
@pytest.mark.timeout(1800)
def test_restores_are_atomic_for_many_seeds() -> None:
    first = BASE_SEED
    restored = complete = overtaken = unsound = 0
    for seed in range(first, first + SEEDS):
        notes = run(seed).notes
        restored += notes.get("restored", 0)
        complete += notes.get("restored completely", 0)
        overtaken += notes.get("restore overtaken", 0)
        unsound += notes.get("restore unsound", 0)
    print(f"\nrestored {restored}, overtaken {overtaken}, unsound {unsound}, from {first} on")
    assert min(restored, complete, overtaken, unsound) > 0
