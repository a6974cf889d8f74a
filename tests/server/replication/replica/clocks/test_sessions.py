"""Sessions and locks in a cluster on virtual time. A leader change shortens no TTL or lock-delay.

See RC-61 and RC-62.
"""

from typing import Any

import pytest

from kvnode.errors import BadRequest, DiskNearlyFull, NoLeader, NotLeader, Overloaded, Timeout
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.sessions import KvLock, KvUnlock, SessionDestroy
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.records import DELETE, RELEASE, Session
from kvnode.server.core.store.results import Result, TxnError, TxnErrorReason, TxnOutcome
from kvnode.server.replication.replica.clocks.renewals import RENEWALS_PER_REQUEST_MAX, RETRY_LATER
from kvnode.server.replication.replica.codec import decode
from kvnode.server.replication.replica.lifecycle import Trigger
from tests.server.replication.replica.clocks.sessions import A, B, create, done, renew, submit
from tests.support.cluster import Completion, SimulatedCluster
from tests.support.store.checks import check

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster() -> SimulatedCluster:
    """Three nodes, led by the first."""
    found = SimulatedCluster(3).found()
    found.led_by(0)
    found.run(0.1)
    return found


def assert_consistent(cluster: SimulatedCluster) -> None:
    """Check that all running nodes have the same, valid state."""
    cluster.run(0.5)
    running = [m for m in cluster.machines if not m.replica.stopped]
    assert len({m.replica.store.digest for m in running}) == 1
    for machine in running:
        assert check(machine.replica.store) == []


# --- session lifetime


@pytest.mark.parametrize("number", [0, 1])
def test_session_expires_between_its_ttl_and_twice_its_ttl_plus_a_second(
    cluster: SimulatedCluster, number: int
) -> None:
    machine = cluster.machines[number]
    assert submit(cluster, machine, create(A)) is True
    assert submit(cluster, machine, KvLock(b"k", b"v", A)) is True
    born = cluster.world.now
    cluster.until(lambda: machine.replica.store.session(A) is not None)
    cluster.until(lambda: machine.replica.store.session(A) is None)
    assert 10.0 < cluster.world.now - born <= 21.0
    pair = machine.replica.store.get(b"k")
    assert pair is not None
    assert (pair.session, pair.value) == ("", b"v")
    assert cluster.machines[0].events("session_expired")[0]["session"] == A
    assert_consistent(cluster)


def test_renewal_sends_no_creator_to_a_peer(cluster: SimulatedCluster) -> None:
    follower = cluster.machines[1]
    submit(cluster, follower, create(A, via="n1", address="10.0.0.1", accessor=B))
    renewed = done(cluster, renew(follower, A))
    assert (renewed.session_id, renewed.address) == (A, "")
    assert_consistent(cluster)


def test_session_created_during_bootstrap_survives() -> None:
    """Its entry may be applied in the same batch as the first membership, which defines its node."""
    cluster = SimulatedCluster(3).found()
    machine = cluster.machines[0]
    completion = machine.submit(create(A))
    machine.replica.raft.campaign()
    machine.replica.wake()
    cluster.until(lambda: machine.replica.is_leader)
    for follower in cluster.machines[1:]:
        follower.journal.hold = True
    cluster.run(0.2)  # the node is the leader, but nothing is committed yet
    assert not completion.calls
    for follower in cluster.machines[1:]:
        follower.journal.hold = False
        follower.journal.release()
    assert done(cluster, completion).value is True
    cluster.run(5.0)
    assert cluster.machines[0].replica.store.session(A) is not None


@pytest.mark.gate
@pytest.mark.integration
@pytest.mark.parametrize("number", [0, 1])
def test_renewals_through_any_node_keep_a_session_alive(
    cluster: SimulatedCluster, number: int
) -> None:
    machine = cluster.machines[number]
    submit(cluster, machine, create(A, node="n1", name="ç", service_checks=(("web", "ns"),)))
    last = machine.replica.raft.log.last_index
    for _ in range(5):
        cluster.run(9.0)
        session = done(cluster, renew(machine, A))
        assert session == machine.replica.store.session(A)
        assert isinstance(session, Session)
        assert (session.name, session.service_checks) == ("ç", (("web", "ns"),))
    assert machine.replica.raft.log.last_index == last, "a renewal writes no log entry"
    cluster.run(19.0)
    assert machine.replica.store.session(A) is not None
    cluster.run(2.0)
    assert machine.replica.store.session(A) is None


