"""Members in the catalog, their health, and the expiry of checks, in a cluster on virtual time."""

from typing import Any

import pytest

from kvnode.server.core.catalog.serializers import as_reported
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.sessions import KvLock, SessionCreate
from kvnode.server.core.store.encoding.catalog import (
    UNREACHABLE_CHECK,
    Check,
    CheckDefinition,
    Node,
    Service,
)
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.core.store.results import Refused
from kvnode.server.replication.replica.clocks.check_timers import DEREGISTER_MIN_S, CheckTimers
from kvnode.server.replication.replica.clocks.deadlines import Deadlines
from kvnode.server.replication.replica.clocks.registrar import (
    ROUND_S,
    SETTLED_S,
    STABLE_PER_ROUND,
    Registrar,
)
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.planted import fails_with
from tests.support.store.checks import check as audit

pytestmark = pytest.mark.slow

ONE = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"
TWO = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a78"


def catalog(machine: Machine) -> CatalogReader:
    return machine.replica.store.catalog()


def status(machine: Machine, node: str, check_id: str = "serfHealth") -> str:
    found = catalog(machine).check(node, check_id)
    return found.status if found is not None else ""


def submit(cluster: SimulatedCluster, machine: Machine, command: Any) -> Any:
    completion = machine.submit(command)
    cluster.until(lambda: completion.calls)
    assert completion.error is None, completion.error
    return completion.value.value


def session(session_id: str, node: str, *checks: str) -> SessionCreate:
    return SessionCreate(session_id, "", node, 0, RELEASE, "", 0, checks, (), checked=True)


def service(node: str = "n0", **definition: int) -> Register:
    check = Check(
        node,
        "c",
        "c",
        "passing",
        service_id="web",
        type="ttl",
        definition=CheckDefinition(**definition),
        is_local=True,
    )
    return Register(node, service=Service(node, "web", "web"), checks=(check,))


def start_cluster(count: int = 3, **settings: Any) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(count, **settings).found()
    return cluster, cluster.led_by(0)


def assert_consistent(cluster: SimulatedCluster) -> None:
    for machine in cluster.machines:
        if not machine.replica.stopped:
            assert audit(machine.replica.store) == []


# --- members


def test_members_are_registered_as_healthy_immediately() -> None:
    """A client of a new cluster may create a session right away."""
    cluster = SimulatedCluster(3).found()
    cluster.until(cluster.leader)
    leader = cluster.leader()
    assert leader is not None
    assert submit(cluster, leader, session(ONE, "n2", "serfHealth")) is True
    nodes = catalog(leader).nodes()
    assert [node.name for node in nodes] == ["n0", "n1", "n2"]
    assert len(catalog(leader).instances("consul")) == 3
    assert_consistent(cluster)


def test_deleted_member_registration_is_restored() -> None:
    cluster, leader = start_cluster()
    submit(cluster, leader, Deregister("n1"))
    cluster.until(lambda: status(leader, "n1") == "passing")


@pytest.mark.gate
@pytest.mark.integration
def test_large_cluster_reconciles_all_members_in_rotation() -> None:
    """Each round covers some stable members, but an unreachable one is noticed immediately."""
    cluster, leader = start_cluster(2 * STABLE_PER_ROUND + 1, node_failure_s=2.0)
    cluster.run(SETTLED_S + 1.0)
    last = f"n{2 * STABLE_PER_ROUND}"
    for name in ("n1", "n17", last):
        submit(cluster, leader, Deregister(name))
    cluster.until(lambda: all(status(leader, n) for n in ("n1", "n17", last)), 4 * ROUND_S)
    cluster.machines[-1].kill()
    cluster.until(lambda: status(leader, last) == "critical", 2.0 + 1.0 + 3 * ROUND_S)


def test_node_registered_by_a_client_is_left_alone() -> None:
    cluster, leader = start_cluster()
    cluster.until(lambda: status(leader, "n1"))
    outside = Check("n9", "serfHealth", "s", "critical")
    node = catalog(leader).node("n1")
    assert node is not None
    submit(cluster, leader, Register("n9", node._replace(node_id="", name="n9"), checks=(outside,)))
    cluster.run(20.0)
    assert status(leader, "n9") == "critical"


