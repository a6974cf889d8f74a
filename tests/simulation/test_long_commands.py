"""Commands that touch thousands of keys, with simulated CPU time (``workloads/long_commands.py``).

``python -m tests.simulation.run --undisturbed --seed N`` reproduces a seed of the first test.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.simulation.cluster import run_seed
from tests.simulation.swarm import draw, undisturbed

pytestmark = [pytest.mark.integration, pytest.mark.timeout(1800)]


def test_long_command_causes_no_election() -> None:
    notes: dict[str, int] = {}
    for seed in range(1, 9):
        for name, count in run_seed(seed, None, undisturbed(seed)).notes.items():
            notes[name] = notes.get(name, 0) + count
    for name in ("RestoreFinish", "SessionDestroy", "KvDeleteTree", "KvCopy", "Txn"):
        assert notes.get(f"long {name}", 0) > 0, (name, notes)


@pytest.mark.parametrize("seed", [2, 4, 7])
def test_long_command_is_applied_on_all_nodes_under_faults(seed: int) -> None:
    """In mixed-version clusters, the released build may lose leadership but must not lose data."""
    work = {"long commands": 5.0}
    run_seed(
        seed,
        None,
        replace(draw(seed, by_lease=False), workloads=work, record_s=0.0001, seconds=15.0),
    )
