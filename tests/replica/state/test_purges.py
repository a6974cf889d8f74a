"""A purged value leaves the log of every node (RC-84)."""

from __future__ import annotations

import pytest

from kvnode.disk.raft_log import SegmentedLog
from kvnode.replica.codec import decode_purge, encode, stamp_prefix
from kvnode.store.commands.acl import Permitted
from kvnode.store.commands.kv import KvSet
from kvnode.store.commands.purge import PurgeHistory
from tests.support.cluster import Cluster, Machine
from tests.support.planted import fails_with

SECRET = b"a leaked secret"


def purge(cluster: Cluster) -> None:
    leader = cluster.led_by(0)
    for command in (KvSet(b"a", SECRET), KvSet(b"a", b"new"), PurgeHistory(b"a")):
        cluster.submit(leader, command)
    assert has_secret(leader)


def has_secret(machine: Machine) -> bool:
    return any(SECRET in data for data in machine.disk.contents().values())


@fails_with(SegmentedLog.roll, "self._roll(Index(self.last_index + 1), 0)", "pass")
def test_value_leaves_every_log_and_reaches_no_new_node() -> None:
    cluster = Cluster(3).found()
    purge(cluster)
    for _ in range(30):
        cluster.machines[0].write(b"other")
        cluster.run(0.1)
    assert not any(map(has_secret, cluster.machines))
    assert not cluster.machines[0].events("snapshot_sending")
    new = cluster.add("n3")
    new.start()
    cluster.until(lambda: new.replica.store.get(b"a"))
    assert not has_secret(new)


@pytest.mark.parametrize("after_s", [0.1, 1.5])
def test_restarted_node_completes_the_compaction(after_s: float) -> None:
    cluster = Cluster(1, log_entries_max=4).found()
    purge(cluster)
    (machine,) = cluster.machines
    for _ in range(8):
        machine.write(b"other")
    cluster.run(after_s)
    machine.kill()
    machine.start()
    cluster.run(4)
    assert not has_secret(machine)
    assert machine.replica.store.get(b"a").value == b"new"


def test_purge_is_recognized_inside_a_wrapper_but_not_inside_a_value() -> None:
    command = PurgeHistory(b"a/", True)
    assert decode_purge(stamp_prefix(1) + encode(Permitted(1, command))) == command
    assert decode_purge(encode(KvSet(b"a", encode(command)))) is None
