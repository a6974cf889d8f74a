"""A key expires at its deadline across elections and restarts, and never early because of one clock."""

import pytest

from kvnode.server.core.features import Feature
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.sessions import KvPut
from kvnode.server.replication.replica.clocks import key_timers
from kvnode.server.replication.replica.clocks.key_timers import GRACE_S, KeyTimers
from kvnode.server.replication.replica.clocks.timekeeper import IDLE_S, Timekeeper
from tests.support.builds import CURRENT, PREVIOUS_BUILD
from tests.support.cluster import SimulatedCluster
from tests.support.planted import fails_with

LATE_S = 3.0
"""The time between two marks, and that of an election which the wall clocks cannot prove."""
MARKED_S = 0.3
"""A long TTL has its mark after this long."""


def started(count=3, errors=()):
    cluster = SimulatedCluster(count, finalize_after_s=0)
    for machine, error_s in zip(cluster.machines, errors, strict=False):
        machine.clock_error_s = error_s
    cluster.found().led_by(0)
    return cluster


def put(cluster, ttl_s, key=b"a"):
    """Write a key, and return its true deadline."""
    deadline = cluster.world.now + ttl_s
    cluster.submit(cluster.leader(), KvPut(key, b"v", ttl_ns=int(ttl_s * 1e9)))
    return deadline


def expiry(cluster, key=b"a"):
    def is_stored():
        return any(machine.replica.store.get(key) for machine in cluster.up())

    cluster.until(is_stored)
    cluster.until(lambda: not is_stored(), 200)
    return cluster.world.now


def stop_all(cluster, seconds):
    """Turn all hosts off for a while, and return the time at which they have a leader again."""
    for machine in cluster.machines:
        machine.kill()
    cluster.run(seconds)
    for machine in cluster.machines:
        machine.start()
    cluster.until(lambda: (leader := cluster.leader()) and leader.replica.raft.has_term_commit)
    cluster.run(0.2)
    return cluster.world.now


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("age_s", [0, 2], ids=["before the clocks are compared", "later"])
@pytest.mark.parametrize("error_s", [0, -7200, -4, 4, 7200])
@pytest.mark.parametrize("wrong", [0, 1])
def test_elections_do_not_move_the_deadline(wrong, error_s, age_s):
    cluster = started(errors=[0] * wrong + [error_s])
    cluster.run(age_s)
    deadline = put(cluster, 20)
    for number in (1, 0, 1):
        cluster.run(4)
        cluster.transfer_leadership_to(number)
    assert deadline <= expiry(cluster) <= deadline + LATE_S + max(0, error_s) * (error_s < 5)


@fails_with(Timekeeper._end_round, "count) > OUTAGE_MIN_S * SECOND", "count) > 0")
def test_crash_of_the_leader_gives_no_grace():
    cluster = started()
    cluster.run(2)
    deadline = put(cluster, 15)
    cluster.run(14)
    cluster.machines[0].kill()
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.gate
def test_slow_clock_of_two_does_not_shorten_the_ttl_when_the_third_returns():
    cluster = started(errors=[-7200])
    cluster.machines[2].kill()
    cluster.run(12)
    deadline = put(cluster, 20)
    cluster.run(2)
    cluster.machines[2].start()
    cluster.run(2)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.parametrize("lag_s", [8, 7200])
def test_key_written_after_the_monotonic_clocks_lagged_gets_its_whole_ttl(lag_s):
    """The last readings look recent."""
    cluster = started()
    cluster.run(2)
    for machine in cluster.machines:
        machine.clock_error_s = lag_s
    deadline = put(cluster, 20)
    cluster.run(4)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


def freeze(cluster, machine, seconds):
    machine.suspend(seconds)
    cluster.run(seconds + 1e-6)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("followed_s", [1, 12])
def test_frozen_follower_keeps_the_deadline_as_the_next_leader(followed_s):
    cluster = started()
    cluster.run(2)
    deadline = put(cluster, 100)
    freeze(cluster, cluster.machines[1], 60)
    cluster.run(followed_s)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


