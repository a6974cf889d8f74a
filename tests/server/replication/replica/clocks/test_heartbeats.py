"""A heartbeat that changes nothing restarts its check's TTL without a log entry (RC-61)."""

from typing import Any

import pytest

from kvnode.errors import NoLeader, RemoteProtocolError
from kvnode.server.core.store.commands.acl import RULES_CHANGED, AclPut, AclWrite, Permitted
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.handover import HandOver
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.sessions import SessionDestroy
from kvnode.server.core.store.commands.table import DECLARATIONS
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    CRITICAL,
    PASSING,
    WARNING,
    AnyRecord,
    Check,
    CheckDefinition,
    Node,
    Service,
)
from kvnode.server.replication.replica.clocks.check_timers import CheckTimers
from kvnode.server.replication.replica.clocks.heartbeats import MUST_WRITE, Heartbeats
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock
from kvnode.server.replication.replica.clocks.unapplied_checks import UnappliedChecks
from kvnode.server.replication.replica.codec import encode
from kvnode.server.replication.replica.requests.dispatcher import Dispatcher
from tests.server.replication.replica.clocks.sessions import SECOND, done, submit
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.planted import fails_with
from tests.support.store.restores import key_row, pieces

TTL_S = 3
BEAT = UpdateCheck("n0", "c", "ttl", PASSING, "")
ACL_CHANGE = AclWrite(0, (AclPut("token", "t", b"{}"),))


def registration(node: str = "n0", service: str = "web", check_id: str = "c") -> Register:
    definition = CheckDefinition(ttl_ns=TTL_S * SECOND)
    check = Check(
        node,
        check_id,
        "",
        PASSING,
        service_id=service,
        type="ttl",
        definition=definition,
        is_local=True,
    )
    return Register(node, service=Service(node, service, service), checks=(check,))


def started(count: int = 3, owner: str = "n0", **settings: Any) -> tuple[SimulatedCluster, Machine]:
    """Return an idle cluster in which every node has the check, and its leader."""
    cluster = SimulatedCluster(count, **settings).found()
    leader = cluster.led_by(0)
    cluster.run(2)
    submit(cluster, leader, registration(owner))
    cluster.run(1.5)
    return cluster, leader


def status(machine: Machine, node: str = "n0") -> str:
    return machine.replica.store.catalog().check(node, "c").status


def last_index(machine: Machine) -> int:
    return machine.replica.raft.log.last_index


def hang_disks(cluster: SimulatedCluster) -> None:
    """Keep new entries uncommitted, while the leader can still be confirmed."""
    for machine in cluster.machines:
        machine.is_disk_hung = True


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("owner", ["n0", CLUSTER_NODE])
@pytest.mark.parametrize(("count", "through"), [(1, 0), (3, 0), (3, 1), (5, 1)])
def test_heartbeats_keep_a_check_passing_without_entries(
    count: int, through: int, owner: str
) -> None:
    cluster, leader = started(count, owner)
    before = last_index(leader)
    for _ in range(3):
        assert submit(cluster, cluster.machines[through], BEAT._replace(node=owner)) is True
        cluster.run(TTL_S - 0.1)
    assert (status(leader, owner), last_index(leader)) == (PASSING, before)
    cluster.run(0.3)
    assert status(leader, owner) == CRITICAL


@pytest.mark.parametrize("change", [{"status": WARNING}, {"output": "busy"}])
def test_change_is_written_once(change: dict[str, str]) -> None:
    cluster, leader = started()
    before = last_index(leader)
    for _ in range(2):
        assert submit(cluster, cluster.machines[1], BEAT._replace(**change)) is True
        cluster.run(0.2)
    assert last_index(leader) == before + 1


def test_lagging_follower_does_not_decide_that_nothing_changed() -> None:
    cluster, leader = started()
    follower = cluster.machines[1]
    follower.is_disk_hung = True
    submit(cluster, leader, BEAT._replace(status=CRITICAL))
    assert status(follower) == PASSING
    assert submit(cluster, follower, BEAT) is True
    assert status(leader) == PASSING


