"""The deadline heap stays correct while it is rebuilt."""

import random

import pytest

from kvnode.server.replication.replica.clocks import deadlines as module
from kvnode.server.replication.replica.clocks.deadlines import Deadlines


def test_stale_items_are_removed_incrementally() -> None:
    deadlines = Deadlines[str]()
    for number in range(5000):
        deadlines.set(str(number), number)
    places = 5000
    for number in range(5000):
        deadlines.drop(str(number))
        before, places = places, len(deadlines._heap) + len(deadlines._old)
        assert before - places <= 10
    assert places < 2000


@pytest.mark.parametrize("seed", range(5))
def test_keys_are_due_on_time_during_a_rebuild(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_SPARE", 0)
    monkeypatch.setattr(module, "_MOVED", 3)
    rng, deadlines = random.Random(seed), Deadlines[str]()
    expected: dict[str, float] = {}
    for now in range(5000):
        key = str(rng.randrange(50))
        if rng.random() < 0.4:
            deadlines.drop(key)
            expected.pop(key, None)
        else:
            expected[key] = now + rng.uniform(0, rng.choice((20, 2000)))
            deadlines.set(key, expected[key])
        due = sorted((at, key) for key, at in expected.items() if at <= now)
        assert deadlines.take_due(now, 100) == [key for _, key in due]
        expected = {key: at for key, at in expected.items() if at > now}
        assert len(deadlines._heap) + len(deadlines._old) < 250