def test_only_a_long_outage_of_a_member_invalidates_its_sessions() -> None:
    """A restart counts as a short outage."""
    cluster, leader = start_cluster(node_failure_s=5.0)
    submit(cluster, leader, session(ONE, "n2", "serfHealth"))
    submit(cluster, leader, session(TWO, "n2"))
    submit(cluster, leader, KvLock(b"k", b"", ONE))
    machine = cluster.machines[2]
    machine.kill()
    cluster.run(4.0)
    machine.start()
    cluster.run(3.0)
    assert status(leader, "n2") == "passing"
    machine.kill()
    cluster.until(lambda: status(leader, "n2") == "critical", 10.0)
    store = leader.replica.store
    assert store.session(ONE) is None
    assert store.session(TWO) is not None
    pair = store.get(b"k")
    assert pair is not None
    assert pair.session == ""
    rejected = submit(cluster, leader, session(ONE, "n2", "serfHealth"))
    assert isinstance(rejected, Refused)
    assert rejected.key == b"Check 'serfHealth' is in critical state"
    machine.start()
    cluster.until(lambda: status(leader, "n2") == "passing", 10.0)
    assert_consistent(cluster)


def test_new_leader_restarts_the_failure_timeout_of_a_member() -> None:
    cluster, leader = start_cluster(5, node_failure_s=4.0)
    cluster.machines[4].kill()
    cluster.run(3.0)
    leader.kill()
    cluster.until(lambda: cluster.leader() not in (None, leader))
    new = cluster.leader()
    assert new is not None
    cluster.run(3.0)
    assert status(new, "n4") == "passing"
    cluster.until(lambda: status(new, "n4") == "critical", 10.0)


def reported_status(machine: Machine, node: str) -> str:
    check = machine.replica.store.catalog().check(node, "serfHealth")
    assert check is not None
    return as_reported(check).status


def is_unreachable(machine: Machine, node: str) -> bool:
    return status(machine, node, UNREACHABLE_CHECK) == "critical"


def settled_cluster(count: int = 3, **settings: Any) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(count, **settings)
    leader = cluster.found().led_by(0)
    cluster.run(1.0)
    return cluster, leader


def test_dead_member_is_unhealthy_within_seconds_and_keeps_its_sessions() -> None:
    cluster, leader = settled_cluster()
    submit(cluster, leader, session(ONE, "n2", "serfHealth"))
    cluster.machines[2].kill()
    cluster.run(4.0)
    assert not is_unreachable(leader, "n2")
    cluster.until(lambda: is_unreachable(leader, "n2"), 2.0)
    assert leader.replica.store.session(ONE) is not None
    cluster.run(1.0)
    assert (status(leader, "n2"), reported_status(leader, "n2")) == ("passing", "critical")
    assert reported_status(leader, "n1") == "passing"
    assert submit(cluster, leader, session(TWO, "n2", "serfHealth")) is True
    cluster.machines[2].start()
    cluster.until(lambda: reported_status(leader, "n2") == "passing", 3.0)
    cluster.until(lambda: not status(leader, "n2", UNREACHABLE_CHECK), 5.0)
    assert_consistent(cluster)


def test_leader_change_does_not_double_the_time_to_detect_a_dead_member() -> None:
    cluster, leader = settled_cluster(5)
    cluster.machines[4].kill()
    cluster.run(4.0)
    leader.kill()
    observer = cluster.machines[1]
    cluster.until(lambda: is_unreachable(observer, "n4") and is_unreachable(observer, "n0"), 6.0)


def test_new_leader_does_not_revive_a_dead_member() -> None:
    """A new leader presumes for one election timeout that all members are reachable."""
    cluster, leader = settled_cluster(node_failure_s=6.0, election_timeout_ms=2000)
    cluster.machines[2].kill()
    cluster.until(lambda: status(leader, "n2") == "critical")
    index = leader.replica.store.catalog().newest_index()
    leader = cluster.transfer_leadership_to(1)
    cluster.run(4.0)
    assert leader.replica.store.catalog().newest_index() == index


def test_graceful_restart_of_the_leader_changes_no_health() -> None:
    cluster, leader = settled_cluster()
    observer = cluster.machines[1]
    cluster.run(1.0)
    index = observer.replica.store.catalog().newest_index()
    leader.replica.stop(leader.kill)
    cluster.run(12.0)
    leader.start()
    cluster.run(3.0)
    assert observer.replica.store.catalog().newest_index() == index
    leader.kill()
    cluster.until(lambda: is_unreachable(observer, "n0"), 7.0)


