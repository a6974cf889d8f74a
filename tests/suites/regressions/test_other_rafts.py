"""Regression tests for bugs observed in other Python Raft implementations, run on whole nodes.

Each bug is listed with the more detailed tests that cover it. A test below checks that they exist.

- a crash between a snapshot's rename and log compaction leaves a gap (PySyncObj)
    tests/server/replication/replica/state/test_recovery.py::test_power_loss_at_any_step_of_the_installation_is_recovered
    tests/server/replication/replica/state/test_recovery.py::test_power_loss_at_any_step_of_the_recovery_is_recovered
    tests/server/replication/replica/state/test_recovery.py::test_crash_between_any_two_disk_operations_is_recovered
    tests/suites/corruption/test_compaction_crashes.py::test_power_loss_at_any_step_leaves_no_gap_between_store_and_log
    tests/server/replication/disk/test_journal_crashes.py::test_after_a_crash_at_any_operation_the_old_or_the_new_state_is_found
- after a full restart nothing is committed any more (raftos)
    tests/suites/chaos/test_kill.py::test_acknowledged_writes_survive_sigkill_of_all_nodes
    tests/server/core/raft/test_paper.py::test_5_3_a_commit_covers_all_preceding_entries_of_earlier_leaders
- a duplicate, late or empty AppendEntries truncates valid entries (raftos)
    tests/server/core/raft/test_log.py::test_log_is_truncated_only_at_a_conflict
    tests/server/core/raft/test_paper.py::test_5_5_requests_are_idempotent
    tests/server/core/raft/scripts/append_never_truncates.txt
- two votes in one term, around a restart (raftos)
    tests/server/core/raft/test_paper.py::test_3_8_a_vote_survives_a_restart
    tests/server/core/raft/test_election.py::test_one_vote_per_term_is_granted_idempotently
    tests/server/replication/disk/test_hard_state.py::test_term_never_decreases_and_vote_never_changes
    tests/server/replication/replica/test_replica.py::test_vote_is_sent_only_after_it_is_durable
- an old leader with a longer log breaks the new one, or never rejoins (raftos)
    tests/server/core/raft/test_paper.py::test_5_3_figure_7_each_follower_converges_to_the_leaders_log
    tests/server/core/raft/scripts/leader_rolled_back.txt
- a write's future is resolved by another entry at its index, or never (raftos, PySyncObj)
    tests/server/replication/replica/requests/test_pending.py::test_write_whose_index_is_reused_has_an_unknown_outcome
    tests/server/replication/replica/requests/test_pending.py::test_write_has_no_effect_if_another_entry_commits_at_its_index
    tests/server/replication/replica/requests/test_pending.py::test_shutdown_fails_requests_in_every_stage
- half of an even number counts as a majority (raftos)
    tests/server/core/raft/test_quorum.py::test_a_majority_is_more_than_half
    tests/server/core/raft/test_quorum.py::test_commit_table
- a value too large for the wire hangs every later write (raftos)
    tests/suites/conformance/test_bad_input.py::test_a_600_kib_value_is_413_on_both_routes
    tests/server/replication/replica/requests/test_forwarding.py::test_invalid_write_is_rejected_without_affecting_its_batch
- a leader in a minority partition keeps serving reads (PySyncObj)
    tests/server/core/raft/test_read_index.py::test_a_read_waits_for_a_quorum_of_a_round_that_began_after_it
    tests/server/core/raft/test_paper.py::test_6_2_a_leader_without_a_quorum_steps_down
    tests/server/core/raft/scripts/read_old_leader.txt
- a node that rejoins with a higher term deposes a healthy leader (raftos, PySyncObj)
    tests/server/core/raft/test_paper.py::test_9_6_pre_vote_a_partitioned_server_does_not_depose_the_leader
    tests/suites/chaos/test_identity.py::test_an_old_volume_of_a_removed_member_comes_back_as_a_new_incarnation
"""

import random
import re
from pathlib import Path

import pytest

