"""Exactly one cluster forms, despite crashes, partitions and delayed messages (RC-50, RC-55, RC-56)."""

import itertools
import json
from typing import Any

import pytest

from kvnode.errors import DiskFailed, KvnodeError, Removed
from kvnode.server.core.raft.types import Member, NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.membership.joining.bootstrap import (
    Pledge,
    WhoResponse,
    by_ordinal,
)
from kvnode.server.replication.replica.membership.joining.formation import Formation
from kvnode.server.replication.transport.handshake import PROTOCOL
from tests.support.cluster import CLUSTER, Completion, Machine, SimulatedCluster
from tests.support.disk import SimCrash
from tests.support.planted import fails_with

pytestmark = pytest.mark.slow


def start(count: int = 3, **settings: Any) -> SimulatedCluster:
    cluster = SimulatedCluster(count, **settings)
    for machine in cluster.machines:
        machine.start()
    return cluster


def formed(cluster: SimulatedCluster) -> bool:
    """Whether all nodes belong to a cluster that has a leader and accepts writes."""
    leader = cluster.leader()
    return (
        leader is not None
        and leader.replica.raft.has_term_commit
        and all(m.replica.cluster_id and not m.replica.stopped for m in cluster.machines)
    )


def check_one_cluster(cluster: SimulatedCluster) -> None:
    assert len({machine.record.cluster_id for machine in cluster.machines}) == 1
    completions = [machine.write(machine.name.encode()) for machine in cluster.machines]
    cluster.until(lambda: all(found.calls for found in completions))
    assert [found.error for found in completions] == [None] * len(completions)


def hello(machine: Machine, **changes: Any) -> Hello:
    return machine.transport.hello._replace(**changes)


def request_pledge(machine: Machine, sender: Hello, pledge: str | Pledge) -> list[bool]:
    """Ask a machine for its pledge. Its response is appended to the returned list."""
    completions: list[bool] = []
    payload = pledge.encode() if isinstance(pledge, Pledge) else pledge
    machine.replica.members.formation.serve_pledge(
        sender, payload, lambda given, _error: completions.append(given)
    )
    return completions


def pledge_of(cluster: SimulatedCluster, bootstrapper: int, name: str = "c1") -> Pledge:
    members = tuple(machine.member() for machine in cluster.machines)
    return Pledge(name, members[bootstrapper].node_id, members)


# -- normal bootstrap ---------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_expected_nodes_bootstrap_one_cluster(count: int) -> None:
    cluster = start(count)
    cluster.until(lambda: formed(cluster))
    check_one_cluster(cluster)
    founders = [m.name for m in cluster.machines if m.events("cluster_founded")]
    assert founders == ["n0"]
    assert all(machine.record.pledge == "" for machine in cluster.machines)


def test_bootstrap_waits_until_all_expected_nodes_respond() -> None:
    cluster = SimulatedCluster(3)
    for machine in cluster.machines[:2]:
        machine.start()
    cluster.run(30.0)
    assert not any(machine.record.cluster_id for machine in cluster.machines)
    assert "found 2 of 3" in cluster.machines[0].replica.status().reason
    cluster.machines[2].start()
    cluster.until(lambda: formed(cluster))
    check_one_cluster(cluster)


def test_empty_node_joins_a_reachable_cluster_instead_of_bootstrapping() -> None:
    """RC-50: a wiped node joins, regardless of ``bootstrap_expect``."""
    cluster = start()
    cluster.until(lambda: formed(cluster))
    first = cluster.machines[0]
    cluster_id = first.record.cluster_id
    first.kill()
    first.wipe()
    first.start()
    cluster.until(lambda: first.record.cluster_id)
    assert first.record.cluster_id == cluster_id
    assert not first.events("cluster_founded")


def test_nodes_that_expect_different_sizes_wait_and_report_why() -> None:
    cluster = SimulatedCluster(3)
    cluster.machines[1].settings = SimulatedCluster(2).settings
    for machine in cluster.machines:
        machine.start()
    cluster.run(20.0)
    assert not any(machine.record.cluster_id for machine in cluster.machines)
    assert "expects 2 nodes, not 3" in cluster.machines[0].replica.status().reason


def test_nodes_with_the_same_name_wait_and_report_why() -> None:
    cluster = SimulatedCluster(3)
    cluster.machines[2].record = cluster.machines[2].record._replace(name="n1")
    cluster.machines[2].name = "n1"
    for machine in cluster.machines:
        machine.start()
    cluster.run(20.0)
    assert not any(machine.record.cluster_id for machine in cluster.machines)
    assert "two nodes are named n1" in cluster.machines[0].replica.status().reason