@pytest.mark.parametrize("statefulset", ["", "kvnode"])
def test_stopped_member_becomes_unhealthy_unless_it_is_a_pod(statefulset: str) -> None:
    cluster, leader = settled_cluster(kubernetes_statefulset=statefulset)
    member = cluster.machines[2]
    member.replica.stop(member.kill)
    cluster.run(13.0)
    assert not is_unreachable(leader, "n2")
    cluster.run(5.0)
    assert (is_unreachable(leader, "n2"), status(leader, "n2")) == (not statefulset, "passing")


def test_removed_member_is_deregistered_and_sessions_without_checks_survive() -> None:
    """A session without checks does not depend on a node."""
    cluster, leader = start_cluster()
    submit(cluster, leader, session(ONE, "n2", "serfHealth"))
    submit(cluster, leader, session(TWO, "n2"))
    leader.replica.remove_member(cluster.machines[2].record.node_id, lambda _value, _error: None)
    cluster.until(lambda: catalog(leader).node("n2") is None)
    store = leader.replica.store
    assert store.session(ONE) is None
    assert store.session(TWO) is not None


@fails_with(Registrar._sweep, "bool(former_members) or", "")
def test_removed_member_is_deregistered_despite_an_update_in_flight() -> None:
    """The member stops being a voter once its removal is in the log, which updates its registration."""
    cluster, leader = start_cluster()
    cluster.run(1.0)
    log, writes = leader.replica.raft.log, leader.journal
    before = log.last_index
    writes.hold = True
    leader.replica.remove_member(cluster.machines[2].record.node_id, lambda _value, _error: None)
    cluster.until(lambda: log.last_index == before + 3)  # the removal, its record and the update
    writes.release(1)
    cluster.until(lambda: log.commit_index == before + 2)
    cluster.run(1.0)  # the leader scans for former members while that update is in flight
    writes.hold = False
    writes.release()
    cluster.until(lambda: catalog(leader).node("n2") is None, 5.0)


# --- checks


def test_check_without_updates_expires_after_its_ttl() -> None:
    """RC-61."""
    cluster, leader = start_cluster()
    submit(cluster, leader, service(ttl_ns=2 * 10**9))
    for _ in range(5):
        cluster.run(1.5)
        assert status(leader, "n0", "c") == "passing"
        assert submit(cluster, cluster.machines[1], UpdateCheck("n0", "c", "ttl", "passing", "o"))
    cluster.run(1.8)
    assert status(leader, "n0", "c") == "passing"
    cluster.run(0.5)
    found = catalog(leader).check("n0", "c")
    assert found is not None
    assert found.status == "critical"
    assert found.output == "TTL expired (last output before timeout follows): o"
    index = found.modify_index
    cluster.run(10.0)
    found = catalog(leader).check("n0", "c")
    assert found is not None
    assert found.modify_index == index


def test_new_leader_restarts_the_ttl_of_a_check() -> None:
    """RC-61."""
    cluster, leader = start_cluster()
    submit(cluster, leader, service(ttl_ns=4 * 10**9))
    cluster.run(3.5)
    leader.kill()
    cluster.until(cluster.leader)
    new = cluster.leader()
    assert new is not None
    cluster.run(3.0)
    assert status(new, "n0", "c") == "passing"
    cluster.until(lambda: status(new, "n0", "c") == "critical", 5.0)


@fails_with(CheckTimers.changed, "self._clock.advance()", "pass")
def test_wait_for_the_first_commit_does_not_shorten_the_ttl_of_an_update() -> None:
    cluster, leader = start_cluster()
    submit(cluster, leader, service(ttl_ns=5 * 10**8))
    leader.kill()
    new, other = cluster.machines[1:]
    new.replica.raft.campaign()
    new.replica.wake()
    cluster.until(lambda: new.replica.is_leader)
    other.journal.hold = True
    report = new.submit(UpdateCheck("n0", "c", "ttl", "passing", "o"))
    cluster.run(0.9)
    other.journal.hold = False
    other.journal.release()
    cluster.until(lambda: report.calls)
    cluster.run(0.4)
    assert status(new, "n0", "c") == "passing"
    cluster.run(0.4)
    assert status(new, "n0", "c") == "critical"


