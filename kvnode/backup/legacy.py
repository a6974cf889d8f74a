"""Restores into a cluster below feature level 2, whose members may not understand a complete restore.

Only keys, sessions and lock-delays are staged and replaced at one index. ACLs, catalog entries and prepared
queries are *added* by ordinary writes just before that, where they are missing. They remain if the restore
then fails. Indexes do not continue above the archive's. The report and the errors state all of this.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final, TypeVar

from kvnode.acl.lookup import has_rules
from kvnode.acl.models import KINDS, Policy, Role
from kvnode.backup.archive import LoadedArchive
from kvnode.backup.archive.catalog import ArchivedNode, omit_record
from kvnode.backup.archive.omissions import Omissions
from kvnode.backup.catalog_selection import report_ended_sessions, select_catalog
from kvnode.backup.report import (
    AclOutcome,
    ClusterHasKeys,
    RestoreFailed,
    RestoreOptions,
    RestoreReport,
)
from kvnode.backup.staging import Staging
from kvnode.catalog.prepared_queries import PreparedQuery, find_named, find_query, rows_to_write
from kvnode.errors import BadRequest, KvnodeError, LevelTooLow, NotNow, Timeout
from kvnode.store.commands.acl import AclPut, AclWrite, read_acl_row
from kvnode.store.commands.txn import Txn, TxnOp, Verb
from kvnode.store.encoding.catalog import AnyRecord, Check, Node, Record, fold
from kvnode.store.results import Refused, TxnOutcome
from kvnode.store.snapshot import encode_rows
from kvnode.store.view import View

T = TypeVar("T")

WRITE_BYTES: Final = 4 << 20
"""ACLs and prepared queries are written in entries of about this size."""
REGISTRATIONS_PER_BATCH: Final = 100
_ROW_OVERHEAD: Final = 32
_RESULT_BYTES: Final = 256 << 20
"""The read budget of a registration, which only has to be large enough."""
_LIMITATIONS: Final = (
    "the cluster is below feature level 2, so only keys and sessions were replaced: catalog entries and "
    "prepared queries were added but not rolled back, and indexes (fencing tokens) may be lower than in the "
    "archive; finish the upgrade (kvnode operator upgrade status) and restore again to correct this"
)
_PARTIAL: Final = (
    "the cluster is below feature level 2, so some ACLs, catalog entries or prepared queries of the archive "
    "may have been added"
)
_LEVEL_0: Final = "the cluster is at feature level 0"

Registration = tuple[Record, ...]
"""Records that are registered in one transaction: a node, a service with its checks, or a node check."""


async def restore_in_steps(
    staging: Staging, loaded: LoadedArchive, options: RestoreOptions
) -> RestoreReport:
    """Restore an archive with the commands of feature levels 0 and 1. See ``restore.restore`` for errors."""
    # Higher indexes of the archive become the index of this empty piece, which no key has had. Nodes can then
    # prepare those keys before the final entry.
    first_index = await staging.stage(iter([encode_rows(())]))
    # The final entry of an earlier attempt cannot take effect after the first piece.
    await staging.read(options.require_no_keys)
    await staging.stage(loaded.pieces(first_index, *options.marker))
    await staging.await_staged()
    await staging.read(options.require_no_keys)
    additions = _Additions(staging, Omissions(loaded.omissions))
    try:
        acls = await additions.add_acls(loaded)
        await additions.add_catalog(loaded)
        await additions.add_queries(loaded.queries)
        await staging.read(options.require_no_keys)
        index = await staging.finish()
    except KvnodeError as error:
        if additions.has_written:
            raise _after_additions(error) from error
        raise
    assert not isinstance(index, Refused), "the entry has no conditions"
    return RestoreReport(index, False, acls, additions.omissions.all(), (_LIMITATIONS,))


def _after_additions(error: KvnodeError) -> KvnodeError:
    """Return the error for a restore that failed after it had written something."""
    if isinstance(error, NotNow):
        return Timeout(f"{error}; {_PARTIAL}", took_effect="unknown")
    failure = RestoreFailed(f"{error}; {_PARTIAL}")
    if isinstance(error, ClusterHasKeys):
        failure = ClusterHasKeys(error.count, f"no keys were restored, but {_PARTIAL}")
    failure.is_partial = True
    return failure


class _Additions:
    """Adds the records that the cluster lacks, and never changes one that it has."""

    def __init__(self, staging: Staging, omissions: Omissions) -> None:
        self._staging = staging
        self.omissions = omissions
        self.has_written = False
        """Whether a write may have taken effect."""

    async def add_acls(self, loaded: LoadedArchive) -> AclOutcome:
        """Write the archive's ACLs unless the cluster has its own, before the keys that they protect."""
        first = (KINDS[Policy], KINDS[Role])  # tokens and binding rules refer to them
        rows = await asyncio.to_thread(lambda: [one.row for one in loaded.acls.records])
        rows.sort(key=lambda row: row.kind not in first)
        if not rows and not loaded.acls.omissions:
            return "none"
        try:
            for number, batch in enumerate(_batches(rows, lambda row: [row])):
                if not await self._add_acl_batch(batch, is_first=number == 0):
                    return "kept"
        except LevelTooLow:
            self.omissions.add("set of ACLs", _LEVEL_0)
            return "left out"
        return "restored"

    async def _add_acl_batch(self, rows: list[AclPut], *, is_first: bool) -> bool:
        """Write the missing rows. Return False if this is the first batch and the cluster has ACLs."""
        is_retry = False
        while True:
            has_acls, command = await self._staging.read(partial(_missing_rows, rows))
            if is_retry and not command.puts:
                return True  # the response to an attempt that succeeded was lost
            if is_first and has_acls:
                return False
            if await self._write_rows(command):
                return True
            is_retry = True

    async def _write_rows(self, command: AclWrite) -> bool:
        """Return False if the ACL table changed after the command was built."""
        if not command.puts:
            return True
        return not isinstance(await self._write(command), Refused)

    async def _write(self, command: AclWrite | Txn) -> object:
        had_written, self.has_written = self.has_written, True
        try:
            return (await self._staging.write(command)).value
        except LevelTooLow:
            self.has_written = had_written
            raise

    async def add_queries(self, queries: Iterable[PreparedQuery]) -> None:
        """Write the prepared queries whose ID and name are free."""
        new = await self._staging.read(partial(_new_queries, queries, self.omissions))
        try:
            for batch in await asyncio.to_thread(lambda: list(_batches(new, rows_to_write))):
                is_written = False
                while not is_written:
                    command = await self._staging.read(partial(_query_write, batch))
                    is_written = await self._write_rows(command)
        except LevelTooLow:
            for query in new:
                self.omissions.add("prepared query", _LEVEL_0, query.name or query.query_id)

    async def add_catalog(self, loaded: LoadedArchive) -> None:
        """Register the nodes, services and checks that are missing."""
        missing = await self._staging.read(partial(_missing_catalog, loaded, self.omissions))
        # Concurrent proposals may be reordered, and a service is rejected if its node does not exist
        # yet.
        for with_nodes in (True, False):
            part = [one for one in missing if isinstance(one[0], Node) is with_nodes]
            for start in range(0, len(part), REGISTRATIONS_PER_BATCH):
                await asyncio.gather(
                    *map(self._register, part[start : start + REGISTRATIONS_PER_BATCH])
                )
        await self._staging.read(
            partial(report_ended_sessions, loaded, None, self.omissions, is_complete=False)
        )

    async def _register(self, records: Registration) -> None:
        operations = [TxnOp(Verb.CAS, b"", record=AnyRecord.of(record)) for record in records]
        try:
            outcome = await self._write(Txn(tuple(operations), _RESULT_BYTES))
        except LevelTooLow:
            _omit(self.omissions, records, _LEVEL_0)
            return
        except BadRequest:
            _omit(self.omissions, records, "it exceeds a limit that applies below feature level 2")
            return
        if not isinstance(outcome, TxnOutcome) or outcome.errors:
            # Another client, or an attempt whose response was lost, may have registered it.
            first = AnyRecord.of(records[0])
            if await self._staging.read(lambda view: view.catalog().record(first)) is None:
                _omit(self.omissions, records, "the cluster rejected its registration")