@pytest.mark.parametrize("number", [0, 1])
def test_an_unknown_session_cannot_be_renewed(cluster: SimulatedCluster, number: int) -> None:
    machine = cluster.machines[number]
    assert done(cluster, renew(machine, A)) is None
    short = renew(machine, "short")
    cluster.until(lambda: short.calls)
    assert isinstance(short.error, BadRequest)


def test_new_session_can_be_renewed_through_a_lagging_node(
    cluster: SimulatedCluster,
) -> None:
    """The leader's response contains the whole session."""
    submit(cluster, cluster.machines[0], create(A))
    late = cluster.machines[2]
    late.journal.hold = True
    submit(cluster, cluster.machines[0], create(B))
    session = done(cluster, renew(late, B))
    assert late.replica.store.session(B) is None
    assert session == cluster.machines[0].replica.store.session(B)


def test_new_leader_restarts_every_ttl(cluster: SimulatedCluster) -> None:
    submit(cluster, cluster.machines[0], create(A))
    cluster.run(19.0)
    cluster.transfer_leadership_to(1)
    elected = cluster.world.now
    cluster.run(19.0)
    assert cluster.machines[1].replica.store.session(A) is not None
    cluster.until(lambda: cluster.machines[1].replica.store.session(A) is None)
    assert 19.5 <= cluster.world.now - elected <= 21.0
    assert_consistent(cluster)


def test_cluster_restart_restarts_every_ttl(cluster: SimulatedCluster) -> None:
    submit(cluster, cluster.machines[0], create(A))
    cluster.run(19.0)
    for machine in cluster.machines:
        machine.kill()
    for machine in cluster.machines:
        machine.start()
    cluster.until(lambda: cluster.leader() is not None)
    cluster.run(19.0)
    leader = cluster.leader()
    assert leader is not None
    assert leader.replica.store.session(A) is not None
    cluster.run(3.0)
    assert leader.replica.store.session(A) is None


def test_partitioned_leader_cannot_expire_a_session(cluster: SimulatedCluster) -> None:
    """RC-61: its timers may keep running, but it cannot commit an expiry."""
    old = cluster.machines[0]
    submit(cluster, old, create(A))
    cluster.run(15.0)
    cluster.isolate(old)
    cluster.until(lambda: cluster.leader() not in (None, old))
    new = cluster.leader()
    assert new is not None
    done(cluster, renew(new, A))
    cluster.run(10.0)
    cluster.network.heal()
    cluster.run(5.0)
    assert new.replica.store.session(A) is not None
    assert_consistent(cluster)


def test_expiry_is_not_forwarded_to_the_next_leader(cluster: SimulatedCluster) -> None:
    """RC-61: the next leader has just restarted the TTL."""
    old = cluster.machines[0]
    submit(cluster, old, create(A))
    cluster.run(0.1)
    old.replica.timers.sessions._end(A)
    old.replica.raft.transfer_leadership(cluster.machines[1].record.node_id)
    cluster.until(lambda: cluster.machines[1].replica.is_leader)
    cluster.run(5.0)
    assert old.replica.store.session(A) is not None


def test_unconfirmed_leader_does_not_renew(cluster: SimulatedCluster) -> None:
    """RC-61: another node may be the leader by now."""
    old = cluster.machines[0]
    submit(cluster, old, create(A))
    cluster.isolate(old)
    completion = renew(old, A)
    cluster.run(0.5)
    assert not completion.calls
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, NoLeader)
    assert completion.effect == "no"


def test_renewal_during_a_leadership_transfer_succeeds(cluster: SimulatedCluster) -> None:
    old, new, _ = cluster.machines
    submit(cluster, old, create(A))
    old.replica.transfer_leadership(new.record.node_id, Completion())
    cluster.until(lambda: old.replica.raft.is_transferring)
    assert isinstance(done(cluster, renew(old, A)), Session)
    assert cluster.leader() is new


