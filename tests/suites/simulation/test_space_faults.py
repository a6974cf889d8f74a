"""The simulator's verdict on whether an agent has caught up with a busy leader."""

from __future__ import annotations

from types import SimpleNamespace as Fake

import pytest

from tests.suites.simulation.space_faults import SpaceFaults

ENTRIES_PER_S = 200


@pytest.mark.parametrize(("lag_s", "has_caught_up"), [(0.0, True), (0.2, True), (0.3, False)])
def test_agent_may_lag_by_one_batch_but_not_more(lag_s: float, has_caught_up: bool) -> None:
    world, log, store = Fake(), Fake(), Fake()
    faults = SpaceFaults(Fake(world=world, leader=lambda: Fake(replica=Fake(raft=Fake(log=log)))))
    faults._agent = Fake(is_up=True, replica=Fake(store=store))
    for step in range(10, 100):
        world.now = step / 10
        log.commit_index = round(world.now * ENTRIES_PER_S)
        store.applied_index = log.commit_index - round(lag_s * ENTRIES_PER_S)
        missing = faults.missing()
    assert missing == (None if has_caught_up else "the slow agent to catch up")