def test_check_does_not_expire_while_its_update_is_unapplied() -> None:
    """A registration with a longer TTL is waiting for a quorum when the shorter TTL runs out."""
    cluster, leader = start_cluster()
    submit(cluster, leader, service(ttl_ns=10**9))
    others = cluster.machines[1:]
    for machine in others:
        machine.journal.hold = True
    longer = leader.submit(service(ttl_ns=60 * 10**9))
    cluster.run(0.9)
    for machine in others:
        machine.journal.hold = False
        machine.journal.release()
    cluster.until(lambda: longer.calls)
    cluster.run(5.0)
    assert status(leader, "n0", "c") == "passing"


def test_check_does_not_expire_while_its_update_is_queued() -> None:
    """A few queued writes wait for those in flight, which may be slow if the disks are."""
    cluster, leader = start_cluster()
    submit(cluster, leader, service(ttl_ns=10**9))
    cluster.run(0.9)
    for machine in cluster.machines:
        machine.journal.hold = True
    others = [leader.write(b"other") for _ in range(8)]
    cluster.run(0.01)
    report = leader.submit(UpdateCheck("n0", "c", "ttl", "passing", "in time"))
    cluster.run(0.5)
    for machine in cluster.machines:
        machine.journal.hold = False
        machine.journal.release()
    cluster.until(lambda: report.calls and all(completion.calls for completion in others))
    assert report.value.index == others[-1].value.index + 1
    assert_consistent(cluster)


def test_a_service_that_stays_critical_is_deregistered() -> None:
    cluster, leader = start_cluster()
    submit(cluster, leader, service(ttl_ns=10**9, deregister_ns=1))
    cluster.until(lambda: status(leader, "n0", "c") == "critical")
    cluster.run(DEREGISTER_MIN_S - 2.0)
    assert catalog(leader).service("n0", "web") is not None
    cluster.until(lambda: catalog(leader).service("n0", "web") is None, 5.0)
    assert_consistent(cluster)


@pytest.mark.gate
@pytest.mark.integration
def test_recovery_resets_the_deregistration_timer() -> None:
    cluster, leader = start_cluster()
    submit(cluster, leader, service(ttl_ns=3600 * 10**9, deregister_ns=1))
    for seen in ("critical", "passing", "critical"):
        submit(cluster, leader, UpdateCheck("n0", "c", "ttl", seen, ""))
        cluster.run(DEREGISTER_MIN_S - 5.0)
        assert catalog(leader).service("n0", "web") is not None


def test_deadlines_are_due_in_order_and_can_be_changed() -> None:
    deadlines = Deadlines[bytes]()
    for number in range(3000):
        deadlines.set(b"%d" % (number % 10), number)
    deadlines.set(b"0", 5.0)
    deadlines.drop(b"1")
    assert b"1" not in deadlines
    assert deadlines.take_due(4.9, 100) == []
    assert deadlines.take_due(5.0, 100) == [b"0"]
    assert deadlines.take_due(2995.0, 2) == [b"2", b"3"]
    assert deadlines.take_due(1e9, 100) == [b"4", b"5", b"6", b"7", b"8", b"9"]
    assert deadlines.take_due(1e9, 100) == []


def test_catalog_is_scanned_one_page_per_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.server.replication.replica.clocks.registrar.SWEEP_PAGE_SIZE", 2)
    cluster, leader = start_cluster()
    for name in ("a", "b", "c", "d", "e", "f", "z"):
        check = Check(name, "serfHealth", "c", "passing", is_local=name in "az")
        submit(cluster, leader, Register(name, Node("", name, "10.0.0.1"), checks=(check,)))
    leader.replica.timers.registrar.members_changed()
    cluster.until(lambda: catalog(leader).node("a") is None)
    rounds = leader.replica.timers.registrar._rounds
    cluster.until(lambda: catalog(leader).node("z") is None)
    assert leader.replica.timers.registrar._rounds >= rounds + 4
    assert len(catalog(leader).nodes()) == 8


def test_new_member_is_registered_before_the_next_round(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise it would be ready but reject services with "Missing node registration"."""
    cluster, leader = start_cluster()
    monkeypatch.setattr("kvnode.server.replication.replica.clocks.registrar.ROUND_S", 1000.0)
    cluster.add("n3").start()
    cluster.until(lambda: catalog(leader).node("n3"))