def test_a_renewal_waits_for_the_next_leader(cluster: SimulatedCluster) -> None:
    """It waits for up to seven seconds."""
    submit(cluster, cluster.machines[0], create(A, node="n1"))
    cluster.machines[0].kill()
    waiting = [renew(cluster.machines[number], A) for number in (1, 2)]
    for responses in waiting:
        cluster.until(lambda responses=responses: responses.calls)
        assert responses.error is None
        assert isinstance(responses.value, Session)


def test_renewal_without_a_leader_eventually_fails_with_no_leader(
    cluster: SimulatedCluster,
) -> None:
    cluster.machines[0].kill()
    cluster.machines[1].kill()
    began = cluster.world.now
    completion = renew(cluster.machines[2], A)
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, NoLeader)
    assert str(completion.error) == "No cluster leader"
    assert 6.9 <= cluster.world.now - began <= 8.0


def test_renewal_at_a_busy_leader_fails_with_timeout(
    cluster: SimulatedCluster,
) -> None:
    leader = cluster.machines[0]
    submit(cluster, leader, create(A))
    leader.replica.node.life.handle(Trigger.BEGIN_LOAD)
    leader.write(b"k")
    cluster.run(0.1)
    waiting = [renew(machine, A) for machine in cluster.machines[:2]]
    cluster.until(lambda: all(completion.calls for completion in waiting))
    leader.replica.node.life.handle(Trigger.END_LOAD)
    assert [type(completion.error) for completion in waiting] == [Timeout, Timeout]
    assert [completion.effect for completion in waiting] == ["no", "no"]
    done(cluster, renew(leader, A))


def test_many_renewals_share_rounds_and_frames(cluster: SimulatedCluster) -> None:
    ids = [f"{number:08d}{A[8:]}" for number in range(RENEWALS_PER_REQUEST_MAX + 40)]
    leader, follower = cluster.machines[:2]
    for who in ids:
        leader.submit(create(who))
    cluster.run(0.5)
    requested: list[str] = []
    request = follower.transport.request

    def count(to: Any, method: str, *rest: Any) -> None:
        requested.append(method)
        request(to, method, *rest)

    follower.transport.request = count  # type: ignore[method-assign]
    waiting = [renew(follower, who) for who in ids] + [renew(follower, A)]
    cluster.until(lambda: all(completion.calls for completion in waiting))
    assert [completion.value and completion.value.session_id for completion in waiting] == [
        *ids,
        None,
    ]
    assert requested.count("renew_in_term") == 2
    assert follower.replica.timers.renewals.count == 0


def test_pending_renewals_are_limited(cluster: SimulatedCluster) -> None:
    """RC-67."""
    small = SimulatedCluster(1, waiting_requests_max=3).found()
    machine = small.machines[0]
    waiting = [renew(machine, A) for _ in range(4)]
    small.until(lambda: all(completion.calls for completion in waiting))
    assert [type(completion.error) for completion in waiting] == [*[type(None)] * 3, Overloaded]


def test_large_sessions_are_split_across_responses(cluster: SimulatedCluster) -> None:
    """Renewals that do not fit in one response are retried."""
    leader, follower = cluster.machines[:2]
    ids = [f"{number:08d}{A[8:]}" for number in range(5)]
    for who in ids:
        submit(cluster, leader, create(who, name="x" * 500_000))
    cluster.run(0.5)
    whole = Completion()
    leader.replica.timers.renewals.serve_renew(follower.transport.hello, ids, whole)
    assert [item is RETRY_LATER for item in done(cluster, whole)] == [*[False] * 3, True, True]
    waiting = [renew(follower, who) for who in ids]
    cluster.until(lambda: all(completion.calls for completion in waiting))
    assert [completion.value.session_id for completion in waiting] == ids


def test_stopping_node_fails_all_pending_renewals(cluster: SimulatedCluster) -> None:
    cluster.machines[0].kill()
    cluster.machines[1].kill()
    machine = cluster.machines[2]
    waiting, stopped = renew(machine, A), Completion()
    machine.replica.stop(lambda: stopped(None, None))
    cluster.until(lambda: stopped.calls)
    cluster.run(0.1)
    assert isinstance(waiting.error, NoLeader)
    late = renew(machine, A)
    cluster.run(0.1)
    assert isinstance(late.error, NoLeader)


