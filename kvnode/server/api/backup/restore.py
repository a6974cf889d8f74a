"""Runs a restore: stages every record of an archive, and switches to them at one index."""

import heapq
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

import structlog

from kvnode.common.sensitive import Marks
from kvnode.errors import BadRequest, Overloaded
from kvnode.server.api.backup.archive import LoadedArchive
from kvnode.server.api.backup.archive.acls import AclRecord, record_key
from kvnode.server.api.backup.archive.container import ArchiveMeta
from kvnode.server.api.backup.archive.deadlines import deadline_rows
from kvnode.server.api.backup.archive.omissions import Omissions
from kvnode.server.api.backup.archive.scratch import Table
from kvnode.server.api.backup.catalog_selection import (
    SelectedCatalog,
    report_ended_sessions,
    select_catalog,
)
from kvnode.server.api.backup.index_skip import indexes_to_skip
from kvnode.server.api.backup.migration import prepare_migration
from kvnode.server.api.backup.report import (
    AclOutcome,
    ClusterHasKeys,
    RestoreOptions,
    RestoreReport,
)
from kvnode.server.api.backup.staging import Staging
from kvnode.server.core.acl.lookup import find, has_rules
from kvnode.server.core.acl.models import BOOTSTRAP, KINDS, Token, as_stored, from_row, put
from kvnode.server.core.catalog.prepared_queries import rows_to_write
from kvnode.server.core.feature_levels import LEVEL, level_of
from kvnode.server.core.features import Feature
from kvnode.server.core.store.admin_log import AdminChange, Author, as_document
from kvnode.server.core.store.commands.acl import (
    RULES_CHANGED,
    AclPut,
    AclRow,
    encode_acl_row,
    read_acl_index,
    read_acl_row,
)
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.commands.restore import header_row
from kvnode.server.core.store.commands.restore_catalog import AclMode
from kvnode.server.core.store.commands.sensitive import are_too_many, mark_rows, read_marks
from kvnode.server.core.store.encoding.catalog import (
    check_key,
    encode_record,
    node_key,
    service_key,
)
from kvnode.server.core.store.encoding.ttls import stamp_time
from kvnode.server.core.store.engine import Row
from kvnode.server.core.store.migration import migration_index
from kvnode.server.core.store.results import Refused
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import ReplicaFacade

_LOG = structlog.get_logger("kvnode.backup")

_ID_CHARACTERS_MAX: Final = 100
_FINISH_ATTEMPTS: Final = 50
"""How often the final entry is proposed while other clients keep changing the ACLs."""
_ACL_OUTCOMES: Final[dict[AclMode, AclOutcome]] = {
    AclMode.KEEP: "kept",
    AclMode.ADD: "restored",
    AclMode.REPLACE: "replaced",
}


async def restore(
    replica: ReplicaFacade, meta: ArchiveMeta, loaded: LoadedArchive, options: RestoreOptions
) -> RestoreReport:
    """Restore an archive into the cluster of ``replica``.

    An error means that nothing has changed, unless its ``took_effect`` is ``"unknown"``: then either
    nothing has changed or everything has. The same holds if the task is cancelled.

    Raises:
        ClusterHasKeys: ``options.requires_no_keys`` is true, and the cluster has keys.
        RestoreFailed: Another restore began, or the archive contradicts itself.
        BadRequest: An option cannot be used with this archive.
        NotNow: The cluster is unavailable, or a node has no disk space.
    """
    with closing(Staging(replica)) as staging:
        await staging.catch_up()
        warnings: tuple[str, ...] = ()
        if options.is_migration:
            if not migration_index(replica.store):  # the keys are not those of a rehearsal
                options = options._replace(if_no_keys=True)
            loaded, options, warnings = await staging.read(
                partial(prepare_migration, loaded, options)
            )
        if loaded.catalog.has_members and not options.bump_index:  # Consul has no feeds
            members = {member.node_id for member in replica.status().members}
            skipped = indexes_to_skip(
                meta, members, replica.store.data_index, replica.wall_clock.time()
            )
            options = options._replace(bump_index=skipped)
        report = await _stage_and_finish(replica, staging, meta, loaded, options)
    if report.acls in ("restored", "replaced"):
        report = report._replace(
            skipped=report.skipped + loaded.acls.omissions,
            warnings=report.warnings + loaded.acls.warnings,
        )
    merged = (loaded.namespaces,) if loaded.namespaces else ()
    report = report._replace(warnings=report.warnings + merged + warnings)
    _log(report, loaded)
    return report