def test_heartbeat_copies_the_new_name_of_a_service_to_its_check() -> None:
    cluster, leader = started()
    submit(cluster, leader, Register("n0", service=Service("n0", "web", "renamed")))
    submit(cluster, leader, BEAT)
    assert leader.replica.store.catalog().check("n0", "c").service_name == "renamed"


def test_outdated_authorization_is_rejected() -> None:
    cluster, leader = started()
    changed_at = done(cluster, leader.submit(ACL_CHANGE)).index
    assert submit(cluster, cluster.machines[1], Permitted(0, BEAT)).reason == RULES_CHANGED
    before = last_index(leader)
    assert submit(cluster, cluster.machines[1], Permitted(changed_at, BEAT)) is True
    assert last_index(leader) == before


_FAILED = registration().checks[0]._replace(status=CRITICAL)
TOUCHING = {
    "update": BEAT._replace(status=CRITICAL),
    "authorized update": Permitted(0, BEAT._replace(check_id="C", status=CRITICAL)),
    "check": Register("n0", checks=(_FAILED,)),
    "service on another node": registration(CLUSTER_NODE, check_id="other"),
    "renamed node": Register("new", Node("some-id", "new", "10.0.0.9")),
    "removed check": Deregister("n0", check_id="c"),
    "removed service": Deregister("n0", "web"),
    "removed node": Deregister("n0"),
    "transaction": Txn((TxnOp(Verb.SET, b"", record=AnyRecord.of(_FAILED)),), 10_000),
    "handover": HandOver("n0", ("web",)),
    "ACLs": ACL_CHANGE,
    "restore": pieces([key_row(b"a")], 1)[-1],
}
UNRELATED = {
    "key": KvSet(b"a", b"1"),
    "transaction on keys": Txn((TxnOp(Verb.SET, b"a"),), 10_000),
    "update": BEAT._replace(node="n1", status=CRITICAL),
    "registration": registration(service="db", check_id="d"),
    "removed service": Deregister("n0", "db"),
}


def is_written_behind(command: Command) -> bool:
    """Return whether a heartbeat gets an entry while a command is in the log but not committed."""
    cluster, leader = started()
    hang_disks(cluster)
    before = last_index(leader)
    leader.submit(command)
    cluster.until(lambda: last_index(leader) > before, 1)
    before = last_index(leader)
    heartbeat = cluster.machines[1].submit(BEAT)
    cluster.run(0.2)
    assert heartbeat.calls != last_index(leader) - before
    return not heartbeat.calls


@pytest.mark.parametrize("name", TOUCHING)
def test_heartbeat_is_written_behind_an_entry_that_may_touch_its_check(name: str) -> None:
    assert is_written_behind(TOUCHING[name])


@pytest.mark.parametrize("name", UNRELATED)
def test_heartbeat_does_not_wait_for_unrelated_entries(name: str) -> None:
    assert not is_written_behind(UNRELATED[name])


def test_commands_that_can_fail_or_update_a_check_declare_which() -> None:
    concerned = {kind for kind, each in DECLARATIONS.items() if each.checks or each.ends_sessions}
    declared = {kind for kind, each in DECLARATIONS.items() if each.touches_checks}
    assert concerned - declared == {SessionDestroy}


def test_unapplied_copy_of_a_heartbeat_forces_no_further_entry() -> None:
    cluster, leader = started()
    hang_disks(cluster)
    leader.replica.write_internal(BEAT, lambda *_: None)
    cluster.run(0.1)
    assert submit(cluster, leader, BEAT) is True


@fails_with(Dispatcher.propose_now, "self._announce(command, position.index)", "pass")
def test_heartbeat_is_written_behind_an_expiry() -> None:
    cluster, leader = started()
    hang_disks(cluster)
    before = last_index(leader)
    cluster.until(lambda: last_index(leader) > before, TTL_S)
    heartbeat = leader.submit(BEAT)
    cluster.run(0.2)
    assert (heartbeat.calls, last_index(leader)) == (0, before + 2)


@fails_with(UnappliedChecks.may_change, "self.has_inherited", "False")
def test_heartbeat_is_written_behind_the_entries_of_an_earlier_leader() -> None:
    cluster, leader = started()
    successor = cluster.machines[1]
    successor.replica.node.life.may_apply = False  # as while a long command is applied
    submit(cluster, leader, BEAT._replace(status=CRITICAL))
    cluster.transfer_leadership_to(1)
    assert status(successor) == PASSING
    before = last_index(successor)
    heartbeat = successor.submit(BEAT)
    cluster.run(0.2)
    assert not heartbeat.calls
    assert last_index(successor) > before


