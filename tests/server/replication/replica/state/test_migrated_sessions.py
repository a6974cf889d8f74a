"""Sessions from an unfinished migration wait for their holders. Their TTL is 20 s."""

import pytest

from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.restore import header_row
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.core.store.migration import MIGRATION_KEY, MIGRATION_VALUE
from tests.server.replication.replica.state.restores import submit, used
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.store.restores import HOLDER, OTHER, key_row, pieces, session_row


def restored(key: bytes = MIGRATION_KEY) -> tuple[SimulatedCluster, Machine]:
    cluster, leader = used()
    rows = [header_row(1000), session_row(), key_row(key, MIGRATION_VALUE, index=1000)]
    submit(cluster, leader, pieces(rows))
    return cluster, leader


def sessions(machine: Machine) -> list[str]:
    return [session.session_id for session in machine.replica.store.sessions()]


def is_reported(machine: Machine) -> bool:
    return "migration_unfinished" in [each.code for each in machine.replica.conditions.active()]


@pytest.mark.gate
def test_session_waits_under_every_leader_until_the_migration_is_finished() -> None:
    cluster, leader = restored()
    cluster.run(65)
    leader = cluster.transfer_leadership_to(1)
    cluster.run(45)
    assert is_reported(leader)
    submit(cluster, leader, [KvDelete(MIGRATION_KEY)])
    cluster.run(35)
    assert (sessions(leader), is_reported(leader)) == ([HOLDER], False)
    cluster.run(10)
    assert sessions(leader) == []


def test_renewed_and_new_sessions_expire_during_a_migration() -> None:
    cluster, leader = restored()
    leader.replica.renew_session(HOLDER, lambda *_: None)
    submit(cluster, leader, [SessionCreate(OTHER, "", "n0", 0, RELEASE, "1s", 10**9, (), ())])
    cluster.run(45)
    assert sessions(leader) == []


def test_client_cannot_suspend_expiry_by_writing_the_key() -> None:
    cluster, leader = restored(b"other")
    submit(cluster, leader, [KvSet(MIGRATION_KEY, MIGRATION_VALUE)])
    leader = cluster.transfer_leadership_to(1)
    cluster.run(45)
    assert (sessions(leader), is_reported(leader)) == ([], False)
