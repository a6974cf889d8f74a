"""Stores the tokens of concurrent logins in batches.

An ACL write is rejected if any ACL row has changed since it was built, so only one of several concurrent
proposals succeeds. A node therefore has one proposal in flight, which holds the tokens of the waiting logins.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from kvnode.acl.models import Token, token_rows
from kvnode.auth.acl_changes import with_changes
from kvnode.http.routes.access.acl_crud import expired_token_rows, with_indexes
from kvnode.replica.facade import ReplicaFacade
from kvnode.replica.futures import catch_up, wait_for
from kvnode.scheduling.tasks import spawn
from kvnode.store.acl_indexes import IndexedRows
from kvnode.store.commands.acl import AclPut, AclWrite, read_acl_index
from kvnode.store.results import Refused, Result

_BATCH_TOKENS_MAX: Final = 50
"""The maximum number of tokens per batch. It is below the number that ``expired_token_rows`` examines,
so that the removal of expired tokens keeps up.
"""
_BATCH_BYTES: Final = 128 * 1024
_BATCH_CPU_S: Final = 0.005
"""A batch is closed once it has reached ``_BATCH_BYTES``, or has used this much CPU time."""

Build = Callable[[IndexedRows], Token | None]
"""Builds a token from the current ACLs, or returns None to withdraw it. It may be called several times."""


class _Waiting(NamedTuple):
    build: Build
    result: asyncio.Future[Token | None]


class TokenWriter:
    """The queue of tokens to store. The HTTP server limits its length, since each entry is a request."""

    def __init__(self, replica: ReplicaFacade) -> None:
        self._replica = replica
        self._queue: deque[_Waiting] = deque()
        self._task: asyncio.Task[None] | None = None
        """Runs while the queue is not empty."""

    async def write(self, build: Build) -> Token | None:
        """Store a token and return it with its indexes, or return None if ``build`` did.

        Raises:
            Exception: The error of ``build``, or of the write.
        """
        result: asyncio.Future[Token | None] = asyncio.get_running_loop().create_future()
        self._queue.append(_Waiting(build, result))
        if self._task is None or self._task.done():
            self._task = spawn(self._drain(), name="store the tokens of logins")
        return await result

    async def _drain(self) -> None:
        while self._queue:
            batch, rows = self._next_batch()
            try:
                index = await self._propose(batch, rows) if batch else None
            except Exception as error:  # noqa: BLE001  # it becomes the response of each login
                for waiting, _ in batch:
                    if not waiting.result.done():
                        waiting.result.set_exception(error)
                continue
            if index is None:
                self._queue.extendleft([waiting for waiting, _ in reversed(batch)])
                await asyncio.sleep(0)
                continue
            for waiting, token in batch:
                if not waiting.result.done():
                    waiting.result.set_result(with_indexes(token, index))

    def _next_batch(self) -> tuple[list[tuple[_Waiting, Token]], list[AclPut]]:
        """Build tokens from the front of the queue, without yielding to the event loop."""
        batch: list[tuple[_Waiting, Token]] = []
        rows: list[AclPut] = []
        deadline, size = time.thread_time() + _BATCH_CPU_S, 0
        while self._queue and len(batch) < _BATCH_TOKENS_MAX and size < _BATCH_BYTES:
            waiting = self._queue.popleft()
            token = self._build(waiting)
            if token is not None:
                batch.append((waiting, token))
                rows += token_rows(token, self._replica.store.level())
                size += sum(len(row.document) for row in rows[-2:])
            if time.thread_time() > deadline:
                break
        return batch, rows

    def _build(self, waiting: _Waiting) -> Token | None:
        """Return the token of a login, or complete the login and return None."""
        if waiting.result.done():  # the client has disconnected
            return None
        try:
            token = waiting.build(self._replica.store.acl_rows)
        except Exception as error:  # noqa: BLE001  # it becomes the response of this login
            waiting.result.set_exception(error)
            return None
        if token is None:
            waiting.result.set_result(None)
        return token

    async def _propose(self, batch: list[tuple[_Waiting, Token]], rows: list[AclPut]) -> int | None:
        """Return the index of the write, or None if the ACLs had changed and the batch must be rebuilt."""
        source = self._replica.store.acl_rows
        removals = expired_token_rows(source, self._replica.wall_clock, batch[0][1].row_id)
        command = AclWrite(read_acl_index(source.get), tuple(rows), tuple(removals))
        command = with_changes(command, source, None)
        result: Result = await wait_for(partial(self._replica.write, command))
        if isinstance(result.value, Refused):
            await catch_up(self._replica)
            return None
        return result.index