def test_node_without_bootstrap_expect_never_bootstraps() -> None:
    cluster = SimulatedCluster(0)
    alone = cluster.add("n0")
    alone.start()
    cluster.run(20.0)
    assert not alone.record.cluster_id
    assert "not configured to bootstrap" in alone.replica.status().reason


def test_failed_or_empty_discovery_is_retried() -> None:
    """RC-56."""
    cluster = SimulatedCluster(3)
    cluster.machines[0].seeds = []
    for machine in cluster.machines:
        machine.start()
    cluster.run(10.0)
    assert not any(machine.record.cluster_id for machine in cluster.machines)
    cluster.machines[0].seeds = None
    cluster.until(lambda: formed(cluster))


def test_a_failed_write_of_the_identity_stops_the_node() -> None:
    """RC-8."""
    cluster = start()
    victim = cluster.machines[1]

    def save(_cluster_id: str, _pledge: str, done: Any) -> None:
        victim.clock.call_soon(done, DiskFailed("input/output error"))

    victim.identity.save = save  # type: ignore[method-assign, assignment]
    cluster.until(lambda: victim.fatal)
    assert isinstance(victim.fatal, DiskFailed)


# -- crashes ------------------------------------------------------------------------------------------


def crash_after_write(machine: Machine, number: int) -> None:
    """Crash a process once that many pledges and log writes are durable, before the last callback."""
    writes, save = itertools.count(1), machine.identity.save

    def written(*_: object) -> None:
        if next(writes) == number:
            raise SimCrash(machine)

    machine.on_durable = written
    machine.identity.save = lambda cluster_id, pledge, done: save(
        cluster_id, pledge, lambda error: written() or done(error)
    )


def run_with_crashes(cluster: SimulatedCluster, *, wipe: bool = False) -> bool:
    """Run until a cluster forms, restarting any node that crashes. Return whether one did."""
    died = False
    for _ in range(3):
        try:
            cluster.until(lambda: formed(cluster), 60.0)
        except SimCrash as death:
            (victim,) = death.args
            victim.kill()
            if wipe:
                victim.wipe()
            cluster.run(0.5)
            victim.start()
            died = True
        else:
            return died
    raise AssertionError("dies again and again")


@pytest.mark.parametrize("victim", [0, 1, 2])
def test_bootstrap_survives_a_crash_of_any_node_at_any_write(victim: int) -> None:
    at, died = 0, True
    while died:
        at += 1
        cluster = start()
        crash_after_write(cluster.machines[victim], at)
        died = run_with_crashes(cluster)
        if died:
            check_one_cluster(cluster)
        assert at < 40
    assert at > 3


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("victim", [0, 1, 2])
def test_any_node_may_lose_its_volume_while_pledges_are_collected(victim: int) -> None:
    """No cluster was created yet, so pledges to the lost node must be released."""
    for at in (1, 2):
        cluster = start()
        crash_after_write(cluster.machines[victim], at)
        assert run_with_crashes(cluster, wipe=True)
        check_one_cluster(cluster)


@pytest.mark.parametrize("victim", [1, 2])
def test_a_member_may_lose_its_volume_at_any_write(victim: int) -> None:
    """RC-49: it rejoins with a new node id and replaces its old self."""
    at, died = 0, True
    while died:
        at += 1
        cluster = start()
        crash_after_write(cluster.machines[victim], at)
        died = run_with_crashes(cluster, wipe=True)
        if died:
            check_one_cluster(cluster)
        assert at < 40


@pytest.mark.gate
@pytest.mark.integration
def test_bootstrap_survives_a_crash_of_all_nodes_at_any_time() -> None:
    for pause in range(1, 40, 2):
        cluster = start()
        cluster.run(pause * 0.002)
        for machine in cluster.machines:
            machine.kill()
        for machine in cluster.machines:
            machine.start()
        cluster.until(lambda cluster=cluster: formed(cluster), 60.0)  # type: ignore[misc]
        check_one_cluster(cluster)


# -- partial views ------------------------------------------------------------------------------------


@pytest.mark.gate
def test_overlapping_groups_of_nodes_bootstrap_only_one_cluster() -> None:
    """RC-55: a node is pledged to only one group at a time."""
    for seed in range(10):
        cluster = SimulatedCluster(3)
        extra = cluster.add("n3")
        names = cluster.addresses()
        cluster.machines[0].seeds = names[:3]
        for machine in cluster.machines[1:3]:
            machine.seeds = names[1:]
        extra.seeds = names[1:]
        for machine in cluster.machines[seed % 4 :] + cluster.machines[: seed % 4]:
            machine.start()
            cluster.run(0.3)
        cluster.until(lambda cluster=cluster: formed(cluster), 120.0)  # type: ignore[misc]
        check_one_cluster(cluster)


