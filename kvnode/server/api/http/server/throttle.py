"""Delays the requests of the clients that an operator has limited (``kvnode limit``).

Unlike the limits in ``rate_limit``, these do not reject a request while its queue has space, because Consul's
clients release a lock when the query that watches it gets 429. A client has one queue for each kind of
request, and the queues take turns. A flood of one kind therefore neither starves nor displaces the others.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from time import perf_counter
from typing import Final

from kvnode.common.scheduling.alarm import Alarm
from kvnode.common.scheduling.round_robin import RoundRobin
from kvnode.errors import LimitExceeded
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.replication.replica.facade import ReplicaFacade

_BURST_S: Final = 1.0
"""An idle client may send this many seconds' worth of requests without a delay."""
_POLL_S: Final = 0.25
"""Waiting requests notice a changed or lifted limit within this time."""
_RELEASES_PER_ITERATION: Final = 32
"""For each client, because lifting a limit may release thousands of requests."""
_SHORT_QUEUE: Final = 16
"""A shorter queue may use a reserve when the queues of other kinds or clients have used up the total."""
_SMALL_QUEUE_DIVISOR: Final = 32
"""A queue may use the reserve of bytes while its estimated size is at most the total divided by this."""


@dataclass(slots=True, eq=False)
class Delay:
    """The place of a request in a queue."""

    client: str
    kind: str
    body_bytes: int
    resume: Callable[[], None]
    queued_at: float = field(default_factory=perf_counter)
    waited_s: float = 0.0
    is_waiting: bool = True


@dataclass(slots=True)
class _Bucket:
    """The token bucket and the queues of one client."""

    refilled_at: float
    credit: float = float("inf")
    """The number of requests that could start at ``refilled_at``. A new bucket is full."""
    waiting: RoundRobin[Delay] = field(default_factory=RoundRobin)

    def take(self, rate: float, now: float) -> bool:
        """Use the credit for one request, or return False if there is not enough."""
        capacity = max(1.0, rate * _BURST_S)
        self.credit = min(capacity, self.credit + (now - self.refilled_at) * rate)
        self.refilled_at = now
        if self.credit < 1:
            return False
        self.credit -= 1
        return True


class Throttle:
    """Enforces the store's ``client_limits`` on one node.

    Waiting requests do not count toward ``requests_max``, and their bodies take at most 5/8 of the memory
    for bodies, so they cause no rejection of other clients.
    """

    def __init__(self, replica: ReplicaFacade, admission: AdmissionControl) -> None:
        self._replica = replica
        self._admission = admission
        self._time = asyncio.get_running_loop().time
        self._alarm = Alarm(self._release_due)
        self._buckets: dict[str, _Bucket] = {}
        self._body_bytes = 0
        self._is_closed = False

    def limited_name(self, *names: str) -> str:
        """Return the first of a client's names that has a limit, or an empty string."""
        return next(filter(self._rate, names), "")

    def delay(
        self, client: str, kind: str, body_bytes: int, resume: Callable[[], None]
    ) -> Delay | None:
        """Return None if a limited client's request may start now. Otherwise call ``resume`` when it may.

        Raises:
            LimitExceeded: The queue is full.
        """
        now, rate = self._time(), self._rate(client)
        bucket = self._buckets.get(client)
        if bucket is None:
            self._forget_lifted()
            bucket = self._buckets[client] = _Bucket(now)
        if not bucket.waiting.has_items and bucket.take(rate, now):
            return None
        if not self._has_space(bucket.waiting.count(kind), body_bytes):
            raise LimitExceeded(
                f"rate limit exceeded: an operator has limited this client to {rate:g} requests per "
                "second (kvnode limit list), and too many requests are waiting; try again later"
            )
        delay = Delay(client, kind, body_bytes, resume)
        bucket.waiting.add(kind, delay)
        self._body_bytes += body_bytes
        self._admission.begin_delay()
        self._schedule(bucket, rate)
        return delay

    def cancel(self, delay: Delay) -> None:
        """Remove the request of a client that has disconnected, unless it has been resumed."""
        if delay.is_waiting:
            self._buckets[delay.client].waiting.remove(delay.kind, delay)
            self._end(delay)

    async def close(self) -> None:
        """Resume all requests and delay no further ones, so that a shutdown can complete them."""
        self._is_closed = True
        self._alarm.close()
        while self._admission.delayed:
            self._release_due()
            await asyncio.sleep(0)

    def _rate(self, client: str) -> float:
        """Return a client's requests per second, or 0 if it has no limit."""
        limit = self._replica.store.client_limits.get(client)
        return 0.0 if limit is None or self._is_closed else limit.rate

    def _has_space(self, queued: int, body_bytes: int) -> bool:
        """Whether a request fits into a queue that holds ``queued`` others.

        A long queue leaves as many places free as it takes, and small queues have a reserve of places and of
        bytes. Otherwise one client's flood would turn the delays of other limited clients into rejections.
        """
        admission = self._admission
        places = admission.requests_max
        places += places // 4 if queued < _SHORT_QUEUE else -queued
        bytes_max = admission.bytes_max // 2
        if (queued + 1) * body_bytes <= bytes_max // _SMALL_QUEUE_DIVISOR:
            bytes_max += bytes_max // 4
        return (
            queued < admission.requests_max // 2
            and admission.delayed < places
            and self._body_bytes + body_bytes <= bytes_max
        )

    def _forget_lifted(self) -> None:
        for client, bucket in list(self._buckets.items()):
            if not bucket.waiting.has_items and not self._rate(client):
                del self._buckets[client]

    def _schedule(self, bucket: _Bucket, rate: float) -> None:
        wait_s = (1 - bucket.credit) / rate if rate else 0.0
        self._alarm.request(bucket.refilled_at + min(wait_s, _POLL_S))

    def _release_due(self) -> None:
        now = self._time()
        if self._admission.delayed:
            self._alarm.request(now + _POLL_S)  # a request that raises must not strand the others
        for client, bucket in list(self._buckets.items()):
            rate = self._rate(client)
            for _ in range(_RELEASES_PER_ITERATION):
                if not bucket.waiting.has_items or (rate and not bucket.take(rate, now)):
                    break
                delay = bucket.waiting.next_turn().popleft()
                self._end(delay)
                delay.resume()
            if bucket.waiting.has_items:
                self._schedule(bucket, rate)

    def _end(self, delay: Delay) -> None:
        delay.is_waiting = False
        delay.waited_s = perf_counter() - delay.queued_at
        self._body_bytes -= delay.body_bytes
        self._admission.end_delay()