@fails_with(
    Heartbeats._renew_confirmed,
    "self._confirmations.confirm(requester, term, partial(self._on_confirmed, commands, done))",
    "self._on_confirmed(commands, done, 1, None)",
)
def test_partitioned_leader_acknowledges_no_heartbeat() -> None:
    cluster, leader = started()
    cluster.isolate(leader)
    heartbeat = leader.submit(BEAT)
    cluster.until(lambda: heartbeat.calls)
    assert isinstance(heartbeat.error, NoLeader)


def test_heartbeat_reaches_the_next_leader_which_honors_its_ttl() -> None:
    cluster, leader = started()
    follower = cluster.machines[1]
    leader.kill()
    assert submit(cluster, follower, BEAT) is True
    cluster.run(TTL_S - 0.1)
    assert status(follower) == PASSING
    cluster.until(lambda: status(follower) == CRITICAL, 1)


@fails_with(Heartbeats._renew_confirmed, "self._restart_ttl(check)", "pass")
def test_check_does_not_expire_during_a_slow_confirmation() -> None:
    cluster, leader = started()
    submit(cluster, leader, BEAT)
    cluster.run(TTL_S - 0.1)
    before = last_index(leader)
    cluster.network.delay = lambda _start, _to: 0.2
    assert submit(cluster, leader, BEAT) is True
    assert last_index(leader) == before


@fails_with(Heartbeats._renew, "self._restart_ttl(check)", "pass")
def test_ttl_counts_from_the_end_of_a_slow_confirmation() -> None:
    cluster, leader = started()
    cluster.network.delay = lambda _start, _to: 0.2
    submit(cluster, leader, BEAT)
    before = last_index(leader)
    cluster.run(TTL_S - 0.1)
    assert last_index(leader) == before


@fails_with(LeaderClock.advance, "if not self._is_stopped:", "if True:")
def test_heartbeats_do_not_advance_a_stopped_clock() -> None:
    """Another check's updates may need entries, which a full leader rejects."""
    cluster, leader = started(1)
    submit(cluster, leader, registration(service="db", check_id="d"))
    cluster.fill(leader, completely=True)
    for _ in range(100 * TTL_S):
        assert submit(cluster, leader, BEAT) is True
        cluster.run(0.02)
    cluster.free_space(leader)
    cluster.run(0.2)
    assert leader.replica.store.catalog().check("n0", "d").status == PASSING


def test_stopping_node_fails_its_queued_heartbeats() -> None:
    cluster, _ = started()
    follower = cluster.machines[1]
    heartbeat = follower.submit(BEAT)
    follower.replica.halt()
    cluster.until(lambda: heartbeat.calls, 1)
    assert isinstance(heartbeat.error, NoLeader)


def test_leader_executes_no_other_command_in_a_batch_of_heartbeats() -> None:
    cluster, leader = started()
    sender, term = cluster.machines[1].transport.hello, leader.replica.raft.term
    response = leader.serve(
        sender, "renew_checks", (term, [encode(KvSet(b"a", b"")), encode(BEAT)])
    )
    assert response.value == [MUST_WRITE, leader.replica.store.data_index]
    assert isinstance(
        leader.serve(sender, "renew_checks", (term, [b"?"])).error, RemoteProtocolError
    )


@fails_with(CheckTimers.run, "self._unapplied.is_updated(key)", "False")
def test_check_does_not_expire_behind_an_update_that_was_appended_before_it_had_a_ttl() -> None:
    cluster, leader = started()
    cluster.until(lambda: status(leader) == CRITICAL, TTL_S)
    cluster.network.delay = lambda _start, _to: 0.1
    leader.submit(BEAT)
    cluster.run(0.15)  # the followers have this entry, and the leader has not applied it
    hang_disks(cluster)
    leader.submit(BEAT)
    cluster.until(lambda: status(leader) == PASSING, 1)
    before = last_index(leader)
    cluster.run(TTL_S + 0.5)
    assert last_index(leader) == before