def test_loss_of_the_leaders_reading_does_not_look_like_lost_time():
    cluster = started(errors=[0, 0, 2])
    cluster.run(2)
    deadline = put(cluster, 30)
    cluster.run(6)
    cluster.machines[0].kill()
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("jump_s", [-7200, 0.5, 7200])
def test_jump_of_the_leaders_clock_does_not_move_the_deadline(jump_s):
    cluster = started()
    cluster.run(2)
    cluster.machines[0].clock_error_s = jump_s
    deadline = put(cluster, 20)
    cluster.run(4)
    cluster.machines[0].kill()
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.gate
def test_repeated_steps_of_the_clock_do_not_starve_the_scan(monkeypatch):
    monkeypatch.setattr(key_timers, "SCAN_BATCH_MAX", 1)
    cluster = started()
    cluster.run(2)
    for number in range(150):
        put(cluster, 1000, b"a%d" % number)
    put(cluster, 10, b"last")
    cluster.run(1)  # the next leader applies it as a follower
    leader = cluster.transfer_leadership_to(1)
    for step in range(12):
        leader.clock_error_s = step % 2 * 1.5
        cluster.run(3)
    assert leader.replica.store.get(b"last") is None


@pytest.mark.gate
@pytest.mark.parametrize("remedy", ["the third node returns", "the clock is corrected"])
def test_time_before_an_election_counts_as_soon_as_two_clocks_agree(remedy):
    cluster = started(errors=[0, 0, -7200])
    cluster.run(2)
    deadline = put(cluster, 100)
    cluster.run(30)
    cluster.machines[0].kill()
    cluster.run(15)
    cluster.transfer_leadership_to(1)
    cluster.run(2)
    if remedy == "the third node returns":
        cluster.machines[0].start()
    else:
        cluster.machines[2].clock_error_s = 0
    assert deadline <= expiry(cluster) <= deadline + LATE_S


def test_fast_clock_of_two_does_not_prolong_the_ttl():
    cluster = started(errors=[7200])
    cluster.machines[2].kill()
    cluster.run(12)
    put(cluster, 30)
    cluster.machines[2].start()
    cluster.run(2)
    cluster.transfer_leadership_to(1)
    deadline = cluster.world.now + 30
    cluster.run(15)
    cluster.transfer_leadership_to(2)
    assert expiry(cluster) <= deadline + LATE_S


@pytest.mark.gate
def test_clients_get_a_short_time_to_renew_after_an_outage():
    cluster = started()
    cluster.run(2)
    deadline = put(cluster, 150, b"long")
    for key, ttl_s in ((b"short", 10), (b"overdue", 60), (b"renewed", 60)):
        put(cluster, ttl_s, key)
    cluster.run(MARKED_S)
    returned = stop_all(cluster, 100)
    assert expiry(cluster, b"short") == pytest.approx(returned + 10, abs=0.5)
    renewed = put(cluster, 60, b"renewed")
    assert expiry(cluster, b"overdue") == pytest.approx(returned + GRACE_S, abs=0.5)
    assert deadline <= expiry(cluster, b"long") <= deadline + LATE_S
    assert expiry(cluster, b"renewed") == pytest.approx(renewed, abs=0.5)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("led_s", "grace_s"), [(0, GRACE_S), (10, GRACE_S - 10)])
def test_pause_of_all_nodes_is_an_outage_for_the_next_leader_too(led_s, grace_s):
    cluster = started()
    cluster.run(2)
    put(cluster, 60)
    cluster.run(MARKED_S)
    for machine in cluster.machines:
        machine.clock.pause()
    cluster.run(100)
    for machine in cluster.machines:
        machine.clock.resume()
    cluster.run(led_s)
    cluster.machines[0].kill()
    killed = cluster.world.now
    assert expiry(cluster) == pytest.approx(killed + grace_s, abs=LATE_S)


@pytest.mark.gate
def test_earlier_pause_of_the_next_leader_gives_no_grace():
    cluster = started()
    deadline = put(cluster, 50)
    cluster.machines[1].clock.pause()
    cluster.run(10)
    cluster.machines[1].clock.resume()
    cluster.run(38)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.gate
def test_grace_of_an_earlier_term_does_not_continue():
    cluster = started()
    stop_all(cluster, 10)
    first = cluster.machines.index(cluster.leader())
    cluster.transfer_leadership_to((first + 1) % 3)
    deadline = put(cluster, 60)
    cluster.run(55)
    cluster.transfer_leadership_to(first)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.gate
