"""Stores concurrently created tokens, policies and roles in batches.

An ACL write is rejected if any ACL row has changed since it was built, so only one of several concurrent
proposals succeeds. A writer therefore has one proposal in flight, which holds the objects of the waiting
requests. Each is validated without the others, because a new object affects only those that want its name.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from kvnode.common.scheduling.tasks import spawn
from kvnode.errors import KvnodeError
from kvnode.server.api.auth.acl_changes import with_changes
from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http.routes.access.acl_crud import expired_token_rows, with_indexes
from kvnode.server.core.acl.models import KINDS, Token, hashed, token_rows
from kvnode.server.core.store.acl_indexes import IndexedRows
from kvnode.server.core.store.admin_log import AdminChange
from kvnode.server.core.store.commands.acl import AclPut, AclWrite, read_acl_index
from kvnode.server.core.store.results import Refused, Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.futures import catch_up, wait_for

_BATCH_OBJECTS_MAX: Final = 50
"""It is below the number of tokens that ``expired_token_rows`` examines, so that their removal keeps up."""
_BATCH_BYTES: Final = 128 * 1024
_BATCH_CPU_S: Final = 0.005
"""A batch is closed once it has reached ``_BATCH_BYTES``, or has used this much CPU time."""
_IDLE_SCANS_MAX: Final = 10
"""How many scans per second may find no expired token. A scan costs a sixth of a login."""


@dataclass(frozen=True)
class Addition[T]:
    """A new object."""

    puts: Sequence[AclPut]
    names: Collection[str]
    """The values that must be unique. Additions that share one go into different batches."""
    result: Callable[[int], T]
    """Builds the caller's result from the index of the write."""
    caller: Caller | None = None
    """The author. None for a login, whose token is its own author."""


def names_of(token: Token) -> tuple[str, str]:
    """Return the ``names`` of a new token. Neither of its IDs may be an ID of another token."""
    return hashed(token.row_id), token.secret


class _Waiting(NamedTuple):
    build: Callable[[IndexedRows], Addition[Any] | None]
    outcome: asyncio.Future[Callable[[], Any]]


class _Batch:
    """The parts of one proposal."""

    def __init__(self) -> None:
        self.members: list[tuple[_Waiting, Addition[Any]]] = []
        self.names: set[str] = set()
        self.puts: list[AclPut] = []
        self.expired: list[tuple[str, str]] | None = None
        """The rows of expired tokens. None until the batch has a token."""
        self.changes: list[AdminChange] = []
        self.audits: list[Done[Result]] = []
        self.size = 0
        self.deadline = time.thread_time() + _BATCH_CPU_S


