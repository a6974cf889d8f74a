"""A leader's clock without a cluster, for testing the timers."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock, LeaderTimers


class FakeLeaderClock(LeaderClock):
    """A ``LeaderClock`` driven by ``time``. The node is the leader until ``lose`` is called."""

    def __init__(self, time: Callable[[], float]) -> None:
        log = SimpleNamespace(commit_index=0, last_index=0)
        self.raft = SimpleNamespace(term=1, leader_id=None, has_term_commit=True, log=log)
        self.node = SimpleNamespace(
            is_leader=True,
            is_volume_full=False,
            is_below_floor=False,
            raft=self.raft,
            scheduler=SimpleNamespace(time=time),
            store=SimpleNamespace(applied_index=0),
        )
        super().__init__(cast(Any, self.node))

    def lead(self, *timers: LeaderTimers) -> None:
        """Make the node the leader in a new term."""
        if timers:
            self.drive(*timers)
        self.raft.term += 1
        self.node.is_leader = True
        self.follow()

    def lose(self) -> None:
        """Make the node lose leadership."""
        self.node.is_leader = False
        self.follow()
