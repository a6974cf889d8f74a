"""Proposes the entries of one restore, and retries them while leaders change."""

import asyncio
import uuid
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any, Final

from kvnode.errors import DiskNearlyFull, InvariantBroken, KvnodeError, NotNow, Timeout
from kvnode.server.api.backup.report import RestoreFailed
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.restore import RestoreDrop, RestoreFinish, RestorePiece
from kvnode.server.core.store.results import Refused, Result
from kvnode.server.core.store.view import View
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import Consistency, ReplicaFacade
from kvnode.server.replication.replica.futures import wait_for
from kvnode.server.replication.space.thresholds import Thresholds

RETRY_S: Final = 0.2
STALLED_S: Final = 60.0
"""A restore is abandoned when one step fails for this long."""
FINISH_S: Final = 600.0
"""The retry limit for the final entry. It is longer, because building a large state takes a while."""
WINDOW_BYTES: Final = 6 << 20
"""Pieces are proposed without waiting for earlier ones until this many bytes are unconfirmed."""
_PREPARED_PER_PIECE_S: Final = 0.1
"""The restore does not wait for a voter that takes longer than this to prepare a piece."""
_PACE_BYTES: Final = 8 << 20
"""A restore runs at most twice this far ahead of the slowest voter.

By default, the log retains more, unless the restore waits for the leader's disk space.
"""
_PACE_WAITS_S: Final = (10.0, 10.0, 5.0, 0.5)
"""How long a restore waits for the voters, by consecutive timeouts, since a voter may be stuck."""
SPACE_WAIT_S: Final = 15.0
"""How long a restore waits for compactions to free disk space."""


