"""A node frees space for a restore that waits for it, even if its reserve is free (RC-70)."""

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.restore import RestoreDrop
from tests.server.replication.replica.state.restores import submit, tight
from tests.support.cluster import Completion
from tests.support.store.restores import RESTORE, key_row, pieces

pytestmark = pytest.mark.slow

RESERVE = 32_000
LOG_BYTES_MAX = 10_000
WRITES = [KvSet(b"%d" % number, bytes(200)) for number in range(25)]
PIECES = pieces([key_row(b"%d" % number, ttl_ns=10**12) for number in range(5)], 1)[:-1]
"""Keys with a TTL cannot be deferred, so they need space above the reserve."""


def staged():
    cluster, leader, follower = tight(lambda: 3 * RESERVE, RESERVE, log_bytes_max=LOG_BYTES_MAX)
    submit(cluster, leader, WRITES + PIECES)
    cluster.run(1.0)
    return cluster, leader, follower


def fits(cluster, leader) -> bool:
    completion = Completion()
    leader.replica.await_restore_prepared(3.0, completion)
    cluster.run(3.0)
    assert completion.calls == 1
    return completion.error is None


@pytest.mark.parametrize(("spare", "must_act"), [(0, True), (10_000, False)])
def test_log_is_shortened_only_if_the_restore_waits(spare, must_act):
    cluster, leader, follower = staged()
    log = follower.replica.raft.log
    size = log.bytes
    follower.free_bytes = lambda: RESERVE + spare + size - log.bytes
    assert fits(cluster, leader) != must_act
    assert fits(cluster, leader)
    assert (log.bytes < size) == must_act
    assert log.bytes > LOG_BYTES_MAX // 8, "lagging followers need the rest"
    assert not follower.replica.node.space_state.is_short


@pytest.mark.parametrize(("spare", "must_act"), [(0, True), (10_000, False)])
def test_sweep_runs_only_if_the_restore_waits(spare, must_act, monkeypatch):
    cluster, leader, follower = staged()
    engine, swept = follower.replica.store.engine, []
    monkeypatch.setattr(type(engine), "reclaim", lambda self, *_: swept.append(id(self)))
    follower.free_bytes = lambda: RESERVE + spare + 1000 * swept.count(id(engine))
    assert fits(cluster, leader) != must_act
    assert fits(cluster, leader)
    assert (id(engine) in swept) == must_act


def test_abandoned_restore_does_not_shorten_the_log_for_the_next_one():
    cluster, leader, follower = staged()
    follower.free_bytes = lambda: RESERVE
    assert not fits(cluster, leader)
    submit(cluster, leader, [RestoreDrop(RESTORE), *WRITES, *PIECES])
    cluster.run(3.0)
    assert follower.replica.store.staging() is not None
    assert follower.replica.raft.log.bytes > LOG_BYTES_MAX // 2
