"""The Raft loop's interface to the requests of clients: writes, reads, renewals and heartbeats."""

from kvnode.server.core.raft import Ready
from kvnode.server.replication.replica.clocks.heartbeats import Heartbeats
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock
from kvnode.server.replication.replica.clocks.renewals import Renewals
from kvnode.server.replication.replica.requests.dispatcher import Dispatcher
from kvnode.server.replication.replica.requests.large_commands import LargeCommands
from kvnode.server.replication.replica.requests.pending import PendingRequests
from kvnode.server.replication.replica.requests.waves import Wave


class RequestFlow:
    """Passes requests to the core or the leader when a cycle begins, and completes them when it ends."""

    def __init__(
        self,
        pending: PendingRequests,
        dispatcher: Dispatcher,
        large_commands: LargeCommands,
        wave: Wave,
        renewals: Renewals,
        heartbeats: Heartbeats,
        leader_clock: LeaderClock,
    ) -> None:
        self._pending = pending
        self._dispatcher = dispatcher
        self._large_commands = large_commands
        self._wave = wave
        self._renewals = renewals
        self._heartbeats = heartbeats
        self._leader_clock = leader_clock

    @property
    def has_deferred(self) -> bool:
        """Whether a large command is waiting. Any input to the core may make it due."""
        return self._large_commands.count > 0

    @property
    def can_submit(self) -> bool:
        """Whether a leader could submit any of the queued requests now."""
        return self._dispatcher.can_dispatch

    def submit(self) -> None:
        """Propose, confirm or forward the queued requests."""
        self._leader_clock.follow()
        self._wave.before_dispatch(self._count())
        if not self._wave.is_gathering:
            self._renewals.flush()
            self._heartbeats.flush()
        self._dispatcher.flush()

    def resolve_reads(self, ready: Ready) -> None:
        """Accept the core's outcome of read rounds."""
        for index, reads in ready.reads:
            self._dispatcher.reads_confirmed(index, reads)
        if ready.failed_reads:
            self._dispatcher.reads_failed(ready.failed_reads)

    def complete(self) -> None:
        """Complete the reads and renewals whose read index has been applied."""
        self._dispatcher.complete_reads()
        self._renewals.complete_ready()
        self._wave.after_responses(self._count())

    def _count(self) -> int:
        return self._pending.count + self._renewals.count + self._heartbeats.count