# -- pledges ------------------------------------------------------------------------------------------


def idle(count: int = 3) -> SimulatedCluster:
    """Return nodes that discover no peers and therefore stay idle."""
    cluster = SimulatedCluster(count)
    for machine in cluster.machines:
        machine.seeds = []
        machine.start()
    return cluster


def test_pledge_is_confirmed_only_once_it_is_durable() -> None:
    cluster = idle()
    n0, n1, _ = cluster.machines
    n1.worker.hold = True
    completion = request_pledge(n1, hello(n0), pledge_of(cluster, 0))
    cluster.run(0.1)
    assert completion == []
    n1.worker.release()
    assert completion == [True]
    assert n1.record.pledge


def test_second_bootstrapper_is_rejected_even_while_the_first_pledge_is_being_written() -> None:
    """Two pledges from one node could create two clusters."""
    cluster = idle()
    n0, n1, n2 = cluster.machines
    n1.worker.hold = True
    first = request_pledge(n1, hello(n0), pledge_of(cluster, 0))
    second = request_pledge(n1, hello(n2), pledge_of(cluster, 2, "c2"))
    n1.worker.hold = False
    n1.worker.release()
    third = request_pledge(n1, hello(n2), pledge_of(cluster, 2, "c2"))
    assert (first, second, third) == ([True], [False], [False])
    assert Pledge.decode(n1.record.pledge).cluster_id == "c1"


def test_same_bootstrapper_can_retry() -> None:
    cluster = idle()
    n0, n1, _ = cluster.machines
    for name in ("c1", "c2"):
        completion = request_pledge(n1, hello(n0), pledge_of(cluster, 0, name))
        cluster.run(0.1)
        assert completion == [True]
    assert Pledge.decode(n1.record.pledge).cluster_id == "c2"


def test_every_bootstrap_attempt_uses_the_same_cluster_id() -> None:
    """Otherwise a delayed request could bind a node to a cluster that will never exist."""
    seen: set[str] = set()
    cluster = start()
    cluster.machines[2].worker.hold = True  # it never confirms its pledge
    for _ in range(3):
        cluster.until(lambda: cluster.machines[0].record.pledge)
        seen.add(Pledge.decode(cluster.machines[0].record.pledge).cluster_id)
        cluster.until(lambda: not cluster.machines[0].record.pledge)
    assert len(seen) == 1


def test_stale_response_does_not_release_a_newer_pledge() -> None:
    """The node sends ``who``, then pledges again, and only then receives the response."""
    cluster = SimulatedCluster(3)
    n0, n1, n2 = cluster.machines
    n0.seeds = n2.seeds = []
    n1.seeds = [n0.address]
    for machine in cluster.machines:
        machine.start()
    pledge = pledge_of(cluster, 0)
    request = n1.transport.request_address
    held: list[Any] = []

    def slow(address: str, method: str, payload: Any, timeout_s: float, done: Any) -> None:
        request(
            address,
            method,
            payload,
            timeout_s,
            lambda value, error: held.append((done, value, error)),
        )

    n1.transport.request_address = slow  # type: ignore[method-assign]
    first = request_pledge(n1, hello(n0), pledge)
    cluster.run(0.1)
    assert held, "the responses of one round must be in flight"
    again = request_pledge(n1, hello(n0), pledge)
    cluster.run(0.1)
    assert (first, again) == ([True], [True])
    for done, value, error in held:
        done(value, error)
    cluster.run(0.01)
    assert n1.record.pledge == pledge.encode()


@fails_with(Formation._decide, "self._is_finished", "self._node.cluster_id")
def test_pledge_is_not_released_while_the_cluster_id_is_being_written() -> None:
    cluster = idle()
    n0, n1, _ = cluster.machines
    request_pledge(n1, hello(n0), pledge_of(cluster, 0))
    cluster.until(lambda: n1.record.pledge)
    n1.worker.hold = True
    n1.replica.members.formation.on_hello(hello(n0, cluster_id="c1"))
    n1.replica.members.formation._decide(
        [WhoResponse(hello(n0), empty=True, pledged_to="")], queried=1
    )
    n1.worker.release()
    assert n1.record.cluster_id == "c1"


def test_a_pledge_is_released_when_its_bootstrapper_holds_no_such_cluster() -> None:
    cluster = idle()
    n0, n1, _ = cluster.machines
    request_pledge(n1, hello(n0), pledge_of(cluster, 0))
    cluster.run(0.1)
    cluster.until(lambda: not n1.record.pledge)


