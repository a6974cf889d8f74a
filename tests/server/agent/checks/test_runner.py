"""Which checks run, when they run, and which results are written."""

import asyncio

import pytest

from kvnode.server.agent.checks import runner as runner_module
from kvnode.server.agent.checks import slots
from kvnode.server.agent.checks.runner import CheckRunner
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.encoding.catalog import Service
from tests.server.agent.checks.targets import FAILED, NODE, OK, Target, check, status, write
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until


def updates(replica: ObservedReplica) -> list[tuple[str, str]]:
    return [(one.check_id, one.status) for one in replica.commands if isinstance(one, UpdateCheck)]


def metric(runner: CheckRunner, name: str) -> float:
    samples = [sample for family in runner.collect() for sample in family.samples]
    return next(sample.value for sample in samples if sample.name == f"kvnode_check_{name}")


async def test_only_changes_of_local_checks_are_written(
    replica: ObservedReplica, runner: CheckRunner, target: Target
) -> None:
    own = check("http", target.url, failures_before_critical=3)
    write(replica, Register(NODE, checks=(own, own._replace(check_id="other", is_local=False))))
    runner.start()
    await until(lambda: status(replica) == "passing")
    target.responses = iter([FAILED, FAILED, OK, FAILED, FAILED, OK])
    seen = len(target.requests)
    await until(lambda: len(target.requests) > seen + 7)
    assert updates(replica) == [("c", "passing")]
    assert metric(runner, "lateness_seconds_count") >= len(target.requests)
    target.response = FAILED
    await until(lambda: status(replica) == "critical")


async def test_hanging_checks_do_not_block_others_and_are_cancelled_on_removal(
    replica: ObservedReplica, runner: CheckRunner, target: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slots, "QUICK_S", 0.05)
    target.hangs, target.response = True, b""
    hanging = check("http", target.url, timeout_ns=86_400 * 10**9)
    names = [f"s{number}" for number in range(10)]
    for name in names:
        checks = (hanging._replace(check_id=name, service_id=name),)
        write(replica, Register(NODE, service=Service(NODE, name, name), checks=checks))
    runner.start()
    await until(lambda: metric(runner, "probes_waiting") == 4)
    monkeypatch.setattr(slots, "QUICK_S", 30)
    write(replica, Register(NODE, checks=(check("tcp", f":{target.port}"),)))
    await until(lambda: status(replica) == "passing")
    monkeypatch.setattr(slots, "LONG_S", 0.05)
    await until(
        lambda: any("aborted early" in one.output for one in replica.store.catalog().checks())
    )
    monkeypatch.setattr(slots, "LONG_S", 3600)
    write(replica, Deregister(NODE))
    await until(lambda: metric(runner, "probes_running") == metric(runner, "probes_waiting") == 0)


async def test_many_checks_are_read_in_pages_and_not_reread_immediately(
    replica: ObservedReplica, runner: CheckRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner_module, "PAGE_SIZE", 10)
    one = check("tcp", "127.0.0.1:1")  # it is never run
    checks = tuple([one._replace(check_id=f"c{number}") for number in range(100)])
    replica.apply(Register(NODE, checks=checks))
    reading, iterations = asyncio.create_task(runner._refresh(0.0)), 0
    while not reading.done():
        await asyncio.sleep(0)
        iterations += 1
        if iterations == 5:  # it was read already
            replica.apply(Deregister(NODE, check_id="c0"))
    assert iterations >= 10
    for now, count in ((9 * runner_module.REST_S, 100), (11 * runner_module.REST_S, 99)):
        await runner._refresh(now)
        assert len(runner._scheduled) == count


async def test_change_during_the_rest_after_a_long_read_is_not_missed(
    replica: ObservedReplica, runner: CheckRunner, target: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.server.replication.replica.futures.IDLE_POLL_S", 3600)
    monkeypatch.setattr(runner_module, "PAGE_SIZE", 1)
    monkeypatch.setattr(runner_module, "REST_S", 1.0)
    own = check("http", target.url)
    write(replica, Register(NODE, checks=(own,)))
    runner.start()
    await until(lambda: status(replica) == "passing")
    write(replica, Register(NODE, checks=(own._replace(check_id="late"),)))
    await until(lambda: ("late", "passing") in updates(replica))