@pytest.mark.parametrize(
    "payload", [None, [], "text", ["short"], [A, 5], [A] * (RENEWALS_PER_REQUEST_MAX + 1)]
)
def test_malformed_forwarded_renewals_are_rejected(cluster: SimulatedCluster, payload: Any) -> None:
    sender = cluster.machines[2].transport.hello
    assert cluster.machines[0].serve(sender, "renew", payload).error is not None
    assert isinstance(cluster.machines[1].serve(sender, "renew", [A]).error, NotLeader)


@pytest.mark.parametrize(
    "item", [5, "text", [A], [A, *[None] * 10], [A, "", "", 0, 0, "", 0, [], [], "1", 1]]
)
def test_invalid_session_in_a_response_fails_only_its_renewal(
    cluster: SimulatedCluster, item: Any
) -> None:
    follower = cluster.machines[1]
    good = [A, "", "n", 0, 0, "", 0, ["c"], [["s", ""]], 4, 4]
    responded: list[Any] = []
    follower.transport.request = (  # type: ignore[method-assign]
        lambda _to, _method, _payload, _timeout, done: responded.append(done)
    )
    first, second = renew(follower, A), renew(follower, B)
    cluster.until(lambda: responded)
    responded[0]([item, good], None)
    assert first.error is not None
    assert second.value == Session(A, "", "n", 0, 0, "", 0, ("c",), (("s", ""),), 4, 4)
    third = renew(follower, A)
    cluster.until(lambda: len(responded) == 2)
    responded[1]([RETRY_LATER], None)
    cluster.until(lambda: len(responded) == 3)
    responded[2]({"no": "list"}, None)
    cluster.until(lambda: len(responded) == 4)
    responded[3]([None], None)
    assert (third.calls, third.value, third.error) == (1, None, None)


# --- sessions and their nodes


def test_session_survives_a_short_outage_of_its_node_but_not_its_removal(
    cluster: SimulatedCluster,
) -> None:
    """The removal comes well before ``node_failure_s``, which would invalidate the session too."""
    leader = cluster.machines[0]
    submit(cluster, leader, create(A, 0.0, node="n2"))
    submit(cluster, leader, create(B, 0.0, node="n2", node_checks=()))
    cluster.machines[2].kill()
    cluster.run(cluster.settings.node_failure_s / 2)
    assert leader.replica.store.session(A) is not None
    removed = Completion()
    leader.replica.remove_member(cluster.machines[2].record.node_id, removed)
    cluster.until(lambda: removed.calls)
    cluster.run(1.0)
    assert leader.replica.store.session(A) is None
    assert leader.replica.store.session(B) is not None
    assert_consistent(cluster)


# --- lock-delay


def start_lock_delay(
    cluster: SimulatedCluster, delay_s: float = 15.0, behavior: int = RELEASE
) -> float:
    """Lock ``k`` with session A, create B, and destroy A. Return the time of the destruction."""
    leader = cluster.leader()
    assert leader is not None
    submit(cluster, leader, create(A, 3600.0, delay_s, behavior=behavior))
    submit(cluster, leader, create(B, 3600.0))
    assert submit(cluster, leader, KvLock(b"k", b"a", A)) is True
    assert submit(cluster, leader, KvLock(b"k", b"b", B)) is False
    assert submit(cluster, leader, SessionDestroy(A)) is True
    return cluster.world.now


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("behavior", [RELEASE, DELETE])
@pytest.mark.parametrize("number", [0, 1])
def test_key_cannot_be_locked_during_its_lock_delay(
    cluster: SimulatedCluster, number: int, behavior: int
) -> None:
    """This holds through any node, and also if the key was deleted with its session."""
    ended = start_lock_delay(cluster, behavior=behavior)
    machine = cluster.machines[number]
    last = machine.replica.raft.log.last_index
    assert submit(cluster, machine, KvLock(b"k", b"b", B)) is False
    outcome = submit(cluster, machine, Txn((TxnOp(Verb.LOCK, b"k", session=B),), 0))
    assert outcome == TxnOutcome((), (TxnError(0, TxnErrorReason.LOCK_DELAY),))
    assert machine.replica.raft.log.last_index == last, "rejected without a log entry"
    cluster.run(ended + 14.9 - cluster.world.now)
    assert submit(cluster, machine, KvLock(b"k", b"b", B)) is False
    cluster.run(0.2)
    assert submit(cluster, machine, KvLock(b"k", b"b", B)) is True
    assert_consistent(cluster)