def test_grace_continues_in_a_term_that_follows_soon():
    cluster = started()
    cluster.run(2)
    put(cluster, 40)
    cluster.run(MARKED_S)
    for machine in cluster.machines:
        machine.clock.pause()
    cluster.run(50)
    for machine in cluster.machines:
        machine.clock.resume()
    returned = cluster.world.now
    cluster.run(3)
    first = cluster.machines.index(cluster.leader())
    cluster.transfer_leadership_to((first + 1) % 3)
    cluster.run(5)
    cluster.transfer_leadership_to(first)
    assert returned + GRACE_S - 0.5 <= expiry(cluster) <= returned + GRACE_S + LATE_S


def test_restart_of_all_nodes_is_an_outage_for_the_next_leader_too():
    cluster = started()
    cluster.run(2)
    put(cluster, 40)
    cluster.run(MARKED_S)
    returned = stop_all(cluster, 50)
    cluster.run(3)
    cluster.leader().kill()
    assert returned + GRACE_S - 0.5 <= expiry(cluster) <= returned + GRACE_S + LATE_S


@fails_with(KeyTimers._grace_s, "min(GRACE_S, ttl.ttl_ns / 1e9)", "GRACE_S")
def test_key_that_was_written_after_an_outage_gets_no_grace():
    cluster = started()
    stop_all(cluster, 10)
    first = cluster.machines.index(cluster.leader())
    cluster.run(2)
    deadline = put(cluster, 16)
    cluster.transfer_leadership_to((first + 1) % 3)
    cluster.run(10)
    cluster.transfer_leadership_to(first)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.gate
@pytest.mark.parametrize("count", [1, 3])
def test_leader_that_stays_through_an_outage_extends_its_timers(count, monkeypatch):
    monkeypatch.setattr(key_timers, "SCAN_BATCH_MAX", 1)
    cluster = started(count)
    cluster.run(2)
    for number in range(100):
        put(cluster, 1000, b"a%d" % number)
    put(cluster, 60, b"last")
    cluster.run(57)
    for machine in cluster.machines:
        machine.clock.pause()
    cluster.run(20)
    for machine in cluster.machines:
        machine.clock.resume()
    returned = cluster.world.now
    assert expiry(cluster, b"last") == pytest.approx(returned + GRACE_S, abs=LATE_S)


def test_outage_just_after_a_write_does_not_count_for_that_key():
    cluster = started()
    cluster.run(2)
    put(cluster, 40)
    returned = stop_all(cluster, 50)
    assert expiry(cluster) == pytest.approx(returned + 40, abs=0.5)


def test_full_volume_is_an_outage():
    cluster = started(1)
    put(cluster, 50)
    cluster.fill(*cluster.machines, completely=True)
    cluster.run(60)
    cluster.free_space(*cluster.machines)
    freed = cluster.world.now
    assert expiry(cluster) == pytest.approx(freed + GRACE_S, abs=1)


def test_copy_gets_a_deadline_of_its_own():
    cluster = started()
    put(cluster, 20)
    cluster.run(5)
    deadline = cluster.world.now + 20
    cluster.submit(cluster.leader(), KvCopy(b"a", b"b", False, False, False, None, 9, 999, 99))
    cluster.run(10)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster, b"b") <= deadline + LATE_S


@pytest.mark.gate
def test_lone_node_hands_its_deadlines_to_the_members_that_join():
    cluster = started(1, errors=[-7200])
    deadline = put(cluster, 60)
    for name in ("n1", "n2"):
        cluster.add(name).start()
    cluster.until(lambda: len(cluster.leader().replica.raft.membership.voters) == 3)
    cluster.run(12)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("led_s", [0.3, 12])
@pytest.mark.parametrize("count", [2, 3])
def test_key_written_after_its_leader_was_frozen_gets_its_whole_ttl(count, led_s):
    cluster = started(count)
    put(cluster, 1000, b"earlier")
    cluster.run(2)
    frozen = cluster.machines[0]
    freeze(cluster, frozen, 40)
    cluster.until(cluster.leader)
    deadline = put(cluster, 100)
    cluster.run(led_s)
    frozen.clock_error_s = 0
    cluster.transfer_leadership_to(int(cluster.leader() is frozen))
    assert deadline <= expiry(cluster) <= deadline + LATE_S