class Staging:
    """The log entries of one restore."""

    def __init__(self, replica: ReplicaFacade) -> None:
        """Choose an ID for the restore. Nothing is proposed yet."""
        self._replica = replica
        self._id = str(uuid.uuid4())
        self._pieces = 0
        self._has_begun = False
        self._timeouts = 0

    async def stage(self, pieces: Iterator[bytes]) -> None:
        """Stage ``pieces``, and wait regularly for all voters and check their free space.

        A voter that falls behind the log needs a snapshot, which takes the space of the pieces twice more.

        Raises:
            RestoreFailed: Another restore began.
            KvnodeError: A piece could not be committed.
        """
        self._has_begun = True
        window: deque[tuple[RestorePiece, asyncio.Future[Result | KvnodeError]]] = deque()
        unchecked_bytes = 0
        check: asyncio.Future[Any] | None = None
        share = Thresholds(self._replica.reserve_bytes).restore_window
        window_bytes, pace_bytes = min(WINDOW_BYTES, share), min(_PACE_BYTES, share)
        while (data := await asyncio.to_thread(next, pieces, None)) is not None:
            piece = RestorePiece(self._id, self._pieces, data)
            self._pieces += 1
            window.append((piece, _call(partial(self._replica.write, piece))))
            while sum(len(sent.data) for sent, _ in window) > window_bytes:
                await self._confirm(*window.popleft())
            unchecked_bytes += len(data)
            if unchecked_bytes >= pace_bytes:
                if check is not None and await check is not None:
                    await self._await_voters(_PACE_WAITS_S[self._timeouts])
                check = self._check_voters()
                unchecked_bytes = 0
        while window:
            await self._confirm(*window.popleft())

    def _check_voters(self) -> asyncio.Future[Any]:
        """Start to wait for the voters. The future's result is None, or an error if one lacks space."""
        time = asyncio.get_running_loop().time
        wait_s, began = _PACE_WAITS_S[self._timeouts], time()

        def count_timeout(_check: object) -> None:
            has_timed_out = time() - began >= 0.9 * wait_s
            self._timeouts = min(self._timeouts + 1, len(_PACE_WAITS_S) - 1) if has_timed_out else 0

        check = _call(partial(self._replica.await_restore_prepared, wait_s))
        check.add_done_callback(count_timeout)
        return check

    async def _confirm(
        self, piece: RestorePiece, sent: asyncio.Future[Result | KvnodeError]
    ) -> None:
        """Wait until a piece is staged. All earlier pieces must be staged already."""
        result = await sent
        if isinstance(result, KvnodeError) and not isinstance(result, NotNow):
            raise result
        if isinstance(result, KvnodeError) or not result.value:
            # The piece may have overtaken its predecessor. That one is staged now, so a retry can succeed.
            try:
                result = await self._retry_while_disk_full(partial(self.write, piece))
            except Timeout as error:  # the piece may be staged, but no read can see it
                raise Timeout(
                    f"the archive could not be staged ({error})", took_effect="no"
                ) from error
        if not result.value:
            raise RestoreFailed(_SUPERSEDED)

    async def await_staged(self) -> None:
        """Wait until the voters have built most of the new state, because the final entry blocks writes.

        Raises:
            DiskNearlyFull: A voter has no space for the new state.
        """
        await self._await_voters(min(self._pieces * _PREPARED_PER_PIECE_S, STALLED_S))

    async def _await_voters(self, wait_s: float) -> None:
        request = partial(self._replica.await_restore_prepared, wait_s)
        await self._retry_while_disk_full(partial(wait_for, request))

    async def _retry_while_disk_full[T](self, step: Callable[[], Awaitable[T]]) -> T:
        """Repeat a step for a while if a node lacks disk space, because compactions use some briefly."""
        time = asyncio.get_running_loop().time
        deadline = time() + SPACE_WAIT_S
        while True:
            try:
                return await step()
            except DiskNearlyFull:
                if time() >= deadline:
                    raise
            await asyncio.sleep(RETRY_S)

    async def finish(self, **conditions: Any) -> int | Refused:
        """Propose the final entry with these fields of ``RestoreFinish``; return its index or ``Refused``.

        Raises:
            RestoreFailed: Another restore began, or the staged rows are inconsistent.
            NotNow: The entry was not confirmed; ``took_effect`` states whether it may have been committed.
        """
        result = await self.write(RestoreFinish(self._id, self._pieces, **conditions), FINISH_S)
        if isinstance(result.value, Refused):
            return result.value
        if result.value is None:
            raise RestoreFailed("the archive contradicts itself")
        if not result.value:
            raise RestoreFailed(_SUPERSEDED)
        self._has_begun = False
        return result.index

    def close(self) -> None:
        """Drop the pieces of an unfinished restore. If this entry is lost, the leader drops them later."""
        if self._has_begun:
            self._replica.write(RestoreDrop(self._id), lambda _result, _error: None)

    async def write(self, command: Command, stall_timeout_s: float = STALLED_S) -> Result:
        """Propose a command that is safe to repeat, for up to ``stall_timeout_s`` seconds."""
        result: Result = await _with_retries(partial(self._replica.write, command), stall_timeout_s)
        return result

    async def catch_up(self) -> None:
        """Wait until this node has applied every write that was acknowledged before."""
        await _with_retries(partial(self._replica.read, Consistency.CONSISTENT), STALLED_S)

    async def read[T](self, read: Callable[[View], T]) -> T:
        """Call ``read`` with a linearizable view, in a thread because the catalog may be large.

        Raises:
            NotNow: A snapshot from the leader replaced the data during the read.
        """
        await self.catch_up()
        with closing(self._replica.store.view()) as view:
            try:
                return await asyncio.to_thread(read, view)
            except InvariantBroken as error:
                raise NotNow("the data was replaced while it was being read") from error


_SUPERSEDED: Final = "another restore began meanwhile, so this one was abandoned"


def _call(request: Callable[[Done[Any]], None]) -> asyncio.Future[Any]:
    """Start a request to the replica. The future gets its value or its error as a result."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def done(value: object, error: KvnodeError | None) -> None:
        if not future.done():
            future.set_result(value if error is None else error)

    request(done)
    return future


def _is_temporary(error: KvnodeError) -> bool:
    return isinstance(error, NotNow) and not isinstance(error, DiskNearlyFull)


async def _with_retries(request: Callable[[Done[Any]], None], stall_timeout_s: float) -> Any:
    """Repeat a request after temporary errors. The outcome is unknown if that of any attempt is."""
    time = asyncio.get_running_loop().time
    deadline = time() + stall_timeout_s
    is_unknown = False
    while True:
        try:
            return await wait_for(request)
        except KvnodeError as error:
            is_unknown |= isinstance(error, NotNow) and error.took_effect == "unknown"
            if not _is_temporary(error) or time() >= deadline:
                if is_unknown:
                    raise Timeout(
                        f"the outcome is unknown: {error}", took_effect="unknown"
                    ) from error
                raise
        await asyncio.sleep(RETRY_S)
