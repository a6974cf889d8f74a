"""While a slow entry is applied, a session is renewed unless an unapplied entry may invalidate it."""

import pytest

from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.store import store as store_module
from kvnode.server.core.store.commands.base import DECLARATIONS, Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.cluster_node import CLUSTER_NODE
from kvnode.server.core.store.commands.handover import HandOver
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.sessions import SessionDestroy, dependencies_of
from kvnode.server.core.store.commands.shared_ids import renamed_id
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import CRITICAL, AnyRecord, Check, Node, Service
from kvnode.server.core.store.store import Store
from tests.server.replication.replica.clocks.sessions import A, B, create, renew, submit
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.store.applying import apply
from tests.support.store.memory import MemoryEngine

pytestmark = pytest.mark.slow

NODE_ID = "cccccccc-0c4d-4a44-8e0e-5d6f3f1f0a77"
NODE = Node(NODE_ID, "host", "127.0.0.1")
SERVICE = Service("host", "web", "web")
CHECK = Check("host", "a", "a", "passing", service_id="web", type="ttl", is_local=True)
FAILED = CHECK._replace(check_id="A", status="critical")


def stall(monkeypatch: pytest.MonkeyPatch, command: Command) -> tuple[SimulatedCluster, Machine]:
    """Commit a command behind a slow entry. Session A depends on ``CHECK``, and B on the node alone."""
    cluster = SimulatedCluster(3, apply_steps_max=1).found()
    leader = cluster.led_by(0)
    submit(cluster, leader, Register("host", NODE, SERVICE, (CHECK,)))
    submit(cluster, leader, create(A, node="host", node_checks=("a",)))
    submit(cluster, leader, create(B, node="host", node_checks=()))
    monkeypatch.setattr(store_module, "SMALL_BATCH_ROWS_MAX", 0)
    leader.worker.hold = True
    leader.write(b"slow")
    cluster.until(lambda: leader.replica.storage.applier.is_busy)
    log = leader.replica.raft.log
    index = log.last_index + 1
    leader.submit(command)
    cluster.until(lambda: log.commit_index >= index)
    return cluster, leader


def release(cluster: SimulatedCluster, leader: Machine) -> None:
    leader.worker.hold = False
    leader.worker.release()
    cluster.run(2.0)


@pytest.mark.parametrize(
    ("command", "renewed"),
    [
        (KvSet(b"k", b"v"), {A, B}),
        (Register("host", NODE, SERVICE, (CHECK,)), {A, B}),
        (UpdateCheck("host", "a", "ttl", "warning", ""), {A, B}),
        (Deregister("other"), {A, B}),
        (SessionDestroy(A), {B}),
        (Register("host", checks=(FAILED,)), {B}),
        (UpdateCheck("HOST", "a", "ttl", "critical", ""), {B}),
        (Deregister("host", check_id="a"), {B}),
        (Deregister("host", service_id="web"), set()),
        (Deregister("host"), set()),
        (Register("host", service=SERVICE, replace_checks=True), set()),
        (Register("renamed", NODE._replace(name="renamed")), set()),
        (Txn((TxnOp(Verb.SET, b"", record=AnyRecord(check=FAILED)),), 1 << 20), set()),
    ],
)
def test_only_sessions_that_survive_the_unapplied_entries_are_renewed(
    monkeypatch: pytest.MonkeyPatch, command: Command, renewed: set[str]
) -> None:
    cluster, leader = stall(monkeypatch, command)
    renewals = {who: renew(cluster.machines[1], who) for who in (A, B)}
    cluster.run(2.0)
    assert {who for who, renewal in renewals.items() if renewal.calls} == renewed
    release(cluster, leader)
    for who, renewal in renewals.items():
        assert (renewal.calls, renewal.error) == (1, None)
        assert renewal.value == leader.replica.store.session(who)
    assert (leader.replica.store.session(A) is not None) == (A in renewed)


def test_early_renewals_do_not_make_other_sessions_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader's clock stays stopped, because some sessions and checks cannot be renewed."""
    cluster, leader = stall(monkeypatch, KvSet(b"k", b"v"))
    renewals = []
    for _ in range(600):
        renewals.append(renew(leader, B))
        cluster.run(0.05)
    assert all(renewal.value for renewal in renewals[:-40])
    release(cluster, leader)
    assert leader.replica.store.session(A) is not None


SHARED = Service(CLUSTER_NODE, "web", "web")
COPY = SERVICE._replace(via_cluster=True)


def is_end_predicted(store: Store, *commands: Command) -> bool:
    """Apply commands that invalidate session A, and return whether their declarations predicted that."""
    predicted = []
    for command in commands:
        predicted += DECLARATIONS[type(command)].ends_sessions(command, store.engine)
    session = store.session(A)
    apply(store, *commands)
    assert store.session(A) is None
    return not set(predicted).isdisjoint(dependencies_of(session))


def bound_to(service: Service) -> Store:
    """Return a store in which session A depends on a check of the service."""
    store = Store(MemoryEngine())
    apply(store, RaiseLevel(LEVEL), Register("host", NODE), Register(CLUSTER_NODE))
    apply(
        store, Register(service.node, service=service, checks=(CHECK._replace(node=service.node),))
    )
    apply(store, create(A, node=service.node, node_checks=("a",)))
    return store


def test_registration_with_the_cluster_may_end_a_session_on_a_members_copy() -> None:
    store = bound_to(COPY)
    apply(store, HandOver("host"))
    assert is_end_predicted(store, Register(CLUSTER_NODE, service=SHARED))


def test_deregistration_from_the_cluster_may_end_a_session_on_a_members_copy() -> None:
    store = bound_to(COPY)
    apply(store, Register(CLUSTER_NODE, service=SHARED), HandOver("host"))
    assert is_end_predicted(store, Deregister(CLUSTER_NODE, "web"))


def test_registration_with_a_member_may_end_a_session_on_the_clusters_instance() -> None:
    store = bound_to(SHARED)
    apply(store, Register("host", service=SERVICE))
    assert is_end_predicted(store, Register("host", service=COPY))


def test_registration_may_rename_a_sessions_check_that_a_later_entry_fails() -> None:
    store = bound_to(SHARED)
    apply(store, Register(CLUSTER_NODE, service=Service(CLUSTER_NODE, "db", "db")))
    same_id = CHECK._replace(node=CLUSTER_NODE, service_id="db")
    rename = Register(CLUSTER_NODE, checks=(same_id,), sender="10.0.0.2")
    fail = UpdateCheck(CLUSTER_NODE, renamed_id("a", "web"), "ttl", CRITICAL, "")
    assert is_end_predicted(store, rename, fail)
