"""The Raft core keeps its safety properties under message and disk faults."""

from __future__ import annotations

import pytest

from tests.simulation.core_fuzz import CoreFuzz

REGRESSIONS = {
    7: "a duplicate InstallSnapshot was acknowledged before the first one's reset was durable",
    48: "the leader of two removed itself, lost its leadership, and no node could be elected",
    438: "a follower whose in-flight entries were lost and compacted was never probed again",
}
"""Seeds that once found a bug. The action mix has changed since, so they may now behave differently."""


@pytest.mark.parametrize(
    "seed",
    [
        *REGRESSIONS,
        *range(1000, 1005),
        *(pytest.param(seed, marks=pytest.mark.integration) for seed in range(1005, 1020)),
    ],
)
def test_core_invariants_hold(seed: int) -> None:
    CoreFuzz(seed).run()


@pytest.mark.integration
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("batch", range(8))
def test_core_invariants_hold_for_many_seeds(batch: int) -> None:
    for seed in range(10_000 + batch * 125, 10_000 + (batch + 1) * 125):
        try:
            CoreFuzz(seed).run()
        except BaseException as error:
            error.add_note(f"CoreFuzz({seed}).run()")
            raise
