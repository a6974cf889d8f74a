"""An outage and a pending bootstrap each produce a few readable lines."""

from structlog.testing import capture_logs

from kvnode.server.agent.tasks.replica_log import ReplicaLog
from tests.support.cluster import SimulatedCluster


def test_outage_is_one_error_and_its_retries_are_summarized() -> None:
    now = 0
    log = ReplicaLog(lambda: now)
    outage = {"seconds": 15, "not_reached": ["n2", "n3"], "voters": 3, "needed": 2}
    with capture_logs() as lines:
        for now in range(100):
            log.write("became_pre_candidate", {"term": 2})
            if now == 15:
                log.write("no_leader", outage)
        log.write("leader_known", {"term": 3})
        log.write("became_pre_candidate", {"term": 3})
    assert [(line["log_level"], line["event"], line.get("repeats")) for line in lines] == [
        ("info", "became_pre_candidate", None),
        ("error", "no_leader", None),
        ("warning", "became_pre_candidate", 60),
        ("info", "leader_known", None),
        ("info", "became_pre_candidate", None),
    ]
    assert "1 of 3 voters, and a leader needs 2; start or reconnect n2, n3" in lines[1]["detail"]


def test_slow_bootstrap_reports_its_reason_and_is_not_an_outage() -> None:
    cluster = SimulatedCluster(3)
    first, *others = cluster.machines
    first.start()
    cluster.run(20.0)
    assert first.events("cluster_awaited")[0] == {"reason": "found 1 of 3 expected nodes"}
    for other in others:
        other.start()
    cluster.until(lambda: cluster.leader() is not None)
    cluster.run(1.0)
    assert first.events("no_leader") == []


def test_expired_session_is_logged_as_in_earlier_releases() -> None:
    with capture_logs() as lines:
        ReplicaLog(lambda: 0.0).write("session_expired", {"term": 1, "session": "a"})
    assert lines == [{"event": "session_expired", "log_level": "info", "term": 1, "session": "a"}]


def test_failed_check_is_a_warning_but_its_recovery_is_not() -> None:
    with capture_logs() as lines:
        for status in ("critical", "passing"):
            ReplicaLog(lambda: 0.0).write("check_status_changed", {"status": status})
    assert [line["log_level"] for line in lines] == ["warning", "info"]
