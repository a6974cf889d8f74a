"""The simulator's verdict on whether an agent has caught up with a busy leader."""

from types import SimpleNamespace as Fake

import pytest

from tests.suites.simulation.space_faults import SpaceFaults

ENTRIES_PER_S = 200


def catches_up(applied_until_ms, is_up: bool = True) -> bool:
    """Whether any check passes. ``applied_until_ms`` maps the time to that of the agent's newest entry."""
    world, log, store = Fake(), Fake(), Fake()
    faults = SpaceFaults(Fake(world=world, leader=lambda: Fake(replica=Fake(raft=Fake(log=log)))))
    faults._agent = Fake(is_up=is_up, replica=Fake(store=store))
    for now_ms in range(1000, 10_000, 100):
        world.now = now_ms / 1000
        log.commit_index = now_ms * ENTRIES_PER_S // 1000
        store.applied_index = applied_until_ms(now_ms) * ENTRIES_PER_S // 1000
        if faults.missing() is None:
            return True
    return False


@pytest.mark.parametrize("interval_ms", [250, 500, 1000])
def test_agent_that_receives_batches_catches_up(interval_ms: int) -> None:
    """Each batch arrives just after a check, as in seed 457314697."""
    assert catches_up(lambda now_ms: (now_ms - 1) // interval_ms * interval_ms)


def test_agent_that_stays_behind_is_stuck_or_is_down_does_not_catch_up() -> None:
    assert not catches_up(lambda now_ms: now_ms - 300)
    assert not catches_up(lambda _: 900)
    assert not catches_up(lambda now_ms: now_ms, is_up=False)
