"""What a follower refuses, or a frame cannot carry, is never sent again as it was."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from kvnode.raft.log import entry_bytes
from kvnode.raft.messages import AppendEntries, InstallSnapshot
from kvnode.wire_limits import APPEND_ENTRIES_MAX
from tests.raft.cluster import Cluster, nid, without_n3


def run_picky(cluster: Cluster, refuses: Callable[[AppendEntries], bool], ticks: int = 250) -> int:
    """Time passes, while n3 breaks the connection at what it refuses. Returns the snapshots sent."""
    snapshots = 0
    for _ in range(ticks):
        cluster.tick()
        for _ in range(10_000):
            if not cluster.network:
                break
            message = cluster.network.pop(0)
            if isinstance(message, AppendEntries) and message.to == nid(3) and refuses(message):
                # Whatever else was under way on the connection is lost with it.
                cluster.network = [m for m in cluster.network if m.to != nid(3)]
                cluster[1].raw.report_unreachable(nid(3))
                cluster.pump(cluster[1])
                break
            snapshots += isinstance(message, InstallSnapshot)
            cluster.deliver(message)
    return snapshots


@pytest.mark.parametrize("most", [1, 7, 50, 99])
def test_a_follower_that_takes_fewer_entries_than_it_should_catches_up(most: int) -> None:
    cluster = without_n3(100)
    cluster.heal()
    sent: list[int] = []

    def refuses(message: AppendEntries) -> bool:
        sent.append(len(message.entries))
        return len(message.entries) > most

    assert run_picky(cluster, refuses) == 0
    assert cluster.raw(3).log.last == cluster.raw(1).log.last
    assert max(sent) == 100, "all was tried first"


def test_an_entry_that_never_gets_there_is_passed_by_a_snapshot() -> None:
    """Such as one that an earlier release let into the log, and no frame can carry."""
    cluster = without_n3(20)
    cluster.heal()
    snapshots = run_picky(cluster, lambda message: any(e.index == 9 for e in message.entries))
    assert snapshots == 1
    assert cluster.raw(3).log.last == cluster.raw(1).log.last
    cluster.propose(1, "goes on")
    assert cluster.raw(3).log.last == cluster.raw(1).log.last


def test_a_message_has_no_more_entries_than_a_follower_takes() -> None:
    """However short they are; a follower of release 0.1.0 takes as many."""
    cluster = Cluster(2)
    leader = cluster.elect(1)
    for _ in range(3):
        leader.raw.propose([b""] * APPEND_ENTRIES_MAX)
    sent = [m for m in leader.handle() if isinstance(m, AppendEntries)]
    assert sum(len(m.entries) for m in sent) == 3 * APPEND_ENTRIES_MAX
    assert max(len(m.entries) for m in sent) == APPEND_ENTRIES_MAX
    bytes_max = leader.core.config.append_bytes_max
    assert max(sum(map(entry_bytes, m.entries)) for m in sent) <= bytes_max