def _omit(omissions: Omissions, records: Registration, reason: str) -> None:
    for record in records:
        omit_record(omissions, record, reason)


def _batches(items: list[T], rows_of: Callable[[T], list[AclPut]]) -> Iterator[list[T]]:
    """Split ``items`` into batches whose rows take about ``WRITE_BYTES``."""
    batch: list[T] = []
    size = 0
    for item in items:
        added = sum(len(row.row_id) + len(row.document) + _ROW_OVERHEAD for row in rows_of(item))
        if batch and size + added > WRITE_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(item)
        size += added
    if batch:
        yield batch


def _missing_rows(rows: list[AclPut], view: View) -> tuple[bool, AclWrite]:
    """Return whether the cluster has ACLs, and the command that writes the rows which it lacks."""
    missing = [row for row in rows if read_acl_row(view.get, row.kind, row.row_id) is None]
    return has_rules(view), AclWrite(view.meta.data_index, tuple(missing))


def _query_write(queries: list[PreparedQuery], view: View) -> AclWrite:
    rows = [
        row for query in _new_queries(queries, Omissions(), view) for row in rows_to_write(query)
    ]
    return AclWrite(view.meta.data_index, tuple(rows))


def _new_queries(
    queries: Iterable[PreparedQuery], omissions: Omissions, view: View
) -> list[PreparedQuery]:
    new = []
    for query in queries:
        if find_query(view.get, query.query_id) is not None:
            continue
        if query.has_name and find_named(view.get, query.name) is not None:
            omissions.add("prepared query", "another query has its name", query.name)
        else:
            new.append(query)
    return new


def _missing_catalog(loaded: LoadedArchive, omissions: Omissions, view: View) -> list[Registration]:
    catalog = view.catalog()
    names = {node.node_id: fold(node.name) for node in catalog.nodes() if node.node_id}
    missing: list[Registration] = []
    for archived in select_catalog(view, loaded.catalog, omissions):
        name = fold(archived.node.name)
        groups = list(_registrations(archived))
        if not archived.is_member and names.get(archived.node.node_id, name) != name:
            # Registering the old name would remove the renamed node with everything on it.
            for records in groups:
                _omit(omissions, records, "the node has another name now")
            continue
        missing += [one for one in groups if not _exists(view, one[0])]
    return missing


def _exists(view: View, record: Record) -> bool:
    if isinstance(record, Node):
        return view.catalog().node(record.name) is not None
    return view.catalog().record(AnyRecord.of(record)) is not None


def _registrations(archived: ArchivedNode) -> Iterator[Registration]:
    if not archived.is_member:
        yield (archived.node,)
    checks: dict[bytes, list[Check]] = {}
    for check in archived.checks:
        checks.setdefault(fold(check.service_id), []).append(check)
    for check in checks.get(b"", ()):
        yield (check,)
    for service in archived.services:
        yield (service, *checks.get(fold(service.service_id), ()))