def test_plain_write_ignores_the_delay_and_a_release_starts_none(cluster: SimulatedCluster) -> None:
    start_lock_delay(cluster)
    machine = cluster.machines[1]
    assert submit(cluster, machine, KvSet(b"k", b"x")) is True
    assert submit(cluster, machine, KvDelete(b"k")) is True
    assert submit(cluster, machine, KvLock(b"other", b"", B)) is True
    assert submit(cluster, machine, KvUnlock(b"other", b"", B)) is True
    assert submit(cluster, machine, create(A, 3600.0)) is True
    assert submit(cluster, machine, KvLock(b"other", b"", A)) is True


def test_a_lock_delay_survives_leader_changes(cluster: SimulatedCluster) -> None:
    """RC-62: leader changes do not restart it either, because every node tracks it."""
    ended = start_lock_delay(cluster)
    cluster.run(5.0)
    cluster.transfer_leadership_to(1)
    assert submit(cluster, cluster.machines[1], KvLock(b"k", b"b", B)) is False
    cluster.run(4.0)
    cluster.transfer_leadership_to(2)
    cluster.run(ended + 14.8 - cluster.world.now)
    assert submit(cluster, cluster.machines[0], KvLock(b"k", b"b", B)) is False
    cluster.run(0.3)
    assert submit(cluster, cluster.machines[0], KvLock(b"k", b"b", B)) is True


def test_restart_extends_a_lock_delay_and_never_shortens_it(cluster: SimulatedCluster) -> None:
    """Consul loses the lock-delay in this case."""
    ended = start_lock_delay(cluster)
    cluster.run(10.0)
    for machine in cluster.machines:
        machine.kill()
    for machine in cluster.machines:
        machine.start()
    began = cluster.world.now
    cluster.until(lambda: cluster.leader() is not None)
    leader = cluster.leader()
    assert leader is not None
    cluster.run(ended + 15.1 - cluster.world.now)
    assert submit(cluster, leader, KvLock(b"k", b"b", B)) is False
    cluster.run(began + 15.1 - cluster.world.now)
    assert submit(cluster, leader, KvLock(b"k", b"b", B)) is True


def test_a_lock_delay_survives_a_snapshot() -> None:
    """RC-62: a node that received its state as a snapshot later becomes the leader."""
    cluster = SimulatedCluster(3, log_entries_max=10).found()
    leader, late = cluster.led_by(0), cluster.machines[2]
    cluster.run(0.1)
    cluster.isolate(late)
    ended = start_lock_delay(cluster)
    for number in range(40):
        leader.write(b"%d" % number)
    cluster.until(lambda: leader.replica.raft.log.base.index > 30)
    cluster.network.heal()
    cluster.until(lambda: late.replica.store.digest == leader.replica.store.digest)
    assert late.events("snapshot_accepted")
    cluster.run(0.5)
    cluster.transfer_leadership_to(2)
    assert submit(cluster, late, KvLock(b"k", b"b", B)) is False
    cluster.run(ended + 14.9 - cluster.world.now)
    assert submit(cluster, late, KvLock(b"k", b"b", B)) is False
    cluster.run(15.0)
    assert submit(cluster, late, KvLock(b"k", b"b", B)) is True
    assert_consistent(cluster)


def test_lock_proposed_right_after_a_session_end_is_rejected(cluster: SimulatedCluster) -> None:
    """The leader checks delays when it proposes the lock, while the session's end is still unapplied."""
    leader = cluster.machines[0]
    submit(cluster, leader, create(A, 3600.0))
    submit(cluster, leader, create(B, 3600.0))
    submit(cluster, leader, KvLock(b"k", b"a", A))
    leader.submit(SessionDestroy(A))
    lock = leader.submit(KvLock(b"k", b"b", B))
    assert done(cluster, lock).value is False
    pair = leader.replica.store.get(b"k")
    assert pair is not None
    assert (pair.session, pair.value) == ("", b"a")


