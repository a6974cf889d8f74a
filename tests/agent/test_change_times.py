"""About when changes were made: within bounds that are known, or not at all."""

from __future__ import annotations

import pytest

from kvnode.agent import change_times
from kvnode.agent.change_times import ChangeTimes
from kvnode.errors import NoLeader
from kvnode.store.commands.kv import KvSet
from tests.http.fake_replica import FakeReplica


class Watched:
    """The times of a node whose clock is set by hand."""

    def __init__(self) -> None:
        self.replica = FakeReplica()
        self.now = 1_000_000.0
        self.times = ChangeTimes(self.replica, lambda: self.now)

    async def look(self, after_s: float = 1.0) -> None:
        self.now += after_s
        await self.times.look()

    def write(self) -> int:
        index = self.replica.store.applied_index + 1
        self.replica.store.apply_batch([(index, KvSet(b"a", b"%d" % index))])
        return index


async def test_what_is_committed_between_two_looks_has_their_time() -> None:
    node = Watched()
    before = node.write()
    await node.look()
    await node.look(3600)
    first = node.write()
    assert node.times.find(first) == node.now  # also before the next look
    await node.look()
    at = node.now
    await node.look(3600)
    assert node.times.find(first) == at
    assert node.times.find(before) is None  # it was there when this node began to look
    assert node.times.find(first + 1) is None


async def test_a_node_that_was_cut_off_tells_no_wrong_time() -> None:
    node = Watched()
    await node.look()
    node.replica.read_error = NoLeader("nobody leads", took_effect="no")
    with pytest.raises(NoLeader):
        await node.look(600)
    node.replica.read_error = None
    missed = node.write()  # at any time since
    await node.look()
    assert node.times.find(missed) is None
    known = node.write()
    await node.look()
    assert node.times.find(known) == node.now
    node.now += 86_400
    assert node.times.find(missed) is not None  # ten minutes make no difference by now


async def test_old_times_are_kept_less_exactly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_times, "MARKS_MAX", 800)
    node = Watched()
    written = {}
    await node.look()
    for _ in range(5_000):
        written[node.write()] = node.now
        await node.look()
    assert len(node.times._marks) <= 800
    for index, at in written.items():
        found = node.times.find(index)
        assert found is not None
        assert abs(found - at) <= max(2, (node.now - at) * 0.02)
