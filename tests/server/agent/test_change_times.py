"""Commit times are estimated within known bounds, or withheld."""

import pytest

from kvnode.errors import NoLeader
from kvnode.server.agent.tasks import change_times
from kvnode.server.agent.tasks.change_times import ChangeTimes
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.replicas import ObservedReplica


class Watched:
    """The commit-time estimates of a node with a manual clock."""

    def __init__(self) -> None:
        self.replica = ObservedReplica(history_entries_max=0)  # the history has exact times
        self.now = 1_000_000.0
        self.times = ChangeTimes(self.replica, lambda: self.now)

    async def poll(self, after_s: float = 1.0) -> None:
        self.now += after_s
        await self.times.poll()

    def write(self) -> int:
        index = self.replica.store.applied_index + 1
        self.replica.apply(KvSet(b"a", b"%d" % index))
        return index


async def test_entry_gets_the_time_of_the_next_sample() -> None:
    node = Watched()
    before = node.write()
    await node.poll()
    await node.poll(3600)
    first = node.write()
    assert node.times.find(first) == node.now  # also before the next sample
    await node.poll()
    at = node.now
    await node.poll(3600)
    assert node.times.find(first) == at
    assert node.times.find(before) is None  # it was committed before the first sample
    assert node.times.find(first + 1) is None


async def test_partitioned_node_withholds_imprecise_times() -> None:
    node = Watched()
    await node.poll()
    node.replica.read_error = NoLeader("nobody leads", took_effect="no")
    with pytest.raises(NoLeader):
        await node.poll(600)
    node.replica.read_error = None
    missed = node.write()  # committed at an unknown time during the partition
    await node.poll()
    assert node.times.find(missed) is None
    known = node.write()
    await node.poll()
    assert node.times.find(known) == node.now
    node.now += 86_400
    assert node.times.find(missed) is not None  # ten minutes of uncertainty are now acceptable


@pytest.mark.gate
@pytest.mark.slow
async def test_old_samples_are_thinned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_times, "MARKS_MAX", 800)
    node = Watched()
    written = {}
    await node.poll()
    for _ in range(5_000):
        written[node.write()] = node.now
        await node.poll()
    assert len(node.times._marks) <= 800
    for index, at in written.items():
        found = node.times.find(index)
        assert found is not None
        assert abs(found - at) <= max(2, (node.now - at) * 0.02)
