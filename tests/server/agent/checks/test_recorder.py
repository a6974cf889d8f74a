"""Results that cannot be written immediately."""

import pytest

from kvnode.errors import NoLeader
from kvnode.server.agent.checks import recorder
from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.core.catalog.local_health import LocalHealth
from kvnode.server.core.store.commands.catalog import Register
from tests.server.agent.checks.targets import NODE, check, status, write
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_latest_result_is_reported_locally_and_written_once_a_leader_returns(
    replica: ObservedReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recorder, "RETRY_S", 0.01)
    stored, local = check("tcp", "h:1")._replace(status="passing"), LocalHealth()
    write(replica, Register(NODE, checks=(stored,)))
    await until(lambda: status(replica))
    results = recorder.ResultRecorder(replica, NODE, local)
    replica.write_error = NoLeader("No cluster leader")
    results.record(stored, ProbeResult("warning", "slow"))
    await until(lambda: len(replica.commands) > 2)
    results.record(stored, ProbeResult("critical", "down"))
    assert (status(replica), local.latest(stored).status) == ("passing", "critical")
    replica.write_error = None
    await until(lambda: not local.unsaved)
    assert status(replica) == "critical"
    await results.close()
