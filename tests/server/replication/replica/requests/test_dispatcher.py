"""Batching and fairness: a client that writes large values delays itself, not other clients."""

from itertools import pairwise

import pytest

from kvnode.server.core.raft.types import EntryKind
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.replication.replica.codec import decode
from kvnode.server.replication.replica.facade import Consistency
from tests.support.cluster import Completion, Machine, SimulatedCluster

pytestmark = pytest.mark.slow

LARGE = bytes(300)


def keys(machine: Machine) -> list[bytes]:
    """Return the written keys in log order."""
    log = machine.replica.raft.log
    entries = log.slice(log.first_index, log.last_index + 1, 1 << 30)  # type: ignore[arg-type]
    commands = [decode(entry.data) for entry in entries if entry.kind == EntryKind.COMMAND]
    return [command.key for command in commands if isinstance(command, KvSet)]


def test_short_write_overtakes_queued_long_writes() -> None:
    """Only a limited amount of long writes is in the log, so a new write waits only for those."""
    cluster = SimulatedCluster(3, long_write_bytes=100, unapplied_bytes_max=900).found()
    leader = cluster.led_by(0)
    cluster.run(0.5)  # apply the new leader's own writes
    long = [leader.write(b"k-%02d" % number, LARGE) for number in range(10)]
    cluster.until(lambda: keys(leader))
    short = leader.write(b"k-xx")
    cluster.until(lambda: short.calls and all(each.calls for each in long))
    assert keys(leader).index(b"k-xx") == 3
    assert [key for key in keys(leader) if key != b"k-xx"] == [b"k-%02d" % n for n in range(10)]


def test_follower_forwards_short_writes_before_long_ones() -> None:
    cluster = SimulatedCluster(
        3, long_write_bytes=100, unapplied_bytes_max=900, forward_batch_bytes_max=1
    )
    leader, follower = cluster.found().led_by(0), cluster.machines[1]
    long = [follower.write(b"k-%02d" % number, LARGE) for number in range(10)]
    cluster.until(lambda: keys(leader))
    short = follower.write(b"k-xx")
    cluster.until(lambda: short.calls and all(each.calls for each in long))
    assert keys(leader).index(b"k-xx") <= 4


def test_short_writes_do_not_starve_long_writes() -> None:
    """Short writes alone may exceed the limit on unapplied bytes."""
    cluster = SimulatedCluster(3, long_write_bytes=100, unapplied_bytes_max=1).found()
    leader = cluster.led_by(0)
    long = [leader.write(b"k-%02d" % number, LARGE) for number in range(3)]
    while not all(each.calls for each in long):
        leader.write(b"k-xx")
        cluster.run(0.0005)
        assert len(keys(leader)) < 200, "the long writes are starved"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("operations", "value"), [(64, bytes(100)), (64, b""), (16, b"")])
def test_short_write_overtakes_transactions_with_many_operations(
    operations: int, value: bytes
) -> None:
    """Their cost depends on the number of operations, not on their size."""
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.run(0.5)
    ops = tuple([TxnOp(Verb.SET, b"k-%03d" % number, value) for number in range(operations)])
    transactions = [leader.submit(Txn(ops, 0)) for _ in range(100)]
    cluster.until(lambda: leader.replica.requests.pending.has_proposed)
    short = leader.write(b"short")
    cluster.until(lambda: short.calls)
    assert sum(each.calls for each in transactions) * len(ops) < 1000
    cluster.until(lambda: all(each.calls for each in transactions))


def test_writes_in_consecutive_iterations_form_one_batch() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.run(0.5)
    written = []

    def write_some(more: int) -> None:
        written.extend(leader.write(b"k") for _ in range(5))
        if more:
            leader.replica.scheduler.call_soon(write_some, more - 1)

    write_some(3)
    cluster.until(lambda: keys(leader))
    assert keys(leader) == [b"k"] * 20
    cluster.until(lambda: all(each.calls for each in written))


def test_reads_that_arrive_during_a_round_share_the_next_one() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.run(0.5)
    first = [leader.read() for _ in range(8)]
    cluster.until(lambda: leader.replica.raft.read_load)
    began = leader.replica.raft._core.read_round
    later = [leader.read() for _ in range(8)]
    cluster.run(0)
    later += [leader.read() for _ in range(8)]
    cluster.until(lambda: all(each.calls for each in (*first, *later)))
    assert leader.replica.raft._core.read_round == began + 1


def test_truncated_long_writes_do_not_count_against_the_limit() -> None:
    cluster = SimulatedCluster(3, long_write_bytes=100, unapplied_bytes_max=900).found()
    leader = cluster.led_by(0)
    cluster.run(0.5)
    cluster.isolate(leader)
    lost = [leader.write(b"lost", bytes(size)) for size in (300, 300, 3000)]
    cluster.until(lambda: cluster.leader() is not leader and all(each.calls for each in lost))
    cluster.network.heal()
    cluster.run(1.0)
    cluster.transfer_leadership_to(0)
    completion = leader.write(b"k", LARGE)
    cluster.until(lambda: completion.calls)
    assert completion.error is None


@pytest.mark.parametrize("consistency", [Consistency.CONSISTENT, Consistency.STALE])
def test_many_ready_reads_are_served_within_the_time_budget(consistency: Consistency) -> None:
    """Each read may have to fetch its key from disk."""
    cluster = SimulatedCluster(3, reads_budget_s=0.0).found()
    leader = cluster.led_by(0)
    cluster.run(0.5)
    reads, responded = [Completion() for _ in range(200)], [0]
    for completion in reads:
        leader.replica.read(consistency, completion)
    cluster.until(
        lambda: responded.append(sum(each.calls for each in reads)) or responded[-1] == 200
    )
    assert max(after - before for before, after in pairwise(responded)) <= 16
    assert not any(each.error for each in reads)