from kvnode.errors import LeadershipLost, RemoteProtocolError
from kvnode.server.api.http import HttpSettings
from kvnode.server.api.http.messages import Response
from kvnode.server.core.raft.messages import AppendEntries
from kvnode.server.core.raft.types import HardState, Index, LogId, NodeId, Term
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.replica.codec import decode_foreign, encode
from tests.support.cluster import Completion, Machine, SimulatedCluster
from tests.support.http.kv_requests import parse_kv

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


def test_listed_tests_exist() -> None:
    """The module docstring must not refer to renamed or deleted tests."""
    assert __doc__ is not None
    found = re.findall(r"(tests/[\w/]+\.(?:py|txt))(?:::(\w+))?", __doc__)
    assert len(found) > 25
    missing = [
        f"{path}::{name}"
        for path, name in found
        if not (ROOT / path).exists() or (name and f"def {name}(" not in (ROOT / path).read_text())
    ]
    assert missing == []
    assert __doc__.count("\n- ") == 10, "expected ten listed bugs"


def founded(count: int, **settings: object) -> SimulatedCluster:
    cluster = SimulatedCluster(count, **settings).found()
    cluster.led_by(0)
    return cluster


def written(cluster: SimulatedCluster, machine: Machine, *keys: bytes) -> None:
    responses = [machine.write(key, b"v" + key) for key in keys]
    cluster.until(lambda: all(a.calls for a in responses))
    assert all(a.error is None for a in responses), [a.error for a in responses]


def leader(cluster: SimulatedCluster) -> Machine:
    cluster.until(lambda: cluster.leader() is not None)
    found = cluster.leader()
    assert found is not None
    cluster.until(lambda: found.replica.raft.has_term_commit)
    return found


def converged(cluster: SimulatedCluster, *keys: bytes) -> bool:
    stores = [m.replica.store for m in cluster.machines if not m.replica.stopped]
    return len({s.digest for s in stores}) == 1 and all(
        store.get(key) is not None for store in stores for key in keys
    )


# -- crash between the snapshot and the log --------------------------------------------------------


@pytest.mark.parametrize("steps", range(1, 12))
def test_crash_between_snapshot_and_log_reset_leaves_no_gap(steps: int) -> None:
    """The snapshot file is the commit point, and recovery completes the remaining steps."""
    cluster = founded(3, log_entries_max=8)
    late = cluster.machines[2]
    cluster.isolate(late)
    for number in range(40):
        written(cluster, cluster.machines[0], b"k%d" % number)
    cluster.run(5.0)
    assert cluster.machines[0].replica.raft.log.base.index > late.replica.raft.log.last_index
    late.journal.hold = late.worker.hold = True
    cluster.network.heal()
    done = 0
    while done < steps:
        queue = late.journal if (done + steps) % 2 and len(late.journal.held) else None
        queue = queue or next((q for q in (late.worker, late.journal) if q.held), None)
        if queue is None:
            cluster.run(0.02)
            if converged(cluster, b"k39"):
                break
            continue
        queue.release(1)
        done += 1
    late.kill()
    late.start()
    cluster.until(lambda: converged(cluster, b"k0", b"k39"))
    assert late.fatal is None


# -- restarts ------------------------------------------------------------------------------------------


def test_full_restart_keeps_old_writes_and_commits_new_ones() -> None:
    """The new leader's no-op commits entries of older terms, at which raftos gets stuck (RC-22)."""
    cluster = founded(3)
    written(cluster, cluster.machines[0], b"before")
    unfinished = cluster.machines[0].write(b"unfinished")
    cluster.run(0.0005)
    for machine in cluster.machines:
        machine.kill()
    assert unfinished.calls == 0
    for machine in cluster.machines:
        machine.start()
    written(cluster, leader(cluster), b"after")
    cluster.until(lambda: converged(cluster, b"before", b"after"))


