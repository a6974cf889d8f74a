"""Commit latency and leader changes."""

from kvnode.server.replication.replica.statistics import RaftStatistics


def test_batch_is_timed_until_its_last_entry_is_committed() -> None:
    statistics = RaftStatistics()
    statistics.appended(5, 1.0)
    statistics.appended(9, 2.0)
    statistics.committed(8, 4.0)
    assert statistics.commit_durations.sum_s == 3.0
    statistics.leadership_changed(2, has_leader=False, is_leader=False)
    statistics.committed(9, 600.0)
    assert statistics.commit_durations.sum_s == 3.0, "the batch of an earlier term is not timed"


def test_each_new_leader_is_counted_once() -> None:
    """Neither the leader at startup, a failed election nor a regained connection is a change."""
    statistics = RaftStatistics()
    for term, has_leader in ((4, True), (4, False), (4, True), (5, False), (6, False), (6, True)):
        statistics.leadership_changed(term, has_leader=has_leader, is_leader=False)
    assert statistics.leader_changes == 1
