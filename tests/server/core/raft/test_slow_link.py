"""A follower behind a slow link receives each entry once (RC-68)."""

from collections import deque

import pytest

from kvnode.server.core.raft.log import entry_bytes
from kvnode.server.core.raft.messages import AppendEntries
from tests.support.raft.cluster import RaftCluster, nid, without_n3

BYTES_PER_TICK = 20_000
DELAY_TICKS = 3


def size_of(message: AppendEntries) -> int:
    return sum(map(entry_bytes, message.entries))


def catch_up(cluster: RaftCluster) -> int:
    """Run while entries queue for n3 and heartbeats overtake them. Return the bytes sent to n3."""
    link: deque[tuple[int, AppendEntries]] = deque()
    sent = credit = 0
    for tick in range(300):
        cluster.tick()
        while cluster.network:
            message = cluster.network.pop(0)
            if isinstance(message, AppendEntries) and message.to == nid(3):
                link.append((tick + DELAY_TICKS, message))
                sent += size_of(message)
            else:
                cluster.deliver(message)
        credit = credit + BYTES_PER_TICK if link else 0
        while link and link[0][0] <= tick and size_of(link[0][1]) <= credit:
            _, arrived = link.popleft()
            credit -= size_of(arrived)
            cluster.deliver(arrived)
        while tick % 10 == 0 and cluster[3].queue:
            cluster.send(cluster[3], cluster[3].sync_one())
    return sent


@pytest.mark.parametrize("disk", ["fast", "slow"])
@pytest.mark.parametrize("cause", ["silent loss", "disconnect", "lost probe", "new leader"])
def test_each_entry_is_sent_once(cause: str, disk: str) -> None:
    cluster = without_n3(0)
    cluster.propose(1, *["x" * 100_000] * 30)
    leader = cluster.elect(2) if cause == "new leader" else cluster[1]
    if cause in {"disconnect", "lost probe"}:
        leader.raw.report_unreachable(nid(3))
    if cause == "lost probe":
        cluster.settle()
    cluster.heal()
    cluster[3].syncs = disk == "fast"
    missing = leader.raw.log.bytes_after(cluster.raw(3).log.last_index)
    assert missing <= catch_up(cluster) < missing + 1024, "only small probes are repeated"
    assert cluster.raw(3).log.last == leader.raw.log.last


def test_small_probe_is_repeated_with_its_entries() -> None:
    cluster = without_n3(0)
    cluster.elect(2)
    cluster.heal()
    sent: list[object] = []
    cluster.on_send = sent.append
    cluster.run(1)
    assert [len(each.entries) for each in sent if isinstance(each, AppendEntries)] == [1]


def test_first_probe_at_each_position_carries_entries() -> None:
    """An empty one would add a round trip to every failover."""
    cluster = without_n3(0)
    cluster.propose(1, *["x" * 100_000] * 3)
    cluster.isolate(1)
    sent: list[object] = []
    cluster.on_send = sent.append
    leader = cluster.elect(2)
    probes = [each for each in sent if isinstance(each, AppendEntries) and each.to == nid(3)]
    assert [len(probe.entries) for probe in probes] == [1, 4]
    assert leader.raw.log.commit_index == leader.raw.log.last_index
