"""Updates of the identity file at run time."""

from typing import Any

import pytest

from kvnode.errors import (
    DiskFailed,
)
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import NEVER_CAUGHT_UP, IdentityRecord, IdentityStore, PeerBoot
from tests.server.replication.disk.identities import opened, store
from tests.support.disk import SimDisk


def test_saves_are_visible_once_durable_and_accumulate() -> None:
    disk = SimDisk()
    identity, worker = store(disk)
    _: IdentityStore = identity
    seen: list[Any] = []
    identity.save("", "pledge", seen.append)
    identity.save("cluster", "", seen.append)
    assert identity.record.cluster_id == identity.record.pledge == ""
    worker.run()
    assert seen == [None, None]
    assert identity.record._replace(runs=()) == IdentityRecord(
        NodeId("id-1"), "n-0", "cluster", "", 1, first_catch_up_index=NEVER_CAUGHT_UP
    )
    disk.crash()
    again = opened(disk, runs=lambda: 7).identity.record
    assert again == identity.record._replace(boot=2, runs=(7, *identity.record.runs))


def test_cluster_id_never_changes() -> None:
    identity, worker = store(SimDisk())
    identity.save("c", "", lambda _: None)
    with pytest.raises(AssertionError, match="never changes its cluster"):
        identity.save("d", "", lambda _: None)
    worker.run()


def test_failed_save_is_reported_and_not_visible() -> None:
    disk = SimDisk()
    identity, worker = store(disk)
    seen: list[Any] = []
    identity.save("c", "", seen.append)
    disk.fail_at = disk.operations + 2
    worker.run()
    assert isinstance(seen[0], DiskFailed)
    assert identity.record.cluster_id == ""


def test_peers_and_runs_are_kept() -> None:
    disk = SimDisk()
    identity, worker = store(disk)
    peers = (PeerBoot(NodeId("a"), 3, 77), PeerBoot(NodeId("b"), 1, 5))
    done: list[object] = []
    identity.remember(peers, done.append)
    worker.run()
    assert done == [None]
    assert identity.record.peers == peers
    first = identity.record.runs
    again = opened(disk).identity.record
    assert again.peers == peers
    assert again.runs[1:] == first
    assert len(set(again.runs)) == 2
