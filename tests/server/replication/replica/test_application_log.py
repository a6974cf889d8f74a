"""The log lines about checks, deregistrations and locks, in a cluster on virtual time."""

from typing import Any

import pytest

from kvnode.common.process.line_budget import SHARED_LINES_MAX, SUBJECT_LINES_MAX
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.sessions import REPORTED_LOCKS_MAX, KvLock, SessionDestroy
from kvnode.server.core.store.encoding.catalog import (
    UNREACHABLE_CHECK,
    Check,
    CheckDefinition,
    Node,
    Service,
)
from kvnode.server.replication.replica.application_log import FIELD_LENGTH_MAX, PERIOD_S
from tests.server.replication.replica.clocks.sessions import SECOND, A, B, create
from tests.support.cluster import SimulatedCluster

pytestmark = pytest.mark.slow

EVENTS = CHECKS, SERVICES, LOCKS = "check_status_changed", "service_deregistered", "lock_lost"
CHECK = Check("app", "c", "c", "passing", service_id="pay-1", type="ttl", is_local=True)


@pytest.fixture
def cluster() -> SimulatedCluster:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    write(cluster, registration(CHECK))
    return cluster


def registration(*checks: Check) -> Register:
    return Register("app", Node("", "app", "10.0.0.1"), Service("app", "pay-1", "payments"), checks)


def update(status: str, check_id: str = "c") -> UpdateCheck:
    return UpdateCheck("app", check_id, "ttl", status, "secret")


def write(cluster: SimulatedCluster, *commands: Command) -> None:
    for command in commands:
        assert cluster.submit(cluster.machines[1], command) is True
    cluster.run(0.5)


def logged(cluster: SimulatedCluster, event: str, *fields: str) -> list[tuple[Any, ...]]:
    lines = [line for machine in cluster.machines for line in machine.events(event)]
    return [tuple(line[name] for name in fields or line) for line in lines]


def lock_with_check(cluster: SimulatedCluster) -> None:
    write(cluster, create(A, 0, node="app", node_checks=("c",)), KvLock(b"pay/leader", b"", A))


@pytest.mark.gate
def test_outage_is_logged_once_and_not_again_after_a_restart(cluster: SimulatedCluster) -> None:
    timed = CHECK._replace(definition=CheckDefinition(ttl_ns=5 * SECOND, deregister_ns=SECOND))
    write(cluster, registration(timed), update("passing"))
    lock_with_check(cluster)
    cluster.until(lambda: logged(cluster, SERVICES), 90)
    cluster.run(1)
    assert logged(cluster, CHECKS, "service", "previous", "status", "reason") == [
        ("payments", "passing", "critical", "no heartbeat within the TTL")
    ]
    assert logged(cluster, LOCKS, "key", "reason") == [
        ("pay/leader", "the check c became critical")
    ]
    assert logged(cluster, SERVICES, "service", "reason") == [
        ("payments", "the check c was critical for DeregisterCriticalServiceAfter")
    ]
    assert "secret" not in str([logged(cluster, event) for event in EVENTS])
    for machine in cluster.machines:
        machine.kill()
        machine.start()
    cluster.until(cluster.leader)
    write(cluster, create(B))
    assert not any(logged(cluster, event) for event in EVENTS)


def test_change_that_the_next_leader_commits_is_logged_once(cluster: SimulatedCluster) -> None:
    leader, follower = cluster.machines[:2]
    last = leader.replica.raft.log.last_index
    leader.submit(update("warning"))
    cluster.until(lambda: follower.replica.raft.log.last_index > last)
    cluster.isolate(leader)
    cluster.until(lambda: cluster.leader() not in (None, leader))
    assert not logged(cluster, CHECKS)
    cluster.network.heal()
    cluster.until(lambda: logged(cluster, CHECKS))
    write(cluster, update("passing"))
    assert logged(cluster, CHECKS, "status") == [("warning",), ("passing",)]


def test_orderly_client_causes_no_line(cluster: SimulatedCluster) -> None:
    lock_with_check(cluster)
    write(cluster, update("passing"), SessionDestroy(A), Deregister("app", "pay-1"))
    write(cluster, registration(CHECK), Deregister("app"))
    assert not any(logged(cluster, event) for event in EVENTS)


def test_commands_without_an_effect_cause_no_line(cluster: SimulatedCluster) -> None:
    lock_with_check(cluster)
    invalid = CHECK._replace(check_id="d", service_id="missing")
    cluster.submit(cluster.machines[0], registration(CHECK._replace(status="critical"), invalid))
    write(cluster, Deregister("app", "pay-1", if_critical="c"))
    assert not any(logged(cluster, event) for event in EVENTS)


