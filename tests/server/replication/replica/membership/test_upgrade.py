"""The cluster's feature level is raised once all members support it, and gates newer features."""

from typing import Any

import pytest

from kvnode.errors import LevelTooLow
from kvnode.server.core import feature_levels
from kvnode.server.core.feature_levels import LEVEL as NEW
from kvnode.server.core.feature_levels import LEVEL_FLOOR as OLD
from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.kv import KvDelete
from kvnode.server.core.store.commands.restore import RestoreFinish, RestorePiece
from kvnode.server.core.store.snapshot import encode_rows
from kvnode.server.replication.replica import codec
from kvnode.server.replication.replica.requests import dispatcher, forwarding
from tests.support.cluster import Completion, Machine, SimulatedCluster

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]

AFTER_S = 30.0
RESTORE = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"


def cluster(*supported: int, **settings: Any) -> SimulatedCluster:
    """Return a cluster at the floor whose nodes support the given levels. The first is the leader."""
    found = SimulatedCluster(len(supported), level=OLD, **{"finalize_after_s": AFTER_S, **settings})
    for machine, level in zip(found.machines, supported, strict=True):
        machine.level = level
    found.found(level=OLD).led_by(0)
    found.until(lambda: set(cluster_levels(found)) == {OLD})
    return found


def cluster_levels(found: SimulatedCluster) -> list[int]:
    return [machine.replica.store.level() for machine in found.machines]


def replace(machine: Machine, level: int) -> None:
    """Restart the machine as a version that supports ``level``."""
    machine.kill()
    machine.level = level
    machine.start()


def finalize(machine: Machine) -> Completion:
    completion = Completion()
    machine.replica.finalize_upgrade(completion)
    return completion


def waits_for(found: SimulatedCluster, machine: Machine) -> Any:
    completion = Completion()
    machine.replica.request_upgrade_status(completion)
    found.until(lambda: completion.calls)
    return completion.value


def appended(found: SimulatedCluster) -> list[int]:
    return [machine.replica.raft.log.last_index for machine in found.machines]


def test_level_is_raised_after_all_members_have_supported_it_for_a_while() -> None:
    found = cluster(NEW, NEW, NEW)
    found.run(AFTER_S - 5)
    assert cluster_levels(found) == [OLD, OLD, OLD]
    found.run(10)
    assert cluster_levels(found) == [NEW, NEW, NEW]
    digests = {machine.replica.store.digest for machine in found.machines}
    assert len(digests) == 1
    for machine in found.machines:
        assert machine.record.level == NEW, "the level must be recorded in the data directory"
        assert machine.transport.hello.cluster_level == NEW


@pytest.mark.integration
def test_one_old_member_keeps_the_cluster_at_the_old_level() -> None:
    found = cluster(NEW, NEW, OLD)
    found.run(3 * AFTER_S)
    assert cluster_levels(found) == [OLD, OLD, OLD]
    before = appended(found)
    for machine in found.machines[:2]:
        completion = finalize(machine)
        found.until(lambda a=completion: a.calls)
        assert isinstance(completion.error, LevelTooLow)
        assert "0.11.0 or newer on all members: n2 runs kvnode 0.10.0" in str(completion.error)
    assert appended(found) == before, "nothing was appended"
    for machine in found.machines[:2]:
        status = waits_for(found, machine)
        assert status == (OLD, NEW, "n2 runs kvnode 0.10.0", -1)


def test_rollback_of_a_member_restarts_the_finalization_timer() -> None:
    found = cluster(NEW, NEW, NEW)
    found.run(AFTER_S - 5)
    replace(found.machines[2], OLD)
    found.run(10)
    replace(found.machines[2], NEW)
    found.run(AFTER_S - 5)
    assert cluster_levels(found) == [OLD, OLD, OLD]
    found.run(10)
    assert cluster_levels(found) == [NEW, NEW, NEW]


@pytest.mark.integration
def test_unreachable_member_blocks_the_upgrade() -> None:
    found = cluster(NEW, NEW, NEW)
    found.isolate(found.machines[2])
    found.run(3 * AFTER_S)
    assert cluster_levels(found) == [OLD, OLD, OLD]
    assert waits_for(found, found.machines[1]).waiting_for == "n2 is unreachable"
    found.network.heal()
    found.run(AFTER_S + 5)
    assert cluster_levels(found) == [NEW, NEW, NEW]


@pytest.mark.integration
def test_operator_can_finalize_when_automatic_finalization_is_off() -> None:
    found = cluster(NEW, NEW, NEW, finalize_after_s=0.0)
    found.run(10 * AFTER_S)
    assert cluster_levels(found) == [OLD, OLD, OLD]
    assert "finalize" in waits_for(found, found.machines[1]).waiting_for
    completion = finalize(found.machines[1])
    found.until(lambda: completion.calls)
    assert completion.value == NEW
    again = finalize(found.machines[2])
    found.run(1)
    assert again.value == NEW
    assert waits_for(found, found.machines[1]) == (NEW, NEW, "", -1)


def test_old_node_cannot_join_and_the_error_names_both_versions() -> None:
    found = cluster(NEW, NEW, NEW, finalize_after_s=1.0)
    found.run(5)
    assert cluster_levels(found) == [NEW, NEW, NEW]
    for machine in found.machines[:2]:
        new = found.add(f"new-{machine.name}")
        new.seeds = [machine.address]
        new.start()
        found.run(10)
        reason = new.replica.status().reason
        assert f"{new.name} runs kvnode 0.10.0" in reason
        assert "its peers need 0.11.0 or newer: start that version there" in reason
        assert new.replica.raft.log.last_index == 0
        assert len(found.machines[0].replica.raft.membership.members) == 3
        replace(new, NEW)
        found.until(lambda n=new: n.replica.store.level() == NEW)
        found.machines[0].replica.remove_member(new.record.node_id, Completion())
        found.run(5)
        new.kill()


