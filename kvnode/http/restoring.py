"""Puts the content of an archive in the place of everything, through the log (decision 0009).

It is staged piece by piece, from whatever node was asked; the last entry puts it in the place of everything.
Until then no key and no session has changed, whatever breaks off on the way. Access rules are taken over only
where there are none yet, and nodes, services, checks and prepared queries only where they are missing.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Final, TypeVar

import structlog

from kvnode.acl.directory import has_rules
from kvnode.archive import Loaded
from kvnode.archive.registry import Registration, find_missing
from kvnode.errors import DiskNearlyFull, InvariantBroken, LevelTooLow, NotNow
from kvnode.http.acl.bodies import is_id
from kvnode.http.completion import catch_up, wait_for
from kvnode.http.messages import Refusal
from kvnode.http.registry.query_bodies import check_query, check_template, read_query
from kvnode.prepared_queries import Query, find_named, find_query, rows_with
from kvnode.replica.facade import ReplicaFacade
from kvnode.store.acl import AclPut, AclWrite, read_acl_index, read_acl_row, read_query_index
from kvnode.store.commands import Command
from kvnode.store.registry_records import Node
from kvnode.store.restore import RestoreDrop, RestoreFinish, RestorePiece
from kvnode.store.results import Refused, Result, TxnOutcome
from kvnode.store.snapshot import encode_rows
from kvnode.store.view import View

T = TypeVar("T")

_LOG = structlog.get_logger("kvnode.http")

RETRY_S: Final = 0.2
STALLED_S: Final = 60.0
"""A restore is given up when no piece could be staged for so long."""
FINISH_S: Final = 600.0
"""For how long the last entry is waited for: a large state takes a while to build."""
_PREPARED_PER_PIECE_S: Final = 0.1
"""A voter that needs longer to build the pieces in is in trouble, and not waited for."""
REGISTERED_AT_ONCE: Final = 100
_SUPERSEDED: Final = "another restore began meanwhile; this one was given up"

RESTORED_KEY: Final = b"kvnode/restored"
"""Written by a restore with ``?once``, at the same index as everything else."""


class Restore:
    """One restore."""

    def __init__(self, replica: ReplicaFacade) -> None:
        """Propose nothing yet."""
        self._replica = replica

    async def run(self, loaded: Loaded, once: str | None) -> int:
        """Put everything through the log; return the index at which it took effect.

        Args:
            loaded: What the archive holds.
            once: Restore only where there are no keys, and leave this text at ``RESTORED_KEY``; None: in any
                case.

        Raises:
            Refusal: There are keys, another restore began, or the archive contradicts itself.
            KvnodeError: It could not be done; nothing was changed, unless the outcome is unknown.
        """
        restore_id = str(uuid.uuid4())
        number = 0
        finished = False
        try:
            # An empty piece begins it. Indexes of another history become the index of this entry, which is no
            # key's. Left to the end, they would make everybody wait while every node writes them anew.
            begun = await self._propose(RestorePiece(restore_id, 0, encode_rows(())), STALLED_S)
            number = 1
            mark: tuple[bytes, ...] = ()
            if once is not None:
                # Whatever an earlier attempt has left on its way takes no effect after the first piece.
                await self._need_no_keys()
                mark = (RESTORED_KEY, once.encode())
            pieces = loaded.pieces(begun.index, *mark)
            while (data := await asyncio.to_thread(next, pieces, None)) is not None:
                result = await self._propose(RestorePiece(restore_id, number, data), STALLED_S)
                if not result.value:
                    raise Refusal(500, _SUPERSEDED)
                number += 1
            wait_s = min(number * _PREPARED_PER_PIECE_S, STALLED_S)
            await wait_for(partial(self._replica.await_restore_prepared, wait_s))
            access = await self._take_over(loaded.access)
            registered = await self._register(loaded.registrations)
            queries = await self._add_queries(loaded.queries)
            if once is not None:
                await self._need_no_keys()
            result = await self._propose(RestoreFinish(restore_id, number), FINISH_S)
            finished = True
        finally:
            if not finished:
                # Nobody waits for it: what is left is dropped by the leader in the end.
                self._replica.write(RestoreDrop(restore_id), lambda _result, _error: None)
        if not result.value:
            unsound = "the archive contradicts itself; nothing was changed"
            raise Refusal(500, _SUPERSEDED if result.value is False else unsound)
        _LOG.info(
            "snapshot_restored",
            index=result.index,
            keys=loaded.keys,
            sessions=loaded.sessions,
            skipped=dict(loaded.skipped),
            locks_released=loaded.released,
            access_rules=access,
            registered=registered,
            prepared_queries=queries,
        )
        return result.index

    async def _need_no_keys(self) -> None:
        """Refuse a restore that is to happen once.

        Raises:
            Refusal: There are keys.
        """
        await catch_up(self._replica)
        if count := self._replica.store.count():
            raise Refusal(409, f"the cluster holds {count} keys already; nothing was restored")

    async def _take_over(self, rows: tuple[AclPut, ...]) -> str:
        """Write the archive's access rules, unless the cluster has its own; return what became of them.

        They come before the data, which then is never without them.
        """
        if not rows:
            return "none"
        while True:
            await catch_up(self._replica)
            store = self._replica.store
            if has_rules(store.engine):
                # Where a first try was thought to have failed, these are the archive's.
                one = read_acl_row(store.engine.get, rows[0].kind, rows[0].row_id)
                return "kept" if one is None or one.document != rows[0].document else "restored"
            command = await self._read(partial(_adding_rules, rows))
            try:
                result = await self._propose(command, STALLED_S)
            except LevelTooLow:  # there are no rules yet in this cluster
                return "left out"
            if not isinstance(result.value, Refused):  # else others were quicker
                return "restored"

    async def _register(self, registrations: tuple[Registration, ...]) -> int:
        """Register what is not there yet; return how much that was."""
        if not registrations:
            return 0
        await catch_up(self._replica)
        wanted = await self._read(lambda view: find_missing(view.registry(), registrations))
        done = 0
        # Those that are proposed together may change their order, and a service is refused without its node.
        for with_nodes in (True, False):
            part = [one for one in wanted if isinstance(one.records[0], Node) is with_nodes]
            for start in range(0, len(part), REGISTERED_AT_ONCE):
                some = part[start : start + REGISTERED_AT_ONCE]
                try:
                    results = await asyncio.gather(
                        *(self._propose(one.command, STALLED_S) for one in some)
                    )
                except LevelTooLow:
                    return done
                outcomes = [result.value for result in results]
                done += sum(isinstance(one, TxnOutcome) and not one.errors for one in outcomes)
        return done

    async def _add_queries(self, documents: tuple[str, ...]) -> int:
        """Write the prepared queries whose id and name are free; return how many those were."""
        queries = await asyncio.to_thread(list, filter(None, map(_read_query, documents)))
        while queries:
            await catch_up(self._replica)
            command, count = await self._read(partial(_adding_queries, queries))
            if not count:
                break
            try:
                result = await self._propose(command, STALLED_S)
            except LevelTooLow:
                break
            if not isinstance(result.value, Refused):  # else others were quicker
                return count
        return 0

    async def _read(self, read: Callable[[View], T]) -> T:
        """Compare the archive with the data of this moment, in a thread: both may be large.

        Raises:
            NotNow: A snapshot took the place of the data meanwhile.
        """
        with closing(self._replica.store.view()) as view:
            try:
                return await asyncio.to_thread(read, view)
            except InvariantBroken as error:
                raise NotNow("the data was replaced while it was being read") from error

    async def _propose(self, command: Command, patience_s: float) -> Result:
        """Propose until it is known to be done: each of these may be repeated safely."""
        time = asyncio.get_running_loop().time
        give_up = time() + patience_s
        while True:
            try:
                return await wait_for(partial(self._replica.write, command))
            except DiskNearlyFull:
                raise
            except NotNow:
                if time() >= give_up:
                    raise
            await asyncio.sleep(RETRY_S)


def _adding_rules(rows: tuple[AclPut, ...], view: View) -> AclWrite:
    """Return what writes the rows that are missing."""
    missing = [row for row in rows if read_acl_row(view.get, row.kind, row.row_id) is None]
    return AclWrite(read_acl_index(view.get), tuple(missing))


def _adding_queries(queries: list[Query], view: View) -> tuple[AclWrite, int]:
    """Return what writes the queries whose id and name are free, and how many those are."""
    new = [
        query
        for query in queries
        if find_query(view.get, query.query_id) is None
        and not (query.has_name and find_named(view.get, query.name))
    ]
    rows = tuple(row for query in new for row in rows_with(query))
    return AclWrite(read_query_index(view.get), rows), len(new)


def _read_query(document: str) -> Query | None:
    """Return a query of an archive; None where it cannot be one here.

    It has the rights of whoever executes it, and not of the token that Consul keeps with it.
    """
    try:
        query = read_query(document.encode())
        check_query(query)
        check_template(query)
    except Refusal:
        return None
    return (
        query._replace(definition=query.definition | {"Token": ""})
        if is_id(query.query_id)
        else None
    )