def test_node_votes_once_per_term_even_if_killed_after_voting() -> None:
    """A vote sent before a crash still binds the node after it restarts (RC-2)."""
    cluster = founded(3)
    rng = random.Random(4)
    votes: dict[tuple[str, Term], set[NodeId]] = {}
    for _ in range(30):
        victim = rng.choice(cluster.machines)
        cluster.run(rng.uniform(0.0, 2.5))
        for machine in cluster.machines:
            if machine.stored_log().hard_state.vote is not None:
                key = (machine.name, machine.stored_log().hard_state.term)
                votes.setdefault(key, set()).add(machine.stored_log().hard_state.vote)
        before = victim.stored_log().hard_state
        victim.kill()
        victim.start()
        core = victim.replica.raft._core
        assert HardState(core.term, core.vote) == before
    assert len(votes) > 3, "too few elections"
    assert all(len(given) == 1 for given in votes.values()), votes


def test_rejoining_node_does_not_raise_the_term() -> None:
    """With pre-vote (thesis §9.6), neither a partitioned nor a restarted node deposes the leader."""
    cluster = founded(3)
    apart = cluster.machines[2]
    term = cluster.machines[0].replica.raft.term
    cluster.isolate(apart)
    cluster.run(60.0)
    assert apart.replica.raft.term == term, "the partitioned node started an election"
    cluster.network.heal()
    written(cluster, cluster.machines[0], b"a")
    apart.kill()
    cluster.run(20.0)
    apart.start()
    cluster.run(10.0)
    written(cluster, cluster.machines[0], b"b")
    assert {m.replica.raft.term for m in cluster.machines} == {term}
    assert cluster.leader() is cluster.machines[0]


# -- appends -------------------------------------------------------------------------------------------


def test_duplicate_late_and_empty_appends_never_truncate_the_log() -> None:
    """Replays every request in random order, together with empty ones (RC-23, RC-27)."""
    cluster = founded(3)
    sent: list[AppendEntries] = []
    first = cluster.machines[0]
    send = first.transport.send

    def spy(to: NodeId, batch: object) -> None:
        sent.extend(m for m in batch if isinstance(m, AppendEntries))  # type: ignore[attr-defined]
        send(to, batch)  # type: ignore[arg-type]

    first.transport.send = spy  # type: ignore[method-assign]
    for number in range(30):
        written(cluster, first, b"k%d" % number)
    cluster.run(1.0)
    assert len(sent) > 30
    follower = cluster.machines[1]
    log = follower.replica.raft.log
    before = [log.term_at(Index(i)) for i in range(1, log.last_index + 1)]
    committed = log.commit_index
    hello = first.transport.hello
    rng = random.Random(9)
    handler = follower.transport.handler
    assert handler is not None
    mine = [m for m in sent if m.to == follower.record.node_id]
    empty = [m._replace(entries=(), commit_index=Index(0)) for m in mine]
    beginning = mine[0]._replace(prev=LogId(Index(0), Term(0)), entries=(), commit_index=Index(0))
    for _ in range(200):
        handler.on_messages(hello, [rng.choice([*mine, *empty, beginning])])
    cluster.run(1.0)
    assert [log.term_at(Index(i)) for i in range(1, len(before) + 1)] == before
    assert log.commit_index >= committed
    assert len(follower.entries) >= len(before), "the log on disk was truncated"


def test_old_leader_with_a_longer_log_rejoins_as_a_follower() -> None:
    """The old leader's uncommitted tail is truncated, although its log is longer."""
    cluster = founded(3)
    old = cluster.machines[0]
    written(cluster, old, b"shared")
    cluster.isolate(old)
    lost = [old.write(b"lost%d" % number) for number in range(50)]
    cluster.until(lambda: not old.replica.is_leader)
    new = leader(cluster)
    assert new is not old
    written(cluster, new, b"kept")
    assert old.replica.raft.log.last_index > new.replica.raft.log.last_index
    cluster.network.heal()
    cluster.until(lambda: converged(cluster, b"shared", b"kept"))
    cluster.until(lambda: all(response.calls for response in lost))
    assert old.replica.raft.log.last == new.replica.raft.log.last
    assert all(old.replica.store.get(b"lost%d" % number) is None for number in range(50))
    assert all(response.error is not None for response in lost), "a lost write was acknowledged"