def test_a_pledge_is_kept_as_long_as_its_bootstrapper_is_silent() -> None:
    """The bootstrapper may have created the cluster and then gone down."""
    cluster = idle()
    n0, n1, n2 = cluster.machines
    request_pledge(n1, hello(n0), pledge_of(cluster, 0))
    cluster.run(0.01)
    n0.kill()
    n1.seeds = n2.seeds = None
    cluster.run(30.0)
    assert n1.record.pledge
    assert "pledged to a cluster that n0 is bootstrapping" in n1.replica.status().reason


@pytest.mark.parametrize(
    "change",
    ["no_json", "wrong_shape", "deep", "not_bootstrapper", "without_me", "too_few", "twice", "no_id",
     "stranger", "expects", "number"],
)  # fmt: skip
def test_invalid_pledge_request_is_rejected(change: str) -> None:
    """Requests from peers are always validated."""
    cluster = idle()
    n0, n1, n2 = cluster.machines
    good = pledge_of(cluster, 0)
    sender = hello(n0)
    payload: Any = {
        "no_json": "{",
        "wrong_shape": json.dumps(["c1", "n0", [5]]),
        "deep": "[" * 100_000,
        "without_me": good._replace(
            members=(n0.member(), n2.member(), Member(NodeId("x"), "x", "x:1"))
        ),
        "too_few": good._replace(members=good.members[:2]),
        "twice": good._replace(members=(n0.member(), n1.member(), n1.member())),
        "no_id": good._replace(cluster_id=""),
        "stranger": good._replace(bootstrapper=NodeId("x")),
        "number": 5,
    }.get(change, good)
    if change == "not_bootstrapper":
        sender = hello(n2)
    if change == "stranger":
        sender = hello(n0, node_id=NodeId("x"))
    if change == "expects":
        sender = hello(n0, expect=5)
    response = n1.serve(
        sender, "pledge", payload.encode() if isinstance(payload, Pledge) else payload
    )
    cluster.run(0.1)
    assert response.value is False
    assert n1.record.pledge == ""


def test_cluster_member_gives_no_pledge() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    completion = request_pledge(
        cluster.machines[1], hello(cluster.machines[0]), pledge_of(cluster, 0)
    )
    assert completion == [False]
    assert cluster.machines[1].record.cluster_id == CLUSTER


def test_node_with_a_pending_join_request_gives_no_pledge() -> None:
    cluster = idle()
    n0, n1, n2 = cluster.machines
    n1.replica.members.formation._join(
        Hello(PROTOCOL, "other", NodeId("z"), "z", 1, n2.address, "", 0)
    )
    assert request_pledge(n1, hello(n0), pledge_of(cluster, 0)) == [False]


# -- joining ------------------------------------------------------------------------------------------


def test_pledged_node_adopts_its_cluster_from_a_hello() -> None:
    cluster = idle()
    n0, n1, _ = cluster.machines
    request_pledge(n1, hello(n0), pledge_of(cluster, 0))
    cluster.run(0.01)
    n1.replica.members.formation.on_hello(hello(n0, cluster_id="another"))
    cluster.run(0.01)
    assert not n1.record.cluster_id
    n1.replica.members.formation.on_hello(hello(n0, cluster_id="c1"))
    n1.replica.members.formation.on_hello(hello(n0, cluster_id="c1"))
    cluster.run(0.01)
    assert n1.record.cluster_id == "c1"
    assert n1.record.pledge == ""


def test_bootstrapper_does_not_adopt_its_cluster_before_creating_it() -> None:
    cluster = start()
    n0, n1, n2 = cluster.machines
    n2.worker.hold = True  # one pledge is still missing
    cluster.until(lambda: n0.record.pledge)
    mine = Pledge.decode(n0.record.pledge)
    n0.replica.members.formation.on_hello(hello(n1, cluster_id=mine.cluster_id))
    cluster.run(0.1)
    assert not n0.record.cluster_id
    n2.worker.hold = False
    n2.worker.release()
    cluster.until(lambda: formed(cluster))
    check_one_cluster(cluster)


def test_voter_that_missed_the_bootstrap_can_join_without_a_leader() -> None:
    """The others may need its vote to elect a leader, so no leader could admit it."""
    cluster = SimulatedCluster(3)
    members = tuple(machine.member() for machine in cluster.machines)
    for machine in cluster.machines[:2]:
        machine.belongs(members)
    cluster.machines[0].start()
    third = cluster.machines[2]
    third.start()
    cluster.until(lambda: third.record.cluster_id, 20.0)
    assert third.record.cluster_id == CLUSTER
    cluster.machines[1].start()
    cluster.until(lambda: formed(cluster))


