"""Scaling a StatefulSet under faults loses no acknowledged write, and all desired pods become voters.

This fault is not in the default mix, because most seeds do not simulate a StatefulSet.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.simulation.cluster import run_seed
from tests.simulation.swarm import Swarm, draw

SEEDS = (18, 25, 40, *range(8))
"""The first three seeds each found a node that hung after it was admitted and removed before it heard
from the cluster.
"""
pytestmark = [pytest.mark.integration, pytest.mark.timeout(1800)]


def swarm(seed: int) -> Swarm:
    """Return the seed's settings with a StatefulSet of up to five pods, resized every few seconds."""
    drawn = draw(seed, by_lease=False)
    faults = {kind: weight for kind, weight in drawn.faults.items() if kind not in ("grow", "wipe")}
    total = sum(faults.values())
    return replace(
        drawn, machines=5, size=(1, 3, 5)[seed % 3], faults=faults | {"scale": max(3.0, total)},
        seconds=min(drawn.seconds, 30.0), pace_s=max(drawn.pace_s, 1.0), heal_all=True,
    )  # fmt: skip


def test_scaling_loses_nothing() -> None:
    notes: dict[str, int] = {}
    for seed in SEEDS:
        for name, count in run_seed(seed, None, swarm(seed)).notes.items():
            notes[name] = notes.get(name, 0) + count
    # Check that the seeds covered every removal path.
    for name in (
        "left_cluster",
        "scaled_away_member_removed",
        "removal_not_reached",
        "scale_unknown",
    ):
        assert notes.get(f"event {name}", 0) > 0, (name, notes)