def test_expired_locks_are_logged_without_session_ids_and_urls(cluster: SimulatedCluster) -> None:
    order = A.replace("a", "c")
    keys = [f"a/{A}", f"b/{B}", f"c/{order}", "d/https://user:secret@host/", "e" * 500]
    write(cluster, create(A), create(B, 0), *[KvLock(key.encode(), b"", A) for key in keys])
    cluster.until(lambda: logged(cluster, LOCKS))
    shown = ["a/<session>", "b/<session>", f"c/{order}", "d/<url>", "e" * FIELD_LENGTH_MAX]
    reason = "the session was not renewed within its TTL of 10.0s"
    assert logged(cluster, LOCKS, "key", "reason") == [(key, reason) for key in shown]
    assert not cluster.machines[0].replica.timers.sessions.expiring


def test_only_the_first_locks_of_a_session_get_a_line(cluster: SimulatedCluster) -> None:
    lock_with_check(cluster)
    locks = [KvLock(b"%d" % number, b"", A) for number in range(REPORTED_LOCKS_MAX)]
    write(cluster, *locks, Deregister("app", check_id="c"))
    line = (REPORTED_LOCKS_MAX + 1, "the check c was deregistered")
    assert logged(cluster, LOCKS, "locks", "reason") == [line] * REPORTED_LOCKS_MAX


def test_services_of_a_former_member_are_logged(cluster: SimulatedCluster) -> None:
    write(cluster, Deregister("app", keeps_unbound=True))
    assert logged(cluster, SERVICES, "instance", "reason") == [
        ("pay-1", "its node left the cluster")
    ]


def test_maintenance_mode_is_logged(cluster: SimulatedCluster) -> None:
    check = CHECK._replace(check_id="m", type="maintenance", status="critical")
    write(cluster, registration(check), registration(check), Deregister("app", check_id="m"))
    assert logged(cluster, CHECKS, "reason") == [
        ("maintenance mode began",),
        ("maintenance mode ended",),
    ]


@pytest.mark.gate
def test_flapping_check_is_summarized_with_its_latest_status(cluster: SimulatedCluster) -> None:
    write(cluster, registration(CHECK._replace(check_id="quiet")))
    write(cluster, *[update("critical"), update("passing")] * SUBJECT_LINES_MAX, update("warning"))
    write(cluster, update("critical", "quiet"))
    assert logged(cluster, CHECKS, "check") == [("c",)] * SUBJECT_LINES_MAX + [("quiet",)]
    cluster.run(PERIOD_S + 2)
    summary = cluster.machines[0].events(CHECKS)[-1]
    assert (summary["status"], summary["repeats"]) == ("warning", SUBJECT_LINES_MAX + 1)
    write(cluster, update("passing"))
    assert logged(cluster, CHECKS, "status")[-1] == ("passing",)


def test_mass_failure_hides_no_lost_lock_and_is_counted_when_the_node_stops(
    cluster: SimulatedCluster,
) -> None:
    lock_with_check(cluster)
    checks = [CHECK._replace(check_id=f"c{number}") for number in range(50)]
    write(cluster, registration(*checks))
    for status in ["critical", "passing"] * 5:
        write(cluster, registration(*[check._replace(status=status) for check in checks]))
    write(cluster, update("critical"))
    assert (len(logged(cluster, CHECKS)), len(logged(cluster, LOCKS))) == (SHARED_LINES_MAX, 1)
    cluster.machines[0].replica.halt()
    assert logged(cluster, "log_lines_dropped", "kind", "lines") == [(CHECKS, 1)]


def test_short_outage_of_a_member_is_logged(cluster: SimulatedCluster) -> None:
    """It hides the member's services although no existing check changes its status."""
    cluster.run(5)
    cluster.isolate(cluster.machines[2])
    store = cluster.machines[0].replica.store
    cluster.until(lambda: store.catalog().check("n2", UNREACHABLE_CHECK))
    cluster.network.heal()
    cluster.until(lambda: not store.catalog().check("n2", UNREACHABLE_CHECK))
    cluster.run(1)
    assert logged(cluster, CHECKS, "catalog_node", "status", "reason") == [
        ("n2", "critical", "the member is unreachable"),
        ("n2", "passing", "the member is reachable"),
    ]


def test_registration_that_resets_a_status_is_not_logged_as_a_probe(
    cluster: SimulatedCluster,
) -> None:
    check = CHECK._replace(type="http", status="critical")
    write(cluster, registration(check), update("passing")._replace(type="http"))
    write(cluster, registration(check)._replace(keep_status=True))
    assert logged(cluster, CHECKS, "reason") == [
        ("the check was registered again with this status",),
        ("the http probe succeeded",),
    ]


def test_check_that_only_imitates_maintenance_causes_no_line(cluster: SimulatedCluster) -> None:
    check = CHECK._replace(check_id="m", type="maintenance", is_local=False)
    write(cluster, registration(check), Deregister("app", check_id="m"))
    assert not logged(cluster, CHECKS)
