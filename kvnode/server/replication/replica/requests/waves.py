"""Lets the requests of concurrent clients share one message from a follower to the leader."""

from typing import Final

from kvnode.server.replication.ports import Timer
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.batching import FEW

WAIT_MS_MAX: Final = 2


class Wave:
    """Delays requests after a burst of responses, until as many are pending as before the burst.

    Clients that receive their responses together send their next requests together, but those arrive over
    several event-loop iterations. Each part would cost the leader as much as the whole wave. The wait ends
    ``WAIT_MS_MAX`` after the burst at the latest. An idle node or a few sequential clients cause no burst, so
    their requests never wait. Neither do those on the leader, where waiting lowers the rate of mixed loads.
    """

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._wait_s = min(WAIT_MS_MAX, node.settings.commit_delay_ms) / 1000
        self._expected = 0
        """The number of requests that were pending before the latest responses."""
        self._timer: Timer | None = None

    @property
    def is_gathering(self) -> bool:
        """Whether queued requests wait. If so, a cycle is scheduled when the wait ends."""
        return self._timer is not None

    def before_dispatch(self, pending: int) -> None:
        """End the wait if the expected requests have arrived."""
        if pending >= self._expected:
            self._expected = pending
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None

    def after_responses(self, pending: int) -> None:
        """Begin to wait if more than a few requests have completed.

        A cycle dispatches before it calls this, so consecutive waits do not add up.
        """
        if self._timer is not None:
            return
        if self._wait_s and self._expected - pending > FEW and not self._node.is_leader:
            self._timer = self._node.scheduler.call_later(self._wait_s, self._expire)
        else:
            self._expected = pending

    def _expire(self) -> None:
        self._timer, self._expected = None, 0
        self._node.wake()