def _deadlines(replica: ReplicaFacade, meta: ArchiveMeta, loaded: LoadedArchive) -> Iterable[Row]:
    """Return the rows of the keys' deadlines. Without them, each TTL starts again."""
    members = [member.node_id for member in replica.status().members]
    is_alone, time, own = len(members) == 1, replica.cluster_time(), None
    if meta.saved_at and is_alone and members == [server[0] for server in meta.servers]:
        own = time.now, time.age(meta.index, stamp_time(meta.saved_at))
    return deadline_rows(loaded.deadlines, replica.wall_clock.time(), own, is_alone=is_alone)


class _Plan(NamedTuple):
    """The rows to stage besides sessions and keys."""

    acl_mode: AclMode
    acls: Iterable[AclRecord]
    catalog: SelectedCatalog


async def _stage_and_finish(
    replica: ReplicaFacade,
    staging: Staging,
    meta: ArchiveMeta,
    loaded: LoadedArchive,
    options: RestoreOptions,
) -> RestoreReport:
    omissions = Omissions(loaded.omissions)
    plan = await staging.read(partial(_plan, loaded, options, omissions))
    highest = loaded.highest_index + options.bump_index
    if await staging.read(lambda view: read_level(view.get)) < Feature.APPLIED_KEYS.level:
        loaded = loaded._replace(applies=())  # older members could not read them; drift is unknown
    rows = chain(_rows(highest, plan, loaded), _deadlines(replica, meta, loaded))
    await staging.stage(loaded.pieces(highest, *options.marker, before=rows))
    await staging.await_staged()
    await staging.read(partial(report_ended_sessions, loaded, plan.catalog, omissions))
    record = partial(_record, replica, meta, loaded, options.author)
    index, acl_mode = await _finish(
        staging, plan.acl_mode, record, if_no_keys=options.requires_no_keys
    )
    acls = _ACL_OUTCOMES[acl_mode] if loaded.acls.records or loaded.acls.omissions else "none"
    return RestoreReport(index, acls, omissions.all(), ())


def _plan(
    loaded: LoadedArchive, options: RestoreOptions, omissions: Omissions, view: View
) -> _Plan:
    options.require_no_keys(view)
    if loaded.namespaces and not options.merge_namespaces:
        raise BadRequest(
            f"{loaded.namespaces}. Nothing was restored; to merge them anyway, pass --merge-namespaces "
            "(namespaces=merge)"
        )
    catalog = select_catalog(view, loaded.catalog, omissions)
    _require_level(catalog, loaded.marks, read_level(view.get))
    if loaded.marks.names and are_too_many((loaded.marks | read_marks(view)).names):
        raise BadRequest(
            "the archive and the cluster together have too many sensitive marks; nothing was restored. "
            "Remove some with kvnode kv sensitive remove"
        )
    records = loaded.acls.records
    if not options.replace_acls:
        if has_rules(view):
            return _Plan(AclMode.KEEP, (), catalog)
        return _Plan(AclMode.ADD, _with_secrets(records, view), catalog)
    if not records.below(record_key(KINDS[Token], "")):
        raise BadRequest("the ACLs cannot be replaced, because the archive has no tokens")
    has_marker = record_key(*BOOTSTRAP) in records
    if not has_marker and read_acl_row(view.get, *BOOTSTRAP) is not None:
        # Without this row, any client could bootstrap again and get a management token.
        records[record_key(*BOOTSTRAP)] = AclRecord(AclPut(*BOOTSTRAP, b""))
    return _Plan(AclMode.REPLACE, _with_secrets(records, view), catalog)


def _with_secrets(records: Table[AclRecord], view: View) -> Table[AclRecord]:
    """Give the archive's tokens the secrets that the cluster knows, except those of people."""
    changed: Table[AclRecord] = Table(records.scratch)
    for record in records.below(record_key(KINDS[Token], "")):
        archived = from_row(Token, AclRow(record.row.row_id, record.row.document, 0, 0))
        token, current = archived, find(view, Token, archived.row_id)
        if current is not None and current.secret == token.secret and current.secret_id:
            token = token._replace(secret_id=current.secret_id)
        if (token := as_stored(token)) != archived:
            changed[token.row_id.encode()] = record._replace(row=put(token))
    for record in changed:
        records[record_key(record.row.kind, record.row.row_id)] = record
    return records


