"""Targets for probes, and a runner on an in-process replica."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvnode.server.agent.checks import runner as runner_module
from kvnode.server.agent.checks.prober import Prober
from kvnode.server.agent.checks.runner import CheckRunner
from kvnode.server.replication.replica.clocks import check_timers
from tests.server.agent.checks.targets import NODE, Target
from tests.support.replicas import ObservedReplica


@pytest.fixture
async def target() -> AsyncIterator[Target]:
    target = Target()
    async with await asyncio.start_server(target.serve, "127.0.0.1", 0) as server:
        target.port = server.sockets[0].getsockname()[1]
        yield target


@pytest.fixture
def deregister_s(monkeypatch: pytest.MonkeyPatch) -> float:
    """Shorten the time for which a critical service stays registered."""
    monkeypatch.setattr(check_timers, "DEREGISTER_MIN_S", 12.0)
    return 12.0


@pytest.fixture
def prober() -> Prober:
    return Prober()


@pytest.fixture
async def replica() -> ObservedReplica:
    return ObservedReplica()


@pytest.fixture
async def runner(
    replica: ObservedReplica, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[CheckRunner]:
    for name in ("INTERVAL_MIN_S", "POLL_S", "TICK_S"):
        monkeypatch.setattr(runner_module, name, 0.01)
    runner = CheckRunner(replica, NODE, 8)
    yield runner
    await runner.close()