def test_write_completes_once_and_never_with_another_entrys_result() -> None:
    """A write must not succeed because an entry of another term commits at the same index."""
    cluster = founded(3)
    old = cluster.machines[0]
    cluster.isolate(old)
    mine: Completion = old.write(b"mine")
    cluster.run(0.01)
    index = old.replica.raft.log.last_index
    cluster.until(lambda: not old.replica.is_leader)
    new = leader(cluster)
    while new.replica.raft.log.last_index < index + 2:
        written(cluster, new, b"other")
    cluster.network.heal()
    cluster.until(lambda: mine.calls)
    assert isinstance(mine.error, LeadershipLost), "another entry committed at its index"
    assert mine.effect == "no"
    cluster.run(5.0)  # ``Completion`` fails on a second call.
    assert old.replica.store.get(b"mine") is None


# -- majorities ----------------------------------------------------------------------------------------


@pytest.mark.integration
@pytest.mark.parametrize(("count", "lost", "goes_on"), [(2, 1, False), (4, 1, True), (4, 2, False),
                                                        (6, 2, True), (6, 3, False)])  # fmt: skip
def test_half_of_the_voters_is_not_a_majority(count: int, lost: int, goes_on: bool) -> None:
    """Raftos commits with two of four, on both sides of a partition."""
    cluster = founded(count)
    written(cluster, cluster.machines[0], b"before")
    for machine in cluster.machines[count - lost :]:
        machine.kill()
    response = cluster.machines[0].write(b"after")
    cluster.run(60.0)
    assert response.calls == 1
    assert (response.error is None) == goes_on
    if not goes_on:
        assert cluster.leader() is None, "a leader exists without a majority"
        for machine in cluster.machines[: count - lost]:
            assert machine.replica.store.get(b"after") is None


# -- sizes and reads -----------------------------------------------------------------------------------


def test_oversized_value_is_rejected_before_it_is_logged() -> None:
    """The size is checked on receipt and on forwarding, so an oversized value blocks no writes."""
    settings = HttpSettings(node_name="n", value_bytes_max=1000)
    body = b"x" * (1 << 20)
    with pytest.raises(RemoteProtocolError):
        decode_foreign(encode(KvSet(b"k", body)), 1 << 19)
    key = parse_kv("PUT", b"/v1/kv/" + b"k" * 5000, b"", b"", settings)
    assert isinstance(key, Response)
    assert key.status == 400
    cluster = founded(3)
    last = cluster.machines[0].replica.raft.log.last_index
    follower = cluster.machines[1]
    response = Completion()
    too_large = b"x" * (cluster.settings.command_bytes_max + 1)
    follower.replica.write(KvSet(b"k", too_large), response)
    cluster.until(lambda: response.calls)
    assert response.error is not None
    assert cluster.machines[0].replica.raft.log.last_index == last, "an entry was appended"
    written(cluster, follower, b"small")


def test_partitioned_leader_rejects_linearizable_reads() -> None:
    """No quorum confirms the read round (RC-30). PySyncObj served stale values for 30 s."""
    cluster = founded(3, leader_wait_s=3.0)
    old = cluster.machines[0]
    written(cluster, old, b"k")
    cluster.isolate(old)
    new = leader(cluster) if cluster.leader() is not old else None
    early = old.read()
    cluster.until(lambda: not old.replica.is_leader)
    new = new or leader(cluster)
    newer = Completion()
    new.replica.write(KvSet(b"k", b"newer"), newer)
    cluster.until(lambda: newer.calls)
    late = old.read()
    cluster.until(lambda: early.calls and late.calls)
    assert early.value is None
    assert late.value is None
    assert early.effect == late.effect == "no"