def _require_level(catalog: SelectedCatalog, marks: Marks, level: int) -> None:
    """Reject the records that older members could not read."""
    if marks.names and level < Feature.SENSITIVE_MARKS.level:
        newer = "sensitive marks"
    elif level < LEVEL and any(
        level_of(check) > level for node in catalog for check in node.checks
    ):
        newer = "health checks"
    else:
        return
    raise BadRequest(
        f"the archive has {newer} of a newer feature level than the cluster's; nothing was "
        "restored. Run kvnode operator upgrade finalize first"
    )


def _rows(highest: int, plan: _Plan, loaded: LoadedArchive) -> Iterator[Row]:
    """Yield the header, the ACL table and the catalog in the order in which they are staged."""
    yield header_row(highest)
    yield from loaded.applies
    yield from (quota.row() for quota in loaded.quotas)
    yield from (limit.row() for limit in loaded.client_limits)
    yield from mark_rows(loaded.marks.names)
    queries: Table[Row] = Table(loaded.queries.scratch)
    for query in loaded.queries:
        for row in rows_to_write(query):
            queries[record_key(row.kind, row.row_id)] = encode_acl_row(
                row, query.create_index, query.modify_index
            )
    yield from heapq.merge((encode_acl_row(*one) for one in plan.acls), queries)
    nodes = ((node_key(one.node.name), one.node) for one in plan.catalog if not one.is_member)
    services = (
        (service_key(one.node, one.service_id), one)
        for node in plan.catalog
        for one in node.services
    )
    checks = (
        (check_key(one.node, one.check_id), one) for node in plan.catalog for one in node.checks
    )
    for table in (nodes, services, checks):
        for raw, record in table:
            yield raw, encode_record(raw, record)


def _record(
    replica: ReplicaFacade, meta: ArchiveMeta, loaded: LoadedArchive, author: Author, mode: AclMode
) -> dict[str, Any]:
    """Return the fields of ``RestoreFinish`` that add it to the record of administrative changes."""
    saved = meta.saved_at and datetime.fromtimestamp(meta.saved_at, UTC).isoformat(
        timespec="seconds"
    )
    old = as_document({"Keys": replica.store.count()})
    acls = _ACL_OUTCOMES[mode] if loaded.acls.records else "none"
    new = as_document({"Keys": loaded.keys, "SavedAt": saved, "ACLs": acls})
    change = AdminChange(
        "restore", "apply", meta.snapshot_id[:_ID_CHARACTERS_MAX], "", old, new, author
    )
    return {"changes": (change,), "time_us": int(replica.wall_clock.time() * 1e6)}


async def _finish(
    staging: Staging,
    mode: AclMode,
    record: Callable[[AclMode], dict[str, Any]],
    *,
    if_no_keys: bool,
) -> tuple[int, AclMode]:
    """Propose the final entry; return its index, and the ACL mode that it applied.

    ACLs are added only to a cluster that has none of its own. The entry is rejected if the ACLs changed after
    that was checked, and then the check is repeated.
    """
    for _ in range(_FINISH_ATTEMPTS):
        as_of = 0
        if mode == AclMode.ADD:
            as_of, has_acls = await staging.read(
                lambda view: (read_acl_index(view.get), has_rules(view))
            )
            mode = AclMode.KEEP if has_acls else mode
        outcome = await staging.finish(
            acls=int(mode), acls_as_of=as_of, if_no_keys=if_no_keys, **record(mode)
        )
        if not isinstance(outcome, Refused):
            return outcome, mode
        if outcome.reason != RULES_CHANGED:
            raise ClusterHasKeys(outcome.number)
    raise Overloaded("the ACLs keep changing; nothing was restored")


def _log(report: RestoreReport, loaded: LoadedArchive) -> None:
    _LOG.info(
        "snapshot_restored",
        index=report.index,
        keys=loaded.keys,
        sessions=loaded.sessions,
        skipped=sum(one.count for one in report.skipped),
        locks_released=loaded.released,
        access_rules=report.acls,
    )
    for one in report.skipped:
        _LOG.warning(
            "restore_skipped",
            kind=one.kind,
            count=one.count,
            reason=one.reason,
            names=one.names[:20],
        )
    for warning in report.warnings:
        _LOG.warning("restore_warning", warning=warning)
