"""Writes with an idempotency key are executed once, under any leader."""

from typing import Any

import pytest

from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.kv_counter import KvAdd
from kvnode.server.core.store.commands.sessions import KvPut, PutMode, SessionCreate, SessionDestroy
from kvnode.server.core.store.encoding.records import RELEASE
from tests.support.cluster import SimulatedCluster

A = "aaaaaaaa-0c4d-4a44-8e0e-5d6f3f1f0a77"
B = "bbbbbbbb-0c4d-4a44-8e0e-5d6f3f1f0a77"
SECOND = 10**9


@pytest.fixture
def cluster() -> SimulatedCluster:
    """Three nodes, led by the first."""
    found = SimulatedCluster(3).found()
    found.led_by(0)
    found.run(0.1)
    return found


def once(key: bytes, command: Any) -> Idempotent:
    return Idempotent(key, bytes(16), 1000, 4096, command)


def test_write_is_executed_once_across_leader_changes_and_restarts(
    cluster: SimulatedCluster,
) -> None:
    assert cluster.submit(cluster.machines[2], once(b"k", KvAdd(b"n", 5))) == 5
    cluster.transfer_leadership_to(1)
    assert cluster.submit(cluster.machines[0], once(b"k", KvAdd(b"n", 5))) == 5
    for machine in cluster.machines:
        machine.kill()
    for machine in cluster.machines:
        machine.start()
    cluster.until(lambda: cluster.leader() is not None)
    assert cluster.submit(cluster.machines[2], once(b"k", KvAdd(b"n", 5))) == 5
    assert cluster.submit(cluster.machines[2], once(b"l", KvAdd(b"n", 5))) == 10


def test_idempotency_keys_expire_after_their_window() -> None:
    cluster = SimulatedCluster(1, idempotency_window_s=30.0).found()
    node = cluster.led_by(0)
    assert cluster.submit(node, once(b"k", KvAdd(b"n", 5))) == 5
    cluster.run(28)
    assert cluster.submit(node, once(b"k", KvAdd(b"n", 5))) == 5
    cluster.run(6)
    assert node.replica.store.idempotency_key_count() == 0
    assert cluster.submit(node, once(b"k", KvAdd(b"n", 5))) == 10


def test_repeated_lock_returns_its_original_result_despite_a_lock_delay(
    cluster: SimulatedCluster,
) -> None:
    """The leader normally rejects a delayed lock without logging it, but this one may have succeeded
    before.
    """
    leader = cluster.machines[0]
    for who in (A, B):
        cluster.submit(leader, SessionCreate(who, "", "n0", 5 * SECOND, RELEASE, "", 0, (), ()))
    lock = once(b"k", KvPut(b"a", b"", 0, None, A, PutMode.LOCK))
    assert cluster.submit(leader, lock) is True
    cluster.submit(leader, SessionDestroy(A))
    assert cluster.submit(leader, lock) is True
    other = KvPut(b"a", b"", 0, None, B, PutMode.LOCK)
    assert cluster.submit(leader, once(b"l", other)) is False
    assert cluster.submit(leader, other) is False
    cluster.run(6)
    assert cluster.submit(leader, once(b"m", other)) is True
