"""An AppendEntries that a follower rejects, or that does not fit into a frame, is not resent unchanged."""

from collections.abc import Callable

import pytest

from kvnode.server.core.raft.log import entry_bytes
from kvnode.server.core.raft.messages import AppendEntries, InstallSnapshot
from kvnode.server.core.wire_limits import APPEND_ENTRIES_MAX
from tests.support.raft.cluster import RaftCluster, nid, without_n3


def run_rejecting(
    cluster: RaftCluster, rejects: Callable[[AppendEntries], bool], ticks: int = 250
) -> int:
    """Run while n3 disconnects on each message that ``rejects`` selects. Return the number of snapshots."""
    snapshots = 0
    for _ in range(ticks):
        cluster.tick()
        for _ in range(10_000):
            if not cluster.network:
                break
            message = cluster.network.pop(0)
            if isinstance(message, AppendEntries) and message.to == nid(3) and rejects(message):
                # The other messages in flight on the connection are lost too.
                cluster.network = [m for m in cluster.network if m.to != nid(3)]
                cluster[1].raw.report_unreachable(nid(3))
                cluster.pump(cluster[1])
                break
            snapshots += isinstance(message, InstallSnapshot)
            cluster.deliver(message)
    return snapshots


@pytest.mark.parametrize("most", [1, 7, 50, 99])
def test_follower_that_accepts_only_small_batches_catches_up(most: int) -> None:
    cluster = without_n3(100)
    cluster.heal()
    sent: list[int] = []

    def rejects(message: AppendEntries) -> bool:
        sent.append(len(message.entries))
        return len(message.entries) > most

    assert run_rejecting(cluster, rejects) == 0
    assert cluster.raw(3).log.last == cluster.raw(1).log.last
    assert max(sent) == 100, "the full batch must be tried first"


def test_undeliverable_entry_is_skipped_with_a_snapshot() -> None:
    """An earlier release could append an entry that is too large for any frame."""
    cluster = without_n3(20)
    cluster.heal()
    snapshots = run_rejecting(cluster, lambda message: any(e.index == 9 for e in message.entries))
    assert snapshots == 1
    assert cluster.raw(3).log.last == cluster.raw(1).log.last
    cluster.propose(1, "goes on")
    assert cluster.raw(3).log.last == cluster.raw(1).log.last


def test_message_never_exceeds_the_entry_count_limit() -> None:
    """The limit applies to empty entries too, and a 0.1.0 follower accepts this many."""
    cluster = RaftCluster(2)
    leader = cluster.elect(1)
    for _ in range(3):
        leader.raw.propose([b""] * APPEND_ENTRIES_MAX)
    sent = [m for m in leader.handle() if isinstance(m, AppendEntries)]
    assert sum(len(m.entries) for m in sent) == 3 * APPEND_ENTRIES_MAX
    assert max(len(m.entries) for m in sent) == APPEND_ENTRIES_MAX
    bytes_max = leader.core.config.append_bytes_max
    assert max(sum(map(entry_bytes, m.entries)) for m in sent) <= bytes_max