def test_leader_ignores_the_stamp_of_a_forwarded_lock(cluster: SimulatedCluster) -> None:
    """The leader that proposes a lock sets ``as_of``, whatever value the follower sent."""
    start_lock_delay(cluster)
    follower = cluster.machines[1]
    assert submit(cluster, follower, KvLock(b"k", b"b", B, as_of=2**60)) is False
    cluster.run(16.0)
    assert submit(cluster, follower, KvLock(b"k", b"b", B, as_of=0)) is True
    entry = cluster.machines[0].replica.raft.log.last_index
    applied = decode(cluster.machines[2].entries[-1].data)
    assert isinstance(applied, KvLock)
    assert applied.as_of == entry - 1


@pytest.mark.gate
@pytest.mark.integration
def test_elapsed_lock_delays_are_reaped(cluster: SimulatedCluster) -> None:
    start_lock_delay(cluster, 0.5)
    cluster.run(0.5)
    store = cluster.machines[2].replica.store
    assert store.lock_delay(b"k") is not None
    cluster.run(65.0)
    assert store.lock_delay(b"k") is None
    assert_consistent(cluster)


# --- transactions


@pytest.mark.parametrize("number", [0, 1])
def test_transaction_has_the_same_result_through_every_node(
    cluster: SimulatedCluster, number: int
) -> None:
    machine = cluster.machines[number]
    submit(cluster, machine, KvSet(b"a", b"1"))
    ops = (TxnOp(Verb.SET, b"b", b"2"), TxnOp(Verb.GET_TREE, b""))
    result = done(cluster, machine.submit(Txn(ops, 1000)))
    assert isinstance(result, Result)
    assert isinstance(result.value, TxnOutcome)
    assert [(p.key, p.value) for p in result.value.pairs] == [
        (b"b", b""),
        (b"a", b"1"),
        (b"b", b"2"),
    ]
    failed = submit(cluster, machine, Txn((*ops, TxnOp(Verb.CHECK_NOT_EXISTS, b"a")), 1000))
    assert failed == TxnOutcome((), (TxnError(2, TxnErrorReason.KEY_EXISTS),))


def test_large_results_of_forwarded_transactions_do_not_share_a_frame(
    cluster: SimulatedCluster,
) -> None:
    """Each result may fill most of a frame."""
    follower = cluster.machines[1]
    for number in range(8):
        submit(cluster, follower, KvSet(b"large/%d" % number, bytes(400_000)))
    txn = Txn((TxnOp(Verb.SET, b"x"), TxnOp(Verb.GET_TREE, b"large/")), 4 << 20)
    waiting = [follower.submit(txn) for _ in range(5)]
    for completion in waiting:
        assert len(done(cluster, completion).value.pairs) == 9


@pytest.mark.gate
def test_nearly_full_disk_rejects_new_locks_and_sessions_but_releases_them(
    cluster: SimulatedCluster,
) -> None:
    """RC-70."""
    leader = cluster.machines[0]
    submit(cluster, leader, create(A))
    submit(cluster, leader, KvLock(b"k", b"", A))
    cluster.fill(*cluster.machines)
    for command in (
        create(B),
        KvLock(b"k", b"", A),
        Txn((TxnOp(Verb.DELETE, b"k"), TxnOp(Verb.SET, b"k")), 0),
    ):
        responses = leader.submit(command)
        cluster.until(lambda responses=responses: responses.calls)
        assert isinstance(responses.error, DiskNearlyFull)
    assert done(cluster, renew(leader, A)) is not None
    assert submit(cluster, leader, Txn((TxnOp(Verb.DELETE, b"x"),), 0)) == TxnOutcome((), ())
    assert submit(cluster, leader, KvUnlock(b"k", b"", A)) is True
    cluster.run(25.0)
    assert leader.replica.store.session(A) is None
