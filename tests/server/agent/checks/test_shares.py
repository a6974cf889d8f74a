"""Checks move away from a server that does not run them, and unprobed checks do no harm (RC-86)."""

import asyncio

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.probe_report import ReportProbe
from kvnode.server.replication.replica.clocks.probers import BACKOFF_MIN_S
from tests.server.agent.checks.probed_cluster import ProbedCluster
from tests.support.waiting import until

pytestmark = [pytest.mark.usefixtures("virtual_time"), pytest.mark.slow]


@pytest.fixture
async def servers(virtual_time):
    async with ProbedCluster() as cluster:
        yield cluster


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fault", ["full", "hung", "slow"])
@pytest.mark.parametrize("sick", [0, 2], ids=["leader", "follower"])
async def test_share_of_a_server_with_a_faulty_disk_moves(sick, fault):
    async with ProbedCluster() as servers:
        session = await servers.bind_session(await servers.register(sick))
        dead = await servers.register(sick)
        servers.break_disk(sick, fault)
        await asyncio.sleep(2)
        servers.machines[1].write(b"k")
        await until(lambda: servers.cluster.leader() not in (None, servers.machines[sick]))
        new = await servers.register(sick, "critical")
        servers.faults[dead] = "refuses"
        await asyncio.sleep(8)
        assert f"n{sick}" not in servers.probers
        assert (servers.status(new), servers.status(dead)) == ("passing", "critical")
        assert servers.store.session(session)


async def test_share_follows_the_condition_of_the_runner_although_the_log_keeps_up(servers):
    isolation = servers.machines[2].replica.isolation
    isolation.update(True)
    isolation.update = lambda _is_isolated: None
    await until(lambda: servers.probers == ("n0", "n1"), timeout_s=3)
    del isolation.update
    await until(lambda: len(servers.probers) == 3, timeout_s=3)


async def test_busy_server_that_keeps_up_retains_its_share(servers):
    leader = servers.machines[0]
    before = leader.events("probers_changed")
    servers.machines[2].disk_latency = lambda: 0.5
    for _ in range(100):
        await servers.write(KvSet(b"k", b"v"))
        await asyncio.sleep(0.1)
    assert leader.events("probers_changed") == before
    assert not leader.replica.timers.probers.warning


async def test_server_that_stalls_again_waits_before_its_share_returns(servers):
    journal = servers.machines[2].journal
    for is_relapse in (False, True):
        journal.hold = True
        await servers.write(KvSet(b"k", b"v"))
        await until(lambda: "n2" not in servers.probers)
        journal.hold = False
        journal.release()
        await asyncio.sleep(BACKOFF_MIN_S / 2)
        assert ("n2" not in servers.probers) == is_relapse
    await until(lambda: "n2" in servers.probers, timeout_s=BACKOFF_MIN_S)


async def test_check_that_no_node_runs_is_reported_and_deregisters_nothing(deregister_s):
    async with ProbedCluster() as servers:
        monitor = servers.machines[0].replica.timers.probers
        servers.break_disk(2, "hung")
        unknown = await servers.register(2, "critical", node="n2")
        dead = await servers.register(1, "critical", node="n1")
        servers.faults[dead] = "refuses"
        await asyncio.sleep(deregister_s + 3)
        assert servers.status(dead, "n1") == "deregistered"
        assert servers.status(unknown, "n2") == "critical"
        assert "no node runs 1 of the health checks assigned to n2" in monitor.warning
        servers.machines[2].journal.hold = False
        servers.machines[2].journal.release()
        await until(lambda: servers.status(unknown, "n2") == "passing" and not monitor.warning)


async def test_instance_of_an_unreachable_node_is_not_deregistered(servers, deregister_s):
    """No other node can tell whether the instance has recovered."""
    name = await servers.register(2, "critical", node="n2", interval_ns=10**18)
    servers.cluster.isolate(servers.machines[2])
    await asyncio.sleep(deregister_s + 3)
    assert servers.status(name, "n2") == "critical"


async def test_instance_is_not_deregistered_before_its_first_probe(servers, deregister_s):
    names = [await servers.register(number, "critical", interval_ns=10**18) for number in (0, 1)]
    await asyncio.sleep(deregister_s + 3)
    assert list(map(servers.status, names)) == ["critical"] * 2


@pytest.mark.parametrize("fault", ["full", "hung"])
async def test_node_with_a_faulty_disk_keeps_reporting_its_own_checks(servers, fault):
    name = await servers.register(2, node="n2")
    await servers.next_probe(2, name)
    servers.break_disk(2, fault)
    await asyncio.sleep(2)
    for _ in range(2):
        servers.faults[name] = "errs"
        await until(lambda: servers.status(name, "n2") == "critical", timeout_s=5)
        servers.faults.clear()
        await until(lambda: servers.status(name, "n2") == "passing", timeout_s=5)
    assert not servers.machines[0].replica.timers.probers.warning


async def test_late_result_is_rejected(servers):
    name = await servers.register(2, interval_ns=10**18)
    session = await servers.bind_session(name)
    report = ReportProbe(name, "critical", "", "n2", servers.check(name).modify_index)
    assert await servers.write(report._replace(modify_index=report.modify_index - 1)) is False
    assert await servers.write(report._replace(check_id="unknown")) is False
    servers.machines[2].kill()
    await until(lambda: "n2" not in servers.probers)
    assert await servers.write(report) is False
    assert servers.store.session(session)
    assert await servers.write(report._replace(prober="n1")) is True
    assert not servers.store.session(session)
