"""Other writes continue while a large delete is precomputed, and the delete is still atomic."""

import pytest

from kvnode.errors import KvnodeError, Timeout
from kvnode.server.core.store import store as store_module
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.sessions import KvLock, SessionCreate, SessionDestroy
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import Node, Service
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.core.store.precompute import PrecomputedCommand, PrecomputedTree
from kvnode.server.replication.replica.requests import large_commands
from kvnode.server.replication.replica.requests.precomputer import PREPARE
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.followers import assert_identical
from tests.support.store.applying import record_validity
from tests.support.store.reads import list_keys

pytestmark = pytest.mark.slow

KEYS = 50
SESSION = "0c4d4a44-8e0e-5d6f-3f1f-0a7700000001"


def filled(*, only_leader: bool = False, **settings: int) -> tuple[SimulatedCluster, Machine]:
    """Start a cluster with a large tree. With ``only_leader``, the followers precompute nothing."""
    settings = {"precompute_keys_min": 10, "apply_steps_max": 5, **settings}
    cluster = SimulatedCluster(3, **settings)
    leader = cluster.found().led_by(0)
    for follower in cluster.machines[1:] if only_leader else ():
        follower.replica.node.serve(PREPARE, lambda _sender, _payload, done: done(None, None))
    done = [leader.write(b"big/%d" % number) for number in range(KEYS)]
    cluster.until(lambda: all(completion.calls for completion in done))
    assert_identical(cluster)
    return cluster, leader


