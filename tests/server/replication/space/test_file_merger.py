"""Small files are merged rarely, and never with space that writes need."""

from types import SimpleNamespace

import pytest

from kvnode.errors import DiskFailed
from kvnode.server.replication.space.file_merger import INTERVAL_S, FileMerger
from kvnode.server.replication.space.thresholds import Thresholds
from tests.server.replication.space.manual_loop import Loop


class Node:
    """A node that always has files to merge, and whose jobs the test completes."""

    def __init__(self):
        self.loop, self.usable, self.running, self.events = Loop(), [], [], []
        volume = SimpleNamespace(thresholds=Thresholds(100), sweeper=self)
        self.merger = FileMerger(volume, self.loop, self.trace, self.plan)

    def trace(self, event, _fields):
        self.events.append(event)

    def plan(self, usable):
        self.usable.append(usable)
        return lambda: None

    def submit(self, _job, done):
        self.running.append(done)

    def poll_after(self, seconds, free=1000):
        self.loop.now += seconds
        self.merger.poll(free)


@pytest.mark.parametrize(("free", "usable"), [(99, []), (125, []), (200, [75])])
def test_merge_leaves_a_margin_above_the_reserve(free, usable):
    node = Node()
    node.poll_after(INTERVAL_S, free)
    assert node.usable == usable


def test_merges_do_not_queue_up_behind_a_hung_disk():
    node = Node()
    for _ in range(3):
        node.poll_after(INTERVAL_S)
    assert len(node.running) == 1


@pytest.mark.parametrize(
    ("error", "events"), [(None, []), (DiskFailed("EIO"), ["space_not_reclaimed"])]
)
def test_next_merge_follows_after_an_interval(error, events):
    node = Node()
    node.poll_after(INTERVAL_S)
    node.running.pop()(None, error)
    node.poll_after(INTERVAL_S - 1)
    assert not node.running
    node.poll_after(1)
    assert (len(node.running), node.events) == (1, events)
