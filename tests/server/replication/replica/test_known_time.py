"""A lone node's running time never overstates an age."""

import math
import random

import pytest

from kvnode.server.replication.replica.known_time import (
    ERROR_MAX_S,
    SPANS_MAX,
    KnownTime,
    RunningTime,
)

DAY = 86_400


def run(saved, time, monotonic, seconds):
    running = RunningTime(saved)
    running.observe(time, monotonic)
    running.observe(time + seconds, monotonic + seconds)
    return running


def known(running):
    return KnownTime(tuple(running.spans))


def test_time_between_two_processes_counts_on_a_host_that_kept_running():
    running = run(run(b"", DAY, 50, 10).encode(), DAY + 1000, 1050, 10)
    assert known(running).since(DAY + 5) == 1005


def test_time_for_which_the_host_was_off_does_not_count():
    running = run(run(b"", DAY, 50, 10).encode(), DAY + 1000, 50, 10)
    assert known(running).since(DAY + 5) == 15
    assert known(running).before(15) == DAY + 5
    assert known(running).before(21) == -math.inf


def test_year_of_daily_reboots_adds_up_in_bounded_space():
    running = RunningTime(b"")
    for day in range(1, 366):
        running = run(running.encode(), day * DAY, 30, DAY - 60)
    assert len(running.spans) == SPANS_MAX
    assert known(running).since(DAY) == 365 * (DAY - 60)


@pytest.mark.parametrize("saved", [b"", b"\xc1", b"\x01", b"\x92\x01\x91\x91\x01"])
def test_unreadable_record_starts_again(saved):
    assert known(run(saved, DAY, 0, 10)).since(0) == 10


@pytest.mark.parametrize("seed", range(20))
def test_no_age_is_overstated_whatever_the_clock_does(seed):
    rng, running = random.Random(seed), RunningTime(b"")
    true = error = booted = 0.0
    stamps = []
    for _ in range(300):
        true += rng.uniform(0, 100)
        if rng.random() < 0.3:
            error += rng.choice((0.6, 30, 5000)) * rng.choice((-1, 1, 1))
        if rng.random() < 0.3:
            running, booted = RunningTime(running.encode()), true
        running.observe(1e9 + true + error, true - booted)
        stamps.append((true, 1e9 + true + error))
        for then, stamp in rng.sample(stamps, min(len(stamps), 10)):
            assert known(running).since(stamp + ERROR_MAX_S) <= true - then + 1e-3
