"""Each workload has a unique name, is selected by some seeds, and passes without faults."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.simulation.cluster import Simulation
from tests.simulation.swarm import draw
from tests.simulation.workloads.all_workloads import WORKLOADS
from tests.simulation.workloads.base import Workload
from tests.simulation.workloads.blocking_queries import BlockingQueries


def test_workload_names_are_unique() -> None:
    names = [kind.name for kind in WORKLOADS]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize("kind", WORKLOADS, ids=lambda kind: kind.name)
def test_workload_is_selected_by_some_seeds(kind: type[Workload]) -> None:
    if not any(kind.weights):
        pytest.skip("this workload only runs on its own")
    drawn = [draw(seed).workloads.get(kind.name, 0.0) for seed in range(40)]
    assert any(drawn)


@pytest.mark.integration
@pytest.mark.integration
@pytest.mark.parametrize("kind", WORKLOADS, ids=lambda kind: kind.name)
def test_workload_passes_alone_without_faults(kind: type[Workload]) -> None:
    """Without faults, a violation most likely indicates a bug in the workload."""
    mixed = False if kind is BlockingQueries else None  # It needs the current store.
    swarm = replace(
        draw(3, mixed=mixed, by_lease=False),
        workloads={kind.name: 5.0},
        faults={},
        seconds=5.0,
        machines=3,
        size=3,
    )
    outcome = Simulation(3, swarm=swarm).run()
    assert outcome.operations > 20