@pytest.fixture
def used(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Record for each precomputed delete whether it was completely ready in time."""
    found: list[bool] = []
    real = PrecomputedTree._fits
    monkeypatch.setattr(
        PrecomputedTree, "_fits", lambda tree, batch: bool(found.append(True)) or real(tree, batch)
    )
    return found


def begin(cluster: SimulatedCluster, leader: Machine, via: Machine | None = None) -> Completion:
    """Start a delete, and run until the leader's held worker has to finish the precomputation."""
    leader.worker.hold = True
    completion = (via or leader).submit(KvDeleteTree(b"big/"))
    cluster.until(lambda: leader.replica.store.precomputed and len(leader.worker.held))
    return completion


def release(leader: Machine) -> None:
    leader.worker.hold = False
    leader.worker.release()


@pytest.mark.parametrize("via", [0, 1])
def test_other_writes_continue_while_a_delete_is_precomputed(used: list[bool], via: int) -> None:
    cluster, leader = filled(only_leader=True)
    completion = begin(cluster, leader, cluster.machines[via])
    others = [machine.write(b"big/new") for machine in cluster.machines]
    others += [leader.write(b"other"), leader.submit(KvDeleteTree(b"big/12"))]
    cluster.until(lambda: all(other.calls for other in others))
    assert completion.calls == 0
    release(leader)
    cluster.until(lambda: completion.calls)
    assert completion.value.value is True
    assert used == [True]
    assert list_keys(leader.replica.store) == [b"other"]
    assert_identical(cluster)


@pytest.mark.parametrize("via", [0, 1])
@pytest.mark.parametrize("value_bytes", [1, 10_000])
def test_other_writes_continue_while_a_transaction_replaces_a_tree(
    used: list[bool], via: int, value_bytes: int
) -> None:
    """This holds for any transaction size, although long writes are forwarded differently."""
    cluster, leader = filled()
    machine = cluster.machines[via]
    ops = (TxnOp(Verb.DELETE_TREE, b"big/"), TxnOp(Verb.SET, b"big/7", bytes(value_bytes)))
    leader.worker.hold = True
    completion = machine.submit(Txn(ops, 0))
    others = [machine.submit(KvSet(b"big/8", bytes(value_bytes))), leader.write(b"other")]
    cluster.until(lambda: all(other.calls for other in others), 1.0)
    assert completion.calls == 0
    release(leader)
    cluster.until(lambda: completion.calls)
    assert completion.value.value.errors == ()
    assert_identical(cluster)
    assert used == [True] * 3
    assert list_keys(leader.replica.store) == [b"big/7", b"other"]


@pytest.mark.parametrize("move", [False, True])
def test_other_writes_continue_while_a_tree_is_copied(
    monkeypatch: pytest.MonkeyPatch, move: bool
) -> None:
    used = record_validity(monkeypatch, PrecomputedCommand)
    cluster, leader = filled()
    copy = KvCopy(b"big/", b"new/", True, move, False, None, KEYS, 1 << 20, 100)
    completion = cluster.machines[1].submit(copy)
    cluster.until(lambda: leader.replica.store.precomputed)  # the worker has measured the space
    leader.worker.hold = True
    other = cluster.machines[1].write(b"other")
    cluster.until(lambda: other.calls, 1.0)
    assert completion.calls == 0
    release(leader)
    cluster.until(lambda: completion.calls)
    assert_identical(cluster)
    assert (completion.value.value, used) == (KEYS, [True] * 3)
    assert leader.replica.store.count() == 1 + (KEYS if move else 2 * KEYS)


@pytest.mark.parametrize("end", [SessionDestroy(SESSION), Deregister("n1")])
def test_every_node_precomputes_the_removal_of_a_session_or_node(
    monkeypatch: pytest.MonkeyPatch, end: Command
) -> None:
    used = record_validity(monkeypatch, PrecomputedCommand)
    cluster, leader = filled()
    node = Register("n1", Node("", "n1", "10.0.0.1"))
    services = [Register("n1", service=Service("n1", f"s{number}", "web")) for number in range(9)]
    session = SessionCreate(SESSION, "", "n1", 0, RELEASE, "", 0, (), ())
    locks = [KvLock(b"big/%d" % number, b"", SESSION) for number in range(KEYS)]
    done = [leader.submit(command) for command in (node, *services, session, *locks)]
    cluster.until(lambda: all(completion.calls for completion in done))
    cluster.run(1.0)
    completion = leader.submit(end)
    cluster.until(lambda: leader.replica.store.precomputed)
    other = leader.write(b"other")
    cluster.until(lambda: completion.calls and other.calls)
    assert_identical(cluster)
    assert used == [True] * 3
    assert list(leader.replica.store.sessions()) == []


def test_busy_log_does_not_overshoot_the_reserved_index(used: list[bool]) -> None:
    """The delete is proposed at that index, and any remaining work is done at apply time."""
    cluster, leader = filled(only_leader=True)
    completion = begin(cluster, leader)
    others = []
    while leader.replica.store.precomputed and not leader.replica.store.precomputed.is_due:
        others.append(leader.write(b"other/%d" % len(others)))
        cluster.run(0.0005)
        assert len(others) < 1000
    release(leader)
    cluster.until(lambda: completion.calls and all(other.calls for other in others))
    assert used == [True]
    assert leader.replica.store.count() == len(others)
    assert_identical(cluster)


def test_reserved_index_allows_for_writes_after_an_idle_period(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """New writes must not reach the reserved index early, because they would have to wait there."""
    monkeypatch.setattr(large_commands, "_S_PER_KEY", 0.1)
    cluster, leader = filled()
    cluster.run(2.0)
    completion = begin(cluster, leader)
    others = [leader.write(b"other/%d" % number) for number in range(200)]
    cluster.until(lambda: all(other.calls for other in others))
    assert completion.calls == 0
    release(leader)
    cluster.until(lambda: completion.calls)
    assert_identical(cluster)


def test_memory_of_a_delete_is_freed_after_the_response() -> None:
    cluster, leader = filled()
    completion = begin(cluster, leader)
    release(leader)
    cluster.until(lambda: completion.calls)
    cluster.until(lambda: not any(m.replica.store.leftovers for m in cluster.machines))


def test_deposed_leader_requeues_its_deferred_deletes() -> None:
    cluster, leader = filled()
    forwarded = begin(cluster, leader, cluster.machines[2])
    own = leader.submit(KvDeleteTree(b"big/"))
    cluster.run(0.01)
    lost: list[KvnodeError | None] = []
    leader.replica.transfer_leadership(None, lambda _value, error: lost.append(error))
    cluster.until(lambda: forwarded.calls and own.calls and lost)
    assert (forwarded.error, own.error, lost) == (None, None, [None])
    release(leader)
    cluster.until(lambda: leader.replica.store.precomputed is None)
    assert_identical(cluster)


def test_several_deletes_are_precomputed_in_sequence(used: list[bool]) -> None:
    cluster, leader = filled(only_leader=True)
    results = [leader.submit(KvDeleteTree(prefix)) for prefix in (b"big/1", b"big/2", b"big/")]
    cluster.until(lambda: all(completion.calls for completion in results))
    assert used == [True, True, True]
    assert leader.replica.store.count() == 0
    assert_identical(cluster)


def test_delete_is_proposed_even_if_its_precomputation_is_abandoned(
    monkeypatch: pytest.MonkeyPatch, used: list[bool]
) -> None:
    """A large concurrent change invalidates the precomputation, so no empty entries are appended."""
    cluster, leader = filled(only_leader=True)
    completion = begin(cluster, leader)
    last = leader.replica.raft.log.last_index
    monkeypatch.setattr(store_module, "SMALL_BATCH_ROWS_MAX", 0)
    leader.write(b"other")
    cluster.until(lambda: leader.replica.store.precomputed is None)
    release(leader)
    cluster.until(lambda: completion.calls)
    assert used == []
    assert leader.replica.raft.log.last_index < last + 100
    assert_identical(cluster)


def test_empty_entries_do_not_count_as_load(
    monkeypatch: pytest.MonkeyPatch, used: list[bool]
) -> None:
    """Otherwise each delete would push the next one's reserved index further away."""
    monkeypatch.setattr(large_commands, "_S_PER_KEY", 0.01)
    monkeypatch.setattr(large_commands, "_RATE_MIN", 0)
    cluster, leader = filled(only_leader=True)
    cluster.run(1.0)
    last = leader.replica.raft.log.last_index
    for number in range(1, 5):
        assert cluster.submit(leader, KvDeleteTree(b"big/%d" % number))
        cluster.run(0.1)
    assert used == [True] * 4
    assert leader.replica.raft.log.last_index < last + 4 * (large_commands.AHEAD_MIN + 10)


@pytest.mark.interpreted
def test_small_tree_in_a_large_store_reserves_a_nearby_index(
    monkeypatch: pytest.MonkeyPatch, used: list[bool]
) -> None:
    """An estimate from the total key count would be too far ahead for the precomputation to be used."""
    monkeypatch.setattr(store_module.Store, "count", lambda _store: 1_000_000)
    cluster, leader = filled(precompute_keys_min=KEYS)
    done = [leader.write(b"other/%d" % number) for number in range(2 * KEYS)]
    cluster.until(lambda: all(completion.calls for completion in done))
    assert cluster.submit(leader, KvDeleteTree(b"big/"))
    assert used == [True]


def test_a_small_tree_is_not_worth_thousands_of_empty_entries(
    monkeypatch: pytest.MonkeyPatch, used: list[bool]
) -> None:
    """A busy log and many other keys put the reserved index far ahead."""
    monkeypatch.setattr(large_commands, "_S_PER_KEY", 100)
    cluster, leader = filled(only_leader=True)
    while leader.replica.dispatch.large_commands._rate < 1:
        leader.write(b"other")
        cluster.run(0.01)
    last = leader.replica.raft.log.last_index
    assert cluster.submit(leader, KvDeleteTree(b"big/"))
    assert leader.replica.raft.log.last_index < last + 10
    assert used == []
    assert_identical(cluster)


def test_precomputation_is_used_despite_writes_in_every_cycle(
    monkeypatch: pytest.MonkeyPatch, used: list[bool]
) -> None:
    """Empty entries are appended in steps, the last one ahead of writes that would overshoot the index."""
    monkeypatch.setattr(large_commands, "FILL_BATCH_ENTRIES", 5)
    cluster, leader = filled(only_leader=True)
    completion = begin(cluster, leader)
    others = []

    def write() -> None:
        others.extend([leader.write(b"other") for _ in range(30)])
        if len(others) < 150:
            leader.replica.scheduler.call_soon(write)

    release(leader)
    write()
    cluster.until(lambda: completion.calls and all(other.calls for other in others))
    assert used == [True]
    assert_identical(cluster)


def test_writes_proposed_on_a_tick_do_not_overshoot_the_reserved_index(used: list[bool]) -> None:
    cluster, leader = filled(only_leader=True)
    completion = begin(cluster, leader)
    replica = leader.replica
    prepared = replica.store.precomputed
    assert prepared is not None
    others = []
    while prepared.at - replica.raft.log.last_index > 30:
        others.append(leader.write(b"other"))
        cluster.until(lambda: others[-1].calls)
    others += [leader.write(b"other") for _ in range(40)]
    replica.dispatch.dispatcher.propose_delayed()
    release(leader)
    cluster.until(lambda: completion.calls and all(other.calls for other in others))
    assert completion.value.index == prepared.at
    assert used == [True]
    assert_identical(cluster)


@pytest.mark.parametrize("then", ["is ready", "hangs"])
def test_leader_waits_for_a_follower_that_precomputes_slowly(then: str) -> None:
    """Otherwise reads on that follower would block behind the entry. The leader's wait is limited."""
    cluster, leader = filled()
    slow = cluster.machines[2]
    slow.worker.hold = True
    completion = leader.submit(KvDeleteTree(b"big/"))
    cluster.run(0.5)
    assert leader.replica.store.precomputed.is_ready
    assert not completion.calls
    written, read = leader.write(b"other"), slow.read()
    cluster.until(lambda: written.calls and read.calls)
    assert (written.error, read.error, completion.calls) == (None, None, 0)
    if then == "is ready":
        release(slow)
    cluster.run(1.0 if then == "hangs" else 0.2)
    assert completion.value.value is True


def test_slow_follower_keeps_its_precomputation() -> None:
    """The next delete is announced before the follower has applied the previous one."""
    cluster, leader = filled()
    slow = cluster.machines[2]
    slow.journal.hold = True
    results = [leader.submit(KvDeleteTree(prefix)) for prefix in (b"big/1", b"big/2")]
    cluster.until(lambda: all(completion.calls for completion in results))
    cluster.run(0.1)
    prepared = slow.replica.store.precomputed
    assert prepared is not None
    assert (prepared.prefix, prepared.is_ready) == (b"big/1", True)
    slow.journal.hold = False
    slow.journal.release()
    assert_identical(cluster)
    assert prepared.is_due


def test_forwarded_delete_waits_alone_and_gets_the_extended_timeout() -> None:
    cluster, leader = filled()
    leader.worker.hold = True
    follower = cluster.machines[1]
    others = [follower.write(b"other/1")]
    completion = follower.submit(KvDeleteTree(b"big/"))
    others.append(follower.write(b"other/2"))
    cluster.until(lambda: all(other.calls for other in others), 1.0)
    cluster.run(2 * leader.settings.request_timeout_s)
    assert completion.calls == 0
    release(leader)
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    assert leader.replica.store.count() == len(others)
    assert_identical(cluster)


def test_delete_that_a_follower_considered_small_delays_no_other_write() -> None:
    """The follower's copy of the tree is outdated, and all writes in a batch share one response."""
    cluster = SimulatedCluster(3, precompute_keys_min=10, apply_steps_max=5)
    leader, behind = cluster.found().led_by(0), cluster.machines[1]
    cluster.run(0.5)
    behind.journal.hold = True
    done = [leader.write(b"big/%d" % number) for number in range(KEYS)]
    cluster.until(lambda: all(completion.calls for completion in done))
    leader.worker.hold = True
    completion, other = behind.submit(KvDeleteTree(b"big/")), behind.write(b"other")
    cluster.until(lambda: other.calls, 1.0)
    assert other.error is None
    release(leader)
    cluster.until(lambda: completion.calls)
    assert completion.error is None
    behind.journal.hold = False
    behind.journal.release()
    assert list_keys(leader.replica.store) == [b"other"]
    assert_identical(cluster)


def test_delete_that_waits_too_long_times_out_without_effect() -> None:
    """The error does not blame the leader."""
    cluster, leader = filled(request_timeout_s=1)
    before = [begin(cluster, leader), leader.submit(KvDeleteTree(b"big/"))]
    began = cluster.world.now
    last = cluster.machines[1].submit(KvDeleteTree(b"big/"))
    cluster.until(lambda: last.calls)
    assert 12 <= cluster.world.now - began < 12.5
    assert isinstance(last.error, Timeout)
    assert last.effect == "no"
    assert "leader" not in str(last.error)
    release(leader)
    cluster.until(lambda: all(completion.calls for completion in before))
    assert [completion.error for completion in before] == [None, None]
    assert_identical(cluster)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_delete_without_precomputation_does_not_hold_the_tree_in_memory(
    used: list[bool], in_transaction: bool
) -> None:
    """This happens when a node replays its log, where it could run out of memory at every start."""
    cluster, leader = filled(precompute_keys_min=10**9, direct_delete_bytes_max=KEYS * 300)
    txn = Txn((TxnOp(Verb.DELETE_TREE, b"big/"), TxnOp(Verb.DELETE, b"other")), 0)
    tree = txn if in_transaction else KvDeleteTree(b"big/")
    results = [leader.submit(KvDeleteTree(b"big/1")), leader.write(b"big/before")]
    results += [leader.submit(tree), leader.write(b"big/after")]
    cluster.until(lambda: all(completion.calls for completion in results))
    assert_identical(cluster)
    assert used == [True] * 3
    assert list_keys(leader.replica.store) == [b"big/after"]


@pytest.mark.parametrize(("full", "preparing"), [(0, 0), (1, 2)])
def test_nothing_is_precomputed_on_a_nearly_full_volume(
    used: list[bool], full: int, preparing: int
) -> None:
    """The flush would make RocksDB compact the whole tree again, which could fill the volume."""
    cluster, leader = filled()
    cluster.fill(cluster.machines[full])
    assert cluster.submit(leader, KvDeleteTree(b"big/"))
    assert_identical(cluster)
    assert used == [True] * preparing
    assert leader.replica.store.count() == 0
