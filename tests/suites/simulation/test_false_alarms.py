"""The simulator injects only faults that kvnode must survive, and accepts every correct outcome."""

from dataclasses import replace

import pytest

from kvnode.errors import PeerUnreachable
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.raft.types import Member, NodeId
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.sessions import (
    KvLock,
    ReapLockDelays,
    SessionCreate,
    SessionDestroy,
)
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.replication.replica.clocks.session_timers import NODE_CHECK
from kvnode.server.replication.replica.codec import encode
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.cluster import Simulation
from tests.suites.simulation.nemesis import Nemesis
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.swarm import undisturbed
from tests.suites.simulation.workloads.blocking_queries import BlockingQueries
from tests.suites.simulation.workloads.sessions import Sessions
from tests.suites.simulation.workloads.upgrades import Upgrades
from tests.support.followers import behind, caught_up
from tests.support.network import SimTransport
from tests.support.planted import fails_with


def running(size: int, *workloads: str, spare: int = 0) -> Simulation:
    """Return a simulation that has a leader, but neither clients nor faults."""
    swarm = replace(
        undisturbed(1),
        size=size,
        machines=size + spare,
        record_s=0.0,
        workloads=dict.fromkeys(workloads, 1.0),
    )
    simulation = Simulation(1, swarm=swarm)
    for node in simulation.machines[:size]:
        simulation.start(node)
    simulation.until(simulation.leader)
    simulation.run(0.5)
    return simulation


def create_session(simulation: Simulation, number: int, node: str = "kv-0") -> str:
    session = f"{number:08d}-0000-4000-8000-000000000000"
    simulation.submit(
        simulation.leader(),
        SessionCreate(session, "", node, 10**8, RELEASE, "", 0, (NODE_CHECK,), ()),
    )
    return session


@fails_with(SimNode.__init__, "ordinal >= self.settings.bootstrap_expect", "False")
def test_added_nodes_do_not_bootstrap_while_the_cluster_is_down() -> None:
    simulation = running(1, spare=1)
    first, added = simulation.machines
    first.kill()
    simulation.start(added)
    simulation.run(3.0)
    assert not added.record.cluster_id


@fails_with(SimNode.wipe, "self.settings.bootstrap_expect == 1", "False")
def test_single_bootstrapper_does_not_bootstrap_again_on_a_wiped_volume() -> None:
    simulation = running(1)
    (node,) = simulation.machines
    node.kill()
    node.wipe()
    simulation.start(node)
    simulation.run(3.0)
    assert not node.record.cluster_id


@fails_with(Nemesis._membership, "node.outdated or ", "")
def test_no_volume_is_wiped_while_another_has_an_undetected_rollback() -> None:
    simulation = running(3)
    simulation.machines[1].outdated = True
    simulation.nemesis._fault_wipe()
    assert len(simulation.up()) == 3


@fails_with(SimTransport.send_snapshot, "(peer.addresses,", "(peer.addresses[:1],")
def test_snapshot_reaches_a_peer_at_any_of_its_addresses() -> None:
    cluster, leader, late = behind()
    leader.transport.set_peers({"n1": ("n1:1",), "n2": ("old:1", "n2:1")})
    leader.transport.set_peers = lambda _peers: None
    cluster.network.heal()
    cluster.until(lambda: caught_up(leader, late), 10.0)


@fails_with(Bench.request, "self._unanswered[number] = (node, node.life, text, finish)", "pass")
def test_final_drain_waits_for_a_request_in_transit() -> None:
    simulation = running(1)
    client = Client("c", simulation.rng, lambda: None, 1.0)
    simulation.bench.write(client, simulation.leader(), KvSet(b"k", b""), lambda *_: None)
    assert simulation.bench.unanswered()


@fails_with(BlockingQueries._make_next_change, "and self.bench.up()", "", IndexError)
def test_blocking_queries_wait_while_all_nodes_are_down() -> None:
    simulation = running(1, BlockingQueries.name)
    (workload,) = simulation.workloads
    workload._watchers.clear()
    simulation.machines[0].kill()
    assert workload.missing()


@fails_with(Sessions._delay_over, "self._delays.pop(key)", "self._delays[key]")
@pytest.mark.parametrize("is_reaped", [False, True])
def test_session_model_forgets_a_lock_delay_that_has_ended(is_reaped: bool) -> None:
    simulation = running(1, Sessions.name)
    (workload,), leader = simulation.workloads, simulation.leader()
    first, second = create_session(simulation, 1), create_session(simulation, 2)
    simulation.submit(leader, KvLock(b"l/0", b"", first))
    simulation.submit(leader, SessionDestroy(first))
    assert workload._delays
    simulation.run(0.5)
    reap = ReapLockDelays(leader.replica.store.data_index)
    simulation.submit(leader, reap if is_reaped else KvLock(b"l/0", b"", second))
    assert not workload._delays


@fails_with(Sessions._began, "checked and membership.by_name(command.node) is None", "False")
def test_session_may_expire_if_its_node_joined_only_after_its_creation() -> None:
    simulation = running(1, Sessions.name)
    (workload,) = simulation.workloads
    session = create_session(simulation, 1, node="kv-1")
    newcomer = Member(NodeId("kv-1.9"), "kv-1", "kv-1:1")
    workload.members_changed(simulation.invariants.membership.with_learner(newcomer))
    workload.event(simulation.leader(), "session_expired", {"session": session})


@fails_with(Upgrades._writing, "self._removed_before(entry)", "set()")
def test_level_may_rise_after_the_uncommitted_removal_of_an_old_member() -> None:
    simulation = running(3, Upgrades.name)
    raft = simulation.leader().replica.raft
    old = next(node for node in simulation.machines if node.node_id != raft.id)
    for node in simulation.machines:
        node.level, node.version_since = LEVEL + (node is not old), -100.0
    raft.propose_membership(raft.membership.without(old.node_id))
    index = raft.propose([encode(RaiseLevel(LEVEL + 1))]).index
    simulation.invariants.disk_writing(raft.id, raft.log.slice(index, index + 1, 1000))


@pytest.mark.parametrize("took_effect", ["no", "unknown"])
def test_no_volume_is_wiped_while_a_removal_may_be_pending(took_effect: str) -> None:
    """Together, the removal and the lost volume would cost the quorum."""
    simulation = running(3)
    error = PeerUnreachable("the connection broke", took_effect=took_effect)
    for node in simulation.machines:
        node.replica.remove_member = lambda _target, done: done(None, error)
    simulation.nemesis._fault_remove()
    simulation.nemesis._fault_wipe()
    assert ("wiped" in simulation.notes) is (took_effect == "no")