def test_every_key_gets_its_grace_although_the_leader_dies_at_once():
    cluster = started()
    count = 3 * key_timers.SCAN_BATCH_MAX
    for number in range(count):
        cluster.leader().replica.write(
            KvPut(b"%d" % number, b"", ttl_ns=40 * 10**9), lambda *_: None
        )
    cluster.run(2)
    returned = stop_all(cluster, 60)
    cluster.leader().kill()
    cluster.run(returned + GRACE_S - 0.5 - cluster.world.now)
    assert cluster.leader().replica.store.count() == count
    cluster.run(LATE_S)
    assert cluster.leader().replica.store.count() == 0


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("error_s", [7200, -7200])
def test_two_clocks_that_disagree_neither_shorten_nor_repeat_the_grace(error_s):
    cluster = started(errors=[error_s])
    put(cluster, 40)
    cluster.run(35)
    for machine in cluster.machines:
        machine.kill()
    cluster.run(60)
    for machine in cluster.machines[:2]:
        machine.start()
    cluster.until(cluster.leader)
    returned = cluster.world.now
    for _ in range(3):
        cluster.run(6)
        cluster.transfer_leadership_to(int(cluster.leader() is cluster.machines[0]))
    cluster.machines[2].start()
    assert returned + GRACE_S <= expiry(cluster) <= returned + GRACE_S + LATE_S


@fails_with(Timekeeper._end_round, " and not is_refuted", "")
def test_rolling_restart_gives_no_grace():
    cluster = started()
    deadline = put(cluster, 40)
    cluster.run(30)
    cluster.machines[1].kill()
    cluster.machines[1].start()
    cluster.run(2)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


def test_loss_of_the_quorum_counts_although_the_leader_went_on_marking():
    cluster = started()
    deadline = put(cluster, 59)
    cluster.run(2)
    for machine in cluster.machines[1:]:
        machine.kill()
    cluster.run(20)
    cluster.machines[1].start()
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@fails_with(ClusterTime.proven, "count + lost", "count")
def test_outage_counts_once_the_clocks_agree_but_not_for_later_writes():
    cluster = started(errors=[0, -7200])
    deadline = put(cluster, 90)
    cluster.run(2)
    for machine in cluster.machines:
        machine.kill()
    cluster.run(40)
    for machine in cluster.machines[:2]:
        machine.start()
    cluster.until(cluster.leader)
    later = put(cluster, 70, b"later")
    cluster.run(40)
    cluster.machines[2].start()
    cluster.run(3)
    cluster.transfer_leadership_to(2)
    assert deadline <= expiry(cluster) <= deadline + LATE_S
    assert later <= expiry(cluster, b"later") <= later + LATE_S


@fails_with(Timekeeper._end_round, "time.epoch if is_noise else epoch", "epoch")
def test_clock_that_jumps_back_and_forth_does_not_speed_up_the_count():
    cluster = started(errors=[0, 3, 7200])
    cluster.run(2)
    deadline = put(cluster, 50)
    for _ in range(10):
        cluster.machines[2].clock_error_s *= -1
        cluster.run(2)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster) <= deadline + 2 * LATE_S


def test_key_whose_deadline_is_far_needs_one_mark_a_minute():
    cluster = started(2)
    put(cluster, 10**6)
    cluster.run(1)
    store = cluster.leader().replica.store
    before = store.applied_index
    cluster.run(58)
    assert store.applied_index == before


def skip(cluster, seconds):
    """Let time pass at no cost, as if all machines had been suspended."""
    for machine in cluster.machines:
        machine.clock_error_s += seconds
    cluster.leader().replica.timekeeper.wanted_upto = cluster.leader().replica.store.data_index
    cluster.run(MARKED_S)


@fails_with(KeyTimers._set, "ttl.ttl_ns > LONG_TTL_S * 1e9", "False")
def test_long_ttl_stays_exact_after_the_marks_were_thinned():
    cluster = started()
    put(cluster, 200_000, b"earlier")
    cluster.run(2)
    deadline = put(cluster, 100_000) - 40 * 20 - 99_000
    cluster.run(1.1)
    for _ in range(40):
        skip(cluster, 20)
    skip(cluster, 99_000)
    for _ in range(70):
        skip(cluster, 0)
    cluster.transfer_leadership_to(1)
    assert deadline <= expiry(cluster) <= deadline + LATE_S


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("error_s", [86_400, 0])
def test_lone_node_counts_only_the_time_for_which_it_ran(error_s):
    cluster = started(1)
    deadline = put(cluster, 80)
    for _ in range(4):
        cluster.run(10)
        cluster.machines[0].clock_error_s += error_s
        stop_all(cluster, 20)
    assert deadline + 80 <= expiry(cluster) <= deadline + 80 + 4 * LATE_S