def test_old_member_that_returns_after_finalization_gets_no_entries() -> None:
    found = cluster(NEW, NEW, NEW, finalize_after_s=1.0)
    late = found.machines[2]
    found.run(5)
    assert cluster_levels(found) == [NEW, NEW, NEW]
    late.kill()
    late.record = late.record._replace(level=OLD)
    late.level = OLD
    late.start()
    index = late.replica.raft.log.last_index
    found.machines[0].write(b"k")
    found.run(10)
    assert late.fatal is None
    assert late.replica.raft.log.last_index == index
    assert found.machines[0].replica.store.get(b"k") is not None


def test_new_cluster_starts_at_the_level_of_its_initial_members() -> None:
    for supported, level in ((NEW, NEW, NEW), NEW), ((NEW, OLD, NEW), OLD):
        found = SimulatedCluster(3)
        for machine, one in zip(found.machines, supported, strict=True):
            machine.level = one
            machine.start()
        found.until(lambda f=found: f.leader() is not None)
        found.run(2)
        assert cluster_levels(found) == [level] * 3


def test_a_restore_leaves_the_level_alone() -> None:
    found = cluster(NEW, finalize_after_s=1.0)
    found.run(3)
    leader = found.machines[0]
    leader.submit(RestorePiece(RESTORE, 0, encode_rows([])))
    done = leader.submit(RestoreFinish(RESTORE, 1))
    found.until(lambda: done.calls)
    assert done.value.value is True
    assert leader.replica.store.level() == NEW


@pytest.fixture
def deletes_are_new(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pretend that ``KvDelete(cas=…)`` was introduced in the next level."""
    monkeypatch.setattr(feature_levels, "_SHAPES", {**feature_levels._SHAPES})
    with monkeypatch.context() as patch:
        patch.setattr(Feature.UPGRADES, "level", NEW)
        feature_levels.since(cas=Feature.UPGRADES)(KvDelete)
    for module in (codec, dispatcher, forwarding):
        for name in {"MAY_BE_NEW", "_CHECKED"} & set(vars(module)):
            monkeypatch.setattr(module, name, getattr(module, name) | {KvDelete})


@pytest.mark.usefixtures("deletes_are_new")
def test_a_new_field_waits_for_its_level_and_then_works() -> None:
    found = cluster(NEW, NEW, OLD)
    leader, follower, old = found.machines
    for machine in (leader, follower):
        before = appended(found)
        rejected = machine.submit(KvDelete(b"k", 7))
        found.run(1)
        assert isinstance(rejected.error, LevelTooLow)
        assert "n2 runs kvnode 0.10.0" in str(rejected.error)
        assert appended(found) == before
        plain = machine.submit(KvDelete(b"k"))
        found.run(1)
        assert plain.value.value is True, "the command works without the new field"
    replace(old, NEW)
    found.run(5)
    early = follower.submit(KvDelete(b"k", 7))
    found.run(1)
    assert "once the upgrade is finished" in str(early.error)
    found.run(AFTER_S + 5)
    for machine in found.machines:
        done = machine.submit(KvDelete(b"k", 7))
        found.run(1)
        assert done.error is None


@pytest.mark.usefixtures("deletes_are_new")
def test_command_without_new_fields_keeps_its_old_encoding() -> None:
    assert codec.encode(KvDelete(b"k")) == bytes((0x92, 2, 0xC4, 1)) + b"k"
    assert codec.decode_foreign(codec.encode(KvDelete(b"k", 7)), 99) == KvDelete(b"k", 7)


def test_leader_checks_the_level_of_forwarded_commands() -> None:
    found = cluster(NEW, NEW, OLD)
    leader, follower, _ = found.machines
    completion = Completion()
    data = codec.encode(RaiseLevel(NEW))
    follower.transport.request(leader.record.node_id, "write", [data], 5.0, completion)
    found.run(1)
    assert completion.value[0][0] == "level_too_low"


def test_data_directory_is_marked_before_data_of_the_new_level_arrives() -> None:
    """An older version must fail with a clear error instead of reading data that it does not understand."""
    found = cluster(NEW, NEW, NEW)
    follower = found.machines[1]
    member = found.machines[0].transport.hello
    for hello, level in (
        (member._replace(cluster_level=NEW, cluster_id="another"), OLD),
        (member._replace(cluster_level=NEW, node_id="stranger"), OLD),
        (member._replace(cluster_level=NEW + 1), NEW),
    ):
        follower.replica.members.upgrade.on_hello(hello)
        found.run(1)
        assert follower.record.level == level


@pytest.mark.usefixtures("deletes_are_new")
def test_follower_sends_an_old_leader_nothing_that_it_cannot_read() -> None:
    found = cluster(OLD, NEW, NEW)
    follower = found.machines[1]
    rejected = follower.submit(KvDelete(b"k", 7))
    finalized = finalize(follower)
    found.run(1)
    for completion in (rejected, finalized):
        assert "n0 runs kvnode 0.10.0" in str(completion.error)
    assert "n0 runs kvnode 0.10.0" in waits_for(found, found.machines[2]).waiting_for


@pytest.mark.usefixtures("deletes_are_new")
def test_timer_of_the_leader_appends_no_entry_above_the_feature_level() -> None:
    found = cluster(NEW, NEW, OLD)
    before, completion = appended(found), Completion()
    found.machines[0].replica.dispatch.dispatcher.propose_now(KvDelete(b"k", 7), completion)
    assert isinstance(completion.error, LevelTooLow)
    assert appended(found) == before
