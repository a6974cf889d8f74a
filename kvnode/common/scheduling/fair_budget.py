"""A limited resource, such as memory, that clients reserve before they use it (RC-67).

Work that does not fit waits. One client holds at most half of the budget, and the waiting client that holds
the least goes first. While work waits, a reservation whose client has stalled is evicted.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

STALLED_S: Final = 5.0
"""A reservation may be evicted once it has waited this long for its client."""
_POLL_S: Final = 0.02
"""How often waiting work is reconsidered, because stalls and unreserved usage send no notification."""
_GRANTS_PER_ITERATION: Final = 32


@dataclass(slots=True, eq=False)
class Reservation:
    """A part of a budget, or a place in its queue. Pass it to ``FairBudget.release``."""

    client: str
    size: int
    content: Hashable
    """Reservations with equal content share their memory, which is charged to the first client."""


class FairBudget:
    """Divides a resource among clients."""

    def __init__(self, limit: int, unreserved: Callable[[], int] = int) -> None:
        """``unreserved`` returns the usage that is counted elsewhere, such as unsent responses."""
        self._limit = limit
        self._share = max(1, limit // 2)
        """The most that one client may hold. A larger reservation is treated as one of this size."""
        self._unreserved = unreserved
        self.reserved = 0
        self._held: Counter[str] = Counter()
        self._charges: dict[Hashable, tuple[Reservation, set[Reservation]]] = {}
        """For each content, the reservation that was charged and the current holders."""
        self._queues: dict[str, dict[Reservation, Callable[[], None]]] = {}
        self._stalled: dict[Reservation, tuple[float, Callable[[], None]]] = {}
        self.is_exhausted = False
        """Whether work waits for the total to fall. New work must not overtake it."""
        self._poll: asyncio.Handle | None = None
        self._is_due = False

    def has_capacity(self, size: int) -> bool:
        """Whether ``size`` may be added to the unreserved usage now."""
        return not self.is_exhausted and self._fits_total(size)

    def try_reserve(self, client: str, size: int, content: Hashable = None) -> Reservation | None:
        """Return a reservation if that needs no waiting, otherwise None."""
        if content in self._charges or (
            client not in self._queues
            and self._fits_share(client, size)
            and self.has_capacity(size)
        ):
            return self.charge(client, size, content)
        return None

    def charge(self, client: str, size: int, content: Hashable = None) -> Reservation:
        """Reserve even above the limit. Use this only to correct the size of a granted reservation."""
        reservation = Reservation(client, size, object() if content is None else content)
        self._hold(reservation)
        return reservation

    def enqueue(self, client: str, size: int, granted: Callable[[], None]) -> Reservation:
        """Queue a reservation. ``granted`` is called in a later iteration, unless it is released first."""
        reservation = Reservation(client, size, object())
        self._queues.setdefault(client, {})[reservation] = granted
        self._grant_soon()
        return reservation

    async def reserve(self, client: str, size: int) -> Reservation:
        """Wait for a reservation."""
        reservation = self.try_reserve(client, size)
        if reservation is None:
            granted = asyncio.Event()
            reservation = self.enqueue(client, size, granted.set)
            try:
                await granted.wait()
            except asyncio.CancelledError:
                self.release(reservation)
                raise
        return reservation

    def release(self, reservation: Reservation | None) -> None:
        """Return a reservation, or remove it from the queue. Idempotent."""
        if reservation is None:
            return
        self._grant_soon()
        self._stalled.pop(reservation, None)
        if reservation.content not in self._charges:
            self._dequeue(reservation)
            return
        content, reservation.content = (
            reservation.content,
            None,
        )  # the content may be the memory itself
        charged, holders = self._charges[content]
        holders.discard(reservation)
        if not holders:
            del self._charges[content]
            self.reserved -= charged.size
            self._held[charged.client] -= charged.size
            if not self._held[charged.client]:
                del self._held[charged.client]

    @contextmanager
    def evictable(self, reservation: Reservation, evict: Callable[[], None]) -> Iterator[None]:
        """Mark a wait for the client. ``evict`` must free what the reservation covers."""
        self._stalled[reservation] = asyncio.get_running_loop().time(), evict
        try:
            yield
        finally:
            self._stalled.pop(reservation, None)

    def _fits_total(self, size: int) -> bool:
        return self.reserved + self._unreserved() + min(size, self._share) <= self._limit

    def _fits_share(self, client: str, size: int) -> bool:
        return self._held[client] + min(size, self._share) <= self._share

    def _hold(self, reservation: Reservation) -> None:
        charged, holders = self._charges.setdefault(reservation.content, (reservation, set()))
        holders.add(reservation)
        if charged is reservation:
            self.reserved += reservation.size
            self._held[reservation.client] += reservation.size

    def _dequeue(self, reservation: Reservation) -> None:
        """Remove a waiting reservation, and move its client behind the others."""
        if reservation in self._queues.get(reservation.client, ()):
            queue = self._queues.pop(reservation.client)
            del queue[reservation]
            if queue:
                self._queues[reservation.client] = queue

    def _grant_soon(self) -> None:
        if self._queues and not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._grant)

    def _grant(self) -> None:
        self._is_due = False
        if self._poll is not None:
            self._poll.cancel()
        if self._queues:
            self._poll = asyncio.get_running_loop().call_later(_POLL_S, self._grant)
        self.is_exhausted = False
        grants = 0
        for client in sorted(self._queues, key=self._held.__getitem__):
            reservation, granted = next(iter(self._queues[client].items()))
            if not self._fits_share(client, reservation.size):
                self._evict_one(client)
            elif not self._fits_total(reservation.size):
                self.is_exhausted = True
                self._evict_one(None)
                return
            else:
                self._dequeue(reservation)
                self._hold(reservation)
                self._grant_soon()
                granted()
                grants += 1
                if grants == _GRANTS_PER_ITERATION:
                    return

    def _evict_one(self, client: str | None) -> None:
        """Evict the longest stall that is charged to ``client``, or to any client if that is None."""
        before = asyncio.get_running_loop().time() - STALLED_S
        for reservation, (since, evict) in self._stalled.items():
            if since > before:
                return
            if client in (None, self._charges[reservation.content][0].client):
                self.release(reservation)
                evict()
                return
