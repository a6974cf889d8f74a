"""A tiny run of each fixed-rate suite against one kvnode server yields every figure of its table."""

from functools import partial

import pytest

from benchmarks.application import Fleet
from benchmarks.contention import most_overtakers
from benchmarks.fixed_rate import run_contention, run_fleet, run_latency
from benchmarks.fixed_rate_tables import TABLES
from benchmarks.latency import paces
from benchmarks.loads import KEYS
from benchmarks.operations import run_operations
from benchmarks.stats import Measurement
from benchmarks.systems import Kvnode, LoadBalancedKvnode, running
from tests.support.consul import find_consul
from tests.support.ports import free_ports

pytestmark = pytest.mark.integration


def single_node(system, directory):
    class Single(system):
        nodes = 1

    cluster = Single(directory)
    cluster.http_ports, cluster.peer_ports = free_ports(1), free_ports(1)
    return cluster


def assert_complete(outcome):
    assert isinstance(outcome, Measurement), outcome
    assert {row.figure for row in TABLES[outcome.suite].rows} <= set(outcome.figures)


@pytest.mark.gate
@pytest.mark.parametrize(
    ("suite", "system"), [("fleet", Kvnode), ("fleet-address", LoadBalancedKvnode)]
)
def test_fleet_rests_and_is_deployed(suite, system, tmp_path):
    uses_address = system is LoadBalancedKvnode
    fleet = Fleet(4, 2, replacements_per_s=50, uses_cluster_address=uses_address, interval_s=0.1)
    assert_complete(run_fleet(suite, partial(single_node, system), tmp_path, fleet, seconds=0.1))


@pytest.mark.gate
def test_mix_runs_alone_and_with_each_background_operation(tmp_path):
    selected = paces([400])
    with running(partial(single_node, Kvnode), tmp_path) as cluster:
        cluster.seed(KEYS)
        outcomes = list(run_latency([cluster], selected, rounds=1, seconds=0.1))
    for outcome in outcomes:
        assert_complete(outcome)
    assert [outcome.load for outcome in outcomes] == [pace.title for pace in selected]


def test_clients_contend_for_one_lock(tmp_path):
    with running(partial(single_node, Kvnode), tmp_path) as cluster:
        (outcome,) = run_contention([cluster], [3], rounds=1, seconds=0.5)
    assert_complete(outcome)


@pytest.mark.gate
@pytest.mark.timeout(300)
def test_every_operation_is_measured_beside_its_reference(tmp_path, monkeypatch):
    monkeypatch.setenv("CONSUL_BIN", str(find_consul()))
    monkeypatch.setattr("benchmarks.operations.ROUNDS", 1)
    ours, *references = run_operations(tmp_path, 10)
    assert_complete(ours)
    assert_complete(*references)


def test_overtakers_are_later_callers_that_were_served_first():
    assert most_overtakers([1, 2, 3]) == 0
    assert most_overtakers([1, 3, 4, 2, 5]) == 2
