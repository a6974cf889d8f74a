"""Waiting for the commit of a membership change."""

from kvnode.errors import KvnodeError, LeadershipLost, Timeout
from kvnode.server.core.raft.types import Index, LogId, Term
from tests.support.cluster import SimulatedCluster


def test_change_succeeds_only_if_its_own_entry_is_committed() -> None:
    cluster = SimulatedCluster(3).found()
    replica = cluster.led_by(0).replica
    log = replica.raft.log
    seen: dict[str, list[KvnodeError | None]] = {name: [] for name in ("same", "other", "never")}
    commits = replica.members.commits
    commits.wait(log.last, 9.0, seen["same"].append)
    other = LogId(log.last.index, Term(log.last.term + 5))
    commits.wait(other, 9.0, seen["other"].append)
    commits.wait(LogId(Index(999), log.last.term), 1.0, seen["never"].append)
    cluster.run(0.5)
    assert seen["same"] == [None]
    assert isinstance(seen["other"][0], LeadershipLost)
    assert seen["other"][0].took_effect == "no"
    assert seen["never"] == []
    cluster.run(1.0)
    assert isinstance(seen["never"][0], Timeout)
    assert seen["never"][0].took_effect == "unknown"


def test_shutdown_fails_all_waiters() -> None:
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    cluster.isolate(leader)
    seen: list[KvnodeError | None] = []
    leader.replica.members.commits.wait(LogId(Index(999), Term(9)), 99.0, seen.append)
    done: list[bool] = []
    leader.replica.stop(lambda: done.append(True))
    cluster.until(lambda: done)
    assert isinstance(seen[0], LeadershipLost)