def test_rejected_join_is_retried() -> None:
    cluster = SimulatedCluster(3).found()
    new = cluster.add("n3")
    new.start()
    for machine in cluster.machines[:3]:
        machine.kill()
    cluster.run(5.0)
    assert not new.record.cluster_id
    for machine in cluster.machines[:3]:
        machine.start()
    cluster.until(lambda: new.record.cluster_id)


def test_join_request_with_another_nodes_identity_is_rejected() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    errors: list[KvnodeError | None] = []
    for payload in (
        ["x", "x", "x:1"],
        ["n1", "other", "x:1"],
        ["n1"],
        None,
        [1, 2, 3],
        ["", "n", "a"],
    ):
        completion = Completion()
        cluster.machines[1].transport.request(NodeId("n0"), "join", payload, 5.0, completion)
        cluster.until(lambda found=completion: found.calls)  # type: ignore[misc]
        errors.append(completion.error)
    assert all(error is not None for error in errors)


# -- names --------------------------------------------------------------------------------------------


def test_names_are_sorted_by_ordinal() -> None:
    names = ["kv-10", "kv-2", "kv-0", "a", "kv", "10", "9", "kv-2-1", "kv-x", "²", "kv-²"]
    ordered = sorted(names, key=by_ordinal)
    assert ordered.index("kv-2") < ordered.index("kv-10")
    assert ordered.index("9") < ordered.index("10")
    assert sorted(ordered) == sorted(names)


@fails_with(Formation.may_start_over, "pledge is None or", "pledge is not None and")
def test_empty_node_that_was_removed_before_it_learned_of_its_admission_starts_over() -> None:
    """Its node id can never rejoin, and it has no data to lose (RC-47)."""
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    new = cluster.add("n3")
    for step in ("join", "remove"):
        responses = Completion()
        if step == "join":
            leader.replica.members.manager.admit(new.member(), responses)
        else:
            leader.replica.remove_member(new.record.node_id, responses)
        cluster.until(lambda responses=responses: responses.calls)  # type: ignore[misc]
        assert responses.error is None
    new.start()
    cluster.until(lambda: new.fatal is not None, 20.0)
    assert isinstance(new.fatal, Removed)
    assert new.stored_identity.set_aside
    new.kill()
    new.wipe()
    new.start()
    cluster.until(lambda: "n3-2" in leader.replica.raft.membership.voters, 30.0)


def pledged_to(cluster_id: str) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(3)
    machine = cluster.machines[1]
    members = tuple(m.member() for m in cluster.machines)
    pledge = Pledge(cluster_id, members[0].node_id, members).encode()
    machine.record = machine.record._replace(pledge=pledge)
    machine.start()
    return cluster, machine


def test_pledged_node_ignores_a_removal_by_another_cluster() -> None:
    """The pledge holds even if that cluster once removed the node."""
    cluster, machine = pledged_to("c")
    machine.replica.members.removal.removed("another")
    cluster.run(1.0)
    assert machine.fatal is None
    assert not machine.stored_identity.set_aside


@fails_with(Formation.may_start_over, "pledge.cluster_id == removed_by", "False")
def test_pledged_node_starts_over_if_its_own_cluster_removed_it() -> None:
    """It was an initial member but never heard from the cluster, and would otherwise wait forever."""
    cluster, machine = pledged_to("c")
    machine.replica.members.removal.removed("c")
    cluster.until(lambda: machine.fatal is not None)
    assert isinstance(machine.fatal, Removed)
    assert machine.stored_identity.set_aside


def test_node_that_is_storing_its_cluster_id_does_not_start_over() -> None:
    """It is no longer empty once that write completes."""
    cluster, machine = pledged_to("c")
    machine.replica.members.formation.on_hello(machine.transport.hello._replace(cluster_id="c"))
    machine.replica.members.removal.removed("c")
    cluster.run(1.0)
    assert machine.record.cluster_id == "c"
    assert machine.fatal is None
    assert not machine.stored_identity.set_aside


def test_lone_bootstrapper_leads_without_waiting_for_a_tick() -> None:
    cluster = start(1)
    (machine,) = cluster.machines
    cluster.until(lambda: machine.replica.cluster_id)
    joined_at = cluster.world.now
    cluster.until(lambda: formed(cluster))
    assert cluster.world.now - joined_at < machine.replica.settings.tick_s
