"""Executes an acquire with ``?queue`` (decision 0023).

A request either acquires the key on arrival, or waits and then returns false. Only the client's next request
acquires it, so a client that was killed or paused during its wait is never given the lock.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from kvnode.server.api.http.messages import JSON_TYPE, TEXT_TYPE, VARY, Response
from kvnode.server.api.http.operations import (
    KEYS,
    LOCK_TURNS,
    Operation,
    Read,
    WatchCondition,
    Write,
)
from kvnode.server.api.http.query_options import LOCAL, NO_OPTIONS
from kvnode.server.core.acl.filtered_store import require_permissions
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.sessions import KvLock, KvPut
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.locks.queues import Join, QueueStatus

_ALLOWED: Final = Response(200)
"""A marker that is never sent."""
_PARKED: Final = WatchCondition(LOCK_TURNS, b"", False, lambda *_: False)
"""It never fires. A turn ends the wait directly, because another read would delay the hand-over."""
_LOCK_DELAY_POLL_S: Final = 1.0


class QueuedAcquire:
    """One request."""

    def __init__(
        self,
        replica: ReplicaFacade,
        run: Callable[[Operation, asyncio.Future[Response]], Awaitable[Response]],
        write: Write,
        client: str,
        count_as_read: Callable[[], None],
    ) -> None:
        """``run`` executes an operation for the request's caller, whose token or address is ``client``.

        ``count_as_read`` is called if the request only waits, and raises if that exceeds a rate limit.
        """
        command = write.command
        assert isinstance(command, (KvLock, KvPut)), "only an acquire can queue"
        self._replica = replica
        self._turns = replica.lock_turns
        self._run_until = run
        self._wait_ended: asyncio.Future[Response] | None = None
        self._write = write
        self._count_as_read = count_as_read
        self._join = Join(command.key, command.session, client, write.queue_s or 0.0)

    async def respond(self) -> Response:
        """Acquire the key if it is the session's turn, and otherwise wait for the turn."""
        # A linearizable read waits for the end of an election.
        options = LOCAL if self._replica.leader_address() else NO_OPTIONS
        if (
            failure := await self._run(Read(options, self._authorize, None, self._write.v1))
        ) is not _ALLOWED:
            return failure
        joined: asyncio.Queue[QueueStatus] = asyncio.Queue()
        waiter = self._turns.join(self._join, joined.put_nowait, self._end_wait)
        try:
            queue_status = await joined.get()
            if queue_status is QueueStatus.WAITING:
                self._count_as_read()
                failure = await self._wait(_PARKED, 0 if waiter.woken_as else self._join.wait_s)
                if failure is not _ALLOWED:
                    return failure
                return self._not_locked(waiter.woken_as or queue_status)
            if queue_status is QueueStatus.TURN:
                return _marked(await self._run(self._write), "attempted")
        finally:
            self._turns.leave(waiter)
        return _marked(await self._race(), QueueStatus.NONE)

    async def _race(self) -> Response:
        """Acquire without a place. A failure waits for the holder, so that a client's loop does not spin."""
        response = await self._run(self._write)
        if response.status != 409 and response.body != b"false":
            return response
        key, wait_s, holder_of = self._join.key, self._join.wait_s, self._turns.queues.holder_of
        holder = holder_of(key)
        changed = WatchCondition(
            KEYS, key, False, lambda *_: holder_of(key) != holder, recheck=True
        )
        failure = _ALLOWED
        if holder and holder != self._join.session:
            failure = await self._wait(changed, wait_s)
        elif self._turns.is_delayed(key):
            failure = await self._wait(changed, min(wait_s, _LOCK_DELAY_POLL_S))
        return response if failure is _ALLOWED else failure

    async def _wait(self, watch: WatchCondition, wait_s: float) -> Response:
        """Wait as a blocking query does, within the same limits."""
        if not wait_s:
            return _ALLOWED
        options = LOCAL._replace(wait_s=wait_s, effective=b"")
        read = Read(options, self._authorize, watch, self._write.v1)
        self._wait_ended = asyncio.Future()
        return await self._run_until(read, self._wait_ended)

    def _end_wait(self) -> None:
        if self._wait_ended is not None and not self._wait_ended.done():
            self._wait_ended.set_result(_ALLOWED)

    async def _run(self, operation: Operation) -> Response:
        return await self._run_until(operation, asyncio.Future())

    def _authorize(self, store: ReadableStore, *_: object) -> Response:
        require_permissions(store, [Permission("key", Access.WRITE, self._join.key)])
        return _ALLOWED

    def _not_locked(self, queue_status: QueueStatus) -> Response:
        if self._write.v1:
            return _marked(Response(200, VARY + JSON_TYPE, b"false"), queue_status)
        is_turn = queue_status is QueueStatus.TURN
        state = b"it is this session's turn" if is_turn else b"the lock is busy"
        message = b"not locked yet: %b; repeat the request\n" % state
        return _marked(Response(409, TEXT_TYPE, message), queue_status)


def _marked(response: Response, outcome: str) -> Response:
    head = response.head + b"X-Kvnode-Queue: %b\r\n" % outcome.encode()
    return Response(response.status, head, response.body)
