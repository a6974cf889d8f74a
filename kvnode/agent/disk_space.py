"""Refuses writes before the volume is full (RC-70).

A full disk stops a node: the log cannot grow, and the engine cannot even compact. So writes that add data are
refused while there is still room for what must continue: votes, maintenance of the log, flushes and
compactions of the engine, deletes. Writes are accepted again once there is space. A leader that refuses them
hands over to a voter that has room (``kvnode.replica.membership.step_down``).

Another program may fill the volume further. Before nothing is left the node takes no entries at all, deletes
included, since the first write that fails would end it (RC-8). It goes on to vote and to answer reads, and
catches up once there is space. Where this comes too late, see ``waiting_for_room``.

While writes are refused, deletes still work. Their space is reclaimed at once if the remaining data fits
beside the old tables, since compaction rewrites them. Otherwise the engine reclaims it gradually, and at a
restart.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog

from kvnode.errors import KvnodeError
from kvnode.ports import Scheduler, Worker

_LOG = structlog.get_logger("kvnode.agent")

INTERVAL_S = 0.5
"""How often free space is checked while there is plenty."""
_CLOSE_INTERVAL_S = 0.05
_CLOSE = 4
"""Below this many reserves it is checked more often: writes between two checks must fit into one reserve."""
_RECLAIM_INTERVAL_S = 1.0
"""Between two attempts to reclaim the space of deleted data."""
_RESERVE_BYTES_MAX = 256 << 20
_RESERVE_FRACTION = 4
_FULL_FRACTION = 8
"""Below this part of the reserve the volume counts as full. On a large volume that is 32 MiB: the log's next
segment and a write buffer of the engine."""
_BACK = 1.25
"""Writes are accepted again above the reserve times this, so that the state does not flap. The same holds for
entries."""


def reserve_bytes(volume_bytes: int) -> int:
    """Return how much of a volume must stay free: a quarter of a small one, 256 MiB of a large one.

    An engine that rewrites files keeps the old ones until the new ones are complete, so it needs as much
    space again.
    """
    return min(_RESERVE_BYTES_MAX, volume_bytes // _RESERVE_FRACTION)


def full_bytes(reserve: int) -> int:
    """Return below how many free bytes a volume counts as full."""
    return reserve // _FULL_FRACTION


def _is_below(free: int, bound: int, before: bool) -> bool:
    return free <= bound * _BACK if before else free < bound


class DiskSpaceMonitor:
    """Checks free space regularly, on the worker thread: a network volume may answer slowly."""

    def __init__(
        self,
        *,
        free_bytes: Callable[[], int],
        reserve: int,
        refuse: Callable[[str], None],
        pause: Callable[[bool], None],
        scheduler: Scheduler,
        worker: Worker,
        rows: Callable[[], int],
        reclaim: Callable[[int], None],
    ) -> None:
        """Check nothing yet.

        Args:
            free_bytes: Returns the free space; may be slow, may raise a ``KvnodeError``.
            reserve: Bytes that must stay free.
            refuse: Called with the reason when writes are refused from now on, with "" when they are
                accepted again.
            pause: Called with whether the volume is full, when that changes.
            scheduler: Runs the next check.
            worker: Runs ``free_bytes`` and ``reclaim``.
            rows: Returns the number of keys; fewer than before means that some were deleted.
            reclaim: Reclaims the space of deleted rows; called with the number of free bytes.
        """
        self._free_bytes = free_bytes
        self._reserve = reserve
        self._refuse = refuse
        self._pause = pause
        self._scheduler = scheduler
        self._worker = worker
        self._stopped = False
        self._rows = rows
        self._reclaim = reclaim
        self._rows_then = 0
        """Number of keys at the last attempt to reclaim space."""
        self._tried_at = 0.0
        self.refusing = False
        self.full = False

    def start(self) -> None:
        """Check now, and from then on regularly."""
        if not self._stopped:
            self._worker.submit(self._free_bytes, self._looked)

    def stop(self) -> None:
        """Stop checking. Idempotent."""
        self._stopped = True

    def _looked(self, free: int | None, error: KvnodeError | None) -> None:
        if self._stopped:
            return
        if error is not None or free is None:
            # The volume does not answer: the next sync fails as well, and stops the node.
            self._scheduler.call_later(INTERVAL_S, self.start)
            return
        close = free < _CLOSE * self._reserve
        self._scheduler.call_later(_CLOSE_INTERVAL_S if close else INTERVAL_S, self.start)
        full = _is_below(free, full_bytes(self._reserve), self.full)
        if full != self.full:
            self.full = full
            log, event = (_LOG.error, "volume_full") if full else (_LOG.info, "volume_not_full")
            log(event, free_bytes=free)
            self._pause(full)
        refusing = _is_below(free, self._reserve, self.refusing)
        if refusing and not self.refusing:
            self.refusing = True
            text = f"the volume is nearly full, {self._reserve >> 10} KiB of it must stay free"
            _LOG.error("volume_nearly_full", free_bytes=free, reserve_bytes=self._reserve)
            self._rows_then = self._rows()
            self._refuse(text)
        elif self.refusing and not refusing:
            self.refusing = False
            _LOG.info("volume_has_space_again", free_bytes=free)
            self._refuse("")
        elif self.refusing:
            self._make_room(free)

    def _make_room(self, free: int) -> None:
        now, rows = self._scheduler.time(), self._rows()
        if rows >= self._rows_then or now - self._tried_at < _RECLAIM_INTERVAL_S:
            return
        self._rows_then, self._tried_at = rows, now
        self._worker.submit(lambda: self._reclaim(free), self._reclaimed)

    def _reclaimed(self, _: None, error: KvnodeError | None) -> None:
        if error is not None:  # if the disk has failed, the next sync stops the node
            _LOG.warning("space_not_reclaimed", error=str(error))