def test_idle_cluster_writes_one_mark_in_ten_minutes_and_wakes_nobody():
    cluster = started(1)
    store = cluster.leader().replica.store
    cluster.submit(cluster.leader(), KvSet(b"a", b"v"))
    before, heard = store.meta, []
    for change in store.listeners:
        store.listeners[change] = lambda *fields: heard.append(fields)
    cluster.run(IDLE_S)
    assert (store.meta, heard) == (before._replace(applied_index=before.applied_index + 1), [])
    cluster.run(IDLE_S)
    assert store.applied_index == before.applied_index + 2


def released(count, level=Feature.KEY_DEADLINES.level):
    cluster = SimulatedCluster(count, finalize_after_s=0)
    for machine in cluster.machines:
        machine.build = PREVIOUS_BUILD
    cluster.found(level).led_by(0)
    cluster.run(2)
    return cluster


def restart_with(cluster, build):
    for machine in cluster.machines:
        machine.build = build
    return stop_all(cluster, 1)


def finalize(cluster):
    cluster.leader().replica.finalize_upgrade(lambda *_: None)
    cluster.until(lambda: cluster.leader().replica.store.level() >= Feature.CLUSTER_TIME.level)
    cluster.run(2)


@pytest.mark.parametrize("count", [1, 3])
def test_deadlines_of_the_last_release_carry_over(count):
    cluster = released(count)
    deadline = put(cluster, 150)
    cluster.run(65)
    restart_with(cluster, CURRENT)
    cluster.run(5)
    later = put(cluster, 110, b"later")
    cluster.run(20)
    finalize(cluster)
    stop_all(cluster, 1)
    assert deadline <= expiry(cluster) <= deadline + 15
    assert later <= expiry(cluster, b"later") <= later + 10


@pytest.mark.parametrize("count", [1, 3])
def test_keys_expire_before_the_finalization_and_after_a_rollback(count):
    cluster = released(count)
    restart_with(cluster, CURRENT)
    deadline = put(cluster, 5)
    later = put(cluster, 50, b"later")
    assert deadline <= expiry(cluster) <= deadline + LATE_S
    returned = restart_with(cluster, PREVIOUS_BUILD)
    assert later <= expiry(cluster, b"later") <= returned + 50 + LATE_S


def test_election_before_the_finalization_gives_a_grace_only_after_an_outage():
    cluster = released(3)
    put(cluster, 31, b"overdue")
    deadline = put(cluster, 80)
    cluster.run(25)
    returned = restart_with(cluster, CURRENT)
    for _ in range(5):
        cluster.run(9)
        assert (cluster.world.now < returned + GRACE_S) == bool(
            cluster.leader().replica.store.get(b"overdue")
        )
        cluster.transfer_leadership_to(int(cluster.leader() is cluster.machines[0]))
    assert deadline <= expiry(cluster) <= deadline + LATE_S


def test_short_runs_of_a_lone_node_add_up_before_the_finalization():
    """The key's stamp is so far behind that it lies in the time for which the last release ran."""
    cluster = released(1)
    cluster.run(65)
    restart_with(cluster, CURRENT)
    cluster.machines[0].clock_error_s = -60
    deadline = put(cluster, 100)
    cluster.machines[0].clock_error_s = 0
    for _ in range(3):
        cluster.run(20)
        stop_all(cluster, 1)
    assert deadline <= expiry(cluster) <= deadline + 4 * LATE_S


def test_key_of_an_older_release_gets_its_deadline_at_the_level_floor():
    cluster = released(3, Feature.KEY_DEADLINES.level - 1)
    put(cluster, 60)
    cluster.run(10)
    deadline = restart_with(cluster, CURRENT) + 60
    cluster.run(10)
    finalize(cluster)
    cluster.transfer_leadership_to(1)
    cluster.run(10)
    cluster.transfer_leadership_to(2)
    assert deadline - 0.2 <= expiry(cluster) <= deadline + LATE_S
