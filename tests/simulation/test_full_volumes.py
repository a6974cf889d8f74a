"""Full volumes, combined with power loss and partitions.

A node with a full volume acknowledges no entries, still votes, and catches up when space is freed. This
fault is not in the default mix, because a cluster without free space exercises little else.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.simulation.cluster import run_seed
from tests.simulation.swarm import draw

FAULTS = {"full_volume": 4.0, "power": 1.0, "cut_isolate": 1.0}
pytestmark = [pytest.mark.integration, pytest.mark.timeout(1800)]


def test_a_full_volume_loses_nothing() -> None:
    notes: dict[str, int] = {}
    for seed in range(3, 8):
        swarm = replace(
            draw(seed, mixed=False, by_lease=False), faults=FAULTS, pace_s=2.0, seconds=20.0
        )
        for name, count in run_seed(seed, None, swarm).notes.items():
            notes[name] = notes.get(name, 0) + count
    for name in ("volume full", "volume nearly full", "event volume_handed_over"):
        assert notes.get(name, 0) > 0, (name, notes)