class BatchWriter:
    """A queue of objects to store. The HTTP server limits its length, since each entry is a request."""

    def __init__(self, replica: ReplicaFacade, access: AccessControl | None = None) -> None:
        """``access`` records the additions that have a caller."""
        self._replica = replica
        self._access = access
        self._queue: deque[_Waiting] = deque()
        self._task: asyncio.Task[None] | None = None
        """Runs while the queue is not empty."""
        self._second = 0
        self._idle_scans = 0

    async def write[T](self, build: Callable[[IndexedRows], Addition[T] | None]) -> T | None:
        """Store an object and return its result, or return None if ``build`` did.

        ``build`` receives the current ACLs, and may be called several times.

        Raises:
            Exception: The error of ``build``, or of the write.
        """
        outcome: asyncio.Future[Callable[[], T | None]] = asyncio.get_running_loop().create_future()
        self._queue.append(_Waiting(build, outcome))
        if self._task is None or self._task.done():
            self._task = spawn(self._drain(), name="store new ACL objects")
        return (await outcome)()

    async def write_login(self, build: Callable[[IndexedRows], Token | None]) -> Token | None:
        """Like ``write``, for the token of a login. It is returned with its indexes."""

        def addition(source: IndexedRows) -> Addition[Token] | None:
            if (token := build(source)) is None:
                return None
            rows = token_rows(token)
            return Addition(rows, names_of(token), partial(with_indexes, token))

        return await self.write(addition)

    async def _drain(self) -> None:
        while self._queue:
            batch = self._next_batch()
            try:
                index = await self._propose(batch) if batch.members else None
            except Exception as error:  # noqa: BLE001  # it becomes the response of each request
                for waiting, _ in batch.members:
                    if not waiting.outcome.done():
                        waiting.outcome.set_exception(error)
                continue
            if index is None:
                self._queue.extendleft([waiting for waiting, _ in reversed(batch.members)])
                await asyncio.sleep(0)
                continue
            for waiting, addition in batch.members:
                if not waiting.outcome.done():
                    waiting.outcome.set_result(partial(addition.result, index))

    def _next_batch(self) -> _Batch:
        """Build objects from the front of the queue, without yielding to the event loop."""
        batch = _Batch()
        while self._queue and len(batch.members) < _BATCH_OBJECTS_MAX and batch.size < _BATCH_BYTES:
            waiting = self._queue.popleft()
            if waiting.outcome.done():  # the client has disconnected
                continue
            try:
                addition = waiting.build(self._replica.store.acl_rows)
                if addition is None:
                    waiting.outcome.set_result(lambda: None)
                elif batch.names.isdisjoint(addition.names):
                    self._add(batch, waiting, addition)
                else:
                    self._queue.appendleft(waiting)
                    break
            except Exception as error:  # noqa: BLE001  # it becomes the response of this request
                waiting.outcome.set_exception(error)
            if time.thread_time() > batch.deadline:
                break
        return batch

    def _add(self, batch: _Batch, waiting: _Waiting, addition: Addition[Any]) -> None:
        """Add an object with its records. The batch's first token also removes expired ones."""
        source, first = self._replica.store.acl_rows, addition.puts[0]
        expired = None
        if batch.expired is None and first.kind == KINDS[Token]:
            began = time.thread_time()
            expired = self._expired_rows(source, first.row_id)
            # On a slow machine, this fixed cost could otherwise close every batch after one token.
            batch.deadline += time.thread_time() - began
        part = AclWrite(0, tuple(addition.puts), tuple(expired or ()))
        if self._access is None or addition.caller is None:
            part = with_changes(part, source, None)
        else:
            part = self._access.described(addition.caller, part)
            batch.audits.append(self._access.audited(addition.caller, part, lambda *_: None))
        if expired is not None:
            batch.expired = expired
        batch.members.append((waiting, addition))
        batch.names.update(addition.names)
        batch.puts += part.puts
        batch.changes += part.changes
        batch.size += sum(len(row.document) for row in part.puts)
        batch.size += sum(len(change.old) + len(change.new) for change in part.changes)

    def _expired_rows(self, source: IndexedRows, near: str) -> list[tuple[str, str]]:
        """Scan for expired tokens, unless the latest scans of this second have found none."""
        if (second := int(self._replica.wall_clock.time())) != self._second:
            self._second = second
            self._idle_scans = 0
        if self._idle_scans >= _IDLE_SCANS_MAX:
            return []
        rows = expired_token_rows(source, self._replica, near)
        self._idle_scans = 0 if rows else self._idle_scans + 1
        return rows

    async def _propose(self, batch: _Batch) -> int | None:
        """Return the index of the write, or None if the ACLs had changed and the batch must be rebuilt."""
        as_of = read_acl_index(self._replica.store.acl_rows.get)
        command = AclWrite(
            as_of, tuple(batch.puts), tuple(batch.expired or ()), tuple(batch.changes)
        )

        def write(done: Done[Result]) -> None:
            def notify(result: Result | None, error: KvnodeError | None) -> None:
                for callback in (*batch.audits, done):
                    callback(result, error)

            self._replica.write(command, notify)

        result = await wait_for(write)
        if isinstance(result.value, Refused):
            await catch_up(self._replica)
            return None
        return result.index
