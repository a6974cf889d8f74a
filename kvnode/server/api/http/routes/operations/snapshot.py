"""``/v1/snapshot``: saves and restores the whole state in Consul's archive format (decision 0009).

A save streams the archive from a consistent view, so it writes nothing to the data volume. It reads the
view twice. The first pass measures ``state.bin``, because a tar header states the size before the
content, and finds encoding errors before the status is sent. A failure during the second pass closes
the connection. ``kvnode.server.replication.replica.long_reads`` limits the disk space that the view retains.

A restore receives the archive into a temporary file and verifies all of it before it proposes anything.
"""

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import closing
from functools import partial
from typing import IO, Final, cast

import structlog
from prometheus_client import CollectorRegistry

from kvnode.common.limits import RESTORE_INDEX_BUMP, LimitError
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.error_codes import ErrorCode
from kvnode.errors import (
    BadArchive,
    DiskNearlyFull,
    InvariantBroken,
    KvnodeError,
    NotNow,
    Overloaded,
    PermissionDenied,
)
from kvnode.server.api.auth.enforcer import AccessControl, requester
from kvnode.server.api.backup.archive import (
    ArchiveMeta,
    LoadedArchive,
    load,
    open_container,
    state_chunks,
    write_container,
)
from kvnode.server.api.backup.archive.scratch import ScratchRows
from kvnode.server.api.backup.exposure import check_exposure
from kvnode.server.api.backup.report import (
    ClusterHasKeys,
    RestoreFailed,
    RestoreOptions,
    RestoreReport,
)
from kvnode.server.api.backup.restore import restore
from kvnode.server.api.backup.spool import ShrinkingFile
from kvnode.server.api.http.backup_time import BackupTime
from kvnode.server.api.http.bodies import (
    NO_SPACE_ADVICE,
    Stream,
    StreamAborted,
    Upload,
    close_spool,
    open_spool,
    reserve_space,
)
from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.messages import VARY, Response, json_response
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.parameters import CONSISTENT, DC, FLAG, Parameter, consul_number
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.route_permissions import ACL_WRITE
from kvnode.server.api.http.router import Group, Route, declare
from kvnode.server.api.http.runner import read_head
from kvnode.server.api.http.unimplemented_options import SELECTORS
from kvnode.server.core.acl.filtered_store import require_permissions
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.protections import Protections, read_protections
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.migration import NOT_MIGRATING, migration_index
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import Consistency, ReadView
from kvnode.server.replication.replica.futures import catch_up, wait_for
from kvnode.server.replication.replica.unavailable import no_leader_error

_LOG = structlog.get_logger("kvnode.http")

_TYPE: Final = b"Content-Type: application/x-gzip\r\n"
RETAINED_BYTES_MAX: Final = 16 << 20
"""An archive states its size first. Up to this size, the state is kept in memory instead of encoded twice."""
UNPACKED_FACTOR: Final = 16
"""An archive may unpack to this multiple of ``upload_bytes_max``. Text compresses to about a tenth."""
_BUMP_INDEX: Final = consul_number(
    "bump-index",
    "Continue this far above the archive's index, to cover indexes issued after it was saved.",
)
_ONCE: Final = Parameter(
    "once",
    "Restore only if the cluster has no keys, otherwise 409. The key `kvnode/restored` gets this value.",
)
_ACLS: Final = Parameter(
    "acls",
    "`replace`: replace the cluster's ACLs with the archive's. By default existing ACLs are kept.",
    {"type": "string", "enum": ["replace"]},
)
_KEYS: Final = Parameter(
    "existing-keys",
    "`replace`: replace the keys of an unfinished migration. Otherwise existing keys cause a 409.",
    {"type": "string", "enum": ["replace"]},
)
_NAMESPACES: Final = Parameter(
    "namespaces",
    "`merge`: accept an archive with namespaces or partitions, whose ACL rules then apply to all data.",
    {"type": "string", "enum": ["merge"]},
)
_REPORT: Final = Parameter(
    "report", "Respond with a JSON report that names everything that was skipped.", FLAG
)
_UNCONFIRMED: Final = Parameter(
    "unconfirmed",
    "Do not count this download as a successful backup; `PUT /v1/snapshot/confirm` does that later.",
    FLAG,
)
_SECRETS: Final = Parameter(
    "secrets",
    "`false`: save only the hashes of tokens' secrets. The tokens still work after a restore into kvnode.",
    {"type": "string", "enum": ["true", "false"]},
)

_REPLACE_KEYS_ADVICE: Final = (
    "If they are from a rehearsal, pass --replace-keys (existing-keys=replace). After the switch, that "
    "would erase the clients' new writes"
)
_REPLACED: Final = "the data was replaced while it was being saved"


class SnapshotRoutes:
    """The handlers that save and restore snapshot archives."""

    def __init__(
        self, context: HttpContext, registry: CollectorRegistry, access: AccessControl | None
    ) -> None:
        self._access = access
        self._replica = context.replica
        self._settings = context.settings
        self._restrictions = context.restrictions
        self._find_unreadable_data = context.find_unreadable_data
        self._saving = 0
        self._restoring = False
        self._backup_time = BackupTime(context.replica)
        registry.register(self._backup_time)

    def routes(self) -> tuple[Route, ...]:
        """Return the routes under ``/v1/snapshot``."""
        path = "/v1/snapshot"
        reads = (
            Parameter("stale", "Save this node's local state, even without a leader.", FLAG),
            CONSISTENT,
            _UNCONFIRMED,
            _SECRETS,
            DC,
        )
        upload = partial(Route, upload=True, rejects=SELECTORS, before_restore=True)
        routes = (
            Route("GET", path, self.save, reads, is_recovery=True),
            Route("PUT", path + "/confirm", self.confirm, (DC,)),
            upload(
                "PUT", path, self.restore, (_ONCE, _ACLS, _NAMESPACES, _BUMP_INDEX, _REPORT, DC)
            ),
            # Consul would ignore a parameter, and run a plain restore.
            upload(
                "PUT",
                path + "/migrate",
                self.migrate,
                (_KEYS, _NAMESPACES, _BUMP_INDEX, _REPORT, DC),
            ),
        )
        return declare(routes, needs=ACL_WRITE, group=Group.OPERATIONS)

    def _require_leader(self) -> None:
        status = self._replica.status()
        if status.leader_id is None:
            # Fail immediately, unlike other routes, which wait for a leader.
            error = no_leader_error(status.state, status.reason)
            raise ApiError(500, str(error), ErrorCode.NO_LEADER, reason=error.reason)

    def _protections(self) -> Protections:
        """Return the cluster's protections. Until it has a record, this node's stand for them."""
        if (record := read_protections(self._replica.store.engine.get)) is not None:
            return record.protections
        verifies = int(self._settings.tls_verify_clients)
        return self._restrictions().protections._replace(client_certificates=verifies)

    # -- saving ---------------------------------------------------------------------------------

    async def save(self, request: Request) -> Stream:
        """Save the whole state as an archive in Consul's format."""
        options = request.options.validated()
        if options.consistency is not Consistency.STALE:
            self._require_leader()
        secrets = _SECRETS.text(options)
        if secrets not in (None, "true", "false"):
            raise ApiError(400, "Bad request: secrets must be true or false")
        chunks = self._archive(request, options, secrets=secrets != "false")
        # Only a generator that has started releases its view when it is closed.
        head = await anext(chunks)
        return Stream(200, head, chunks)

    async def _archive(
        self, request: Request, options: QueryOptions, *, secrets: bool
    ) -> AsyncGenerator[bytes]:
        """Yield the response headers, and then the chunks of the archive."""
        if self._saving >= self._settings.uploads_max:
            raise Overloaded(f"{self._saving} snapshots are being saved")
        self._saving += 1
        try:
            await self._require_readable_store()
            read_view, view, engine = await self._open_view(request, options.consistency)
            with closing(view):
                time = await self._time()
                datacenter = self._settings.datacenter
                encode = partial(
                    state_chunks,
                    view,
                    datacenter,
                    time,
                    secrets=secrets,
                    protections=self._protections(),
                )
                size, retained = await self._measure(encode(), engine)
                meta = self._meta(view.meta.data_index, size)
                if retained:
                    view.close()
                yield _TYPE + read_head(meta.index, read_view, options)
                with closing(encode()) as state:
                    archive = write_container(meta, retained or state)
                    try:
                        while (chunk := await self._next_chunk(archive, engine)) is not None:
                            self._authorize_again(request)
                            yield chunk
                    except (PermissionDenied, DiskNearlyFull) as error:
                        raise StreamAborted from error
            if not _UNCONFIRMED.is_given(options):
                self._backup_time.record()
        finally:
            self._saving -= 1

    async def _require_readable_store(self) -> None:
        """Reject a save that would read corrupt data, because such a read stops the node."""
        if corruption := await self._find_unreadable_data():
            raise ApiError(
                500,
                f"this node cannot save a snapshot, because its store is corrupt ({corruption}). Save one "
                "from an intact member; kvnode status names it, or says what to do if there is none",
                ErrorCode.UNAVAILABLE,
            )

    async def _measure(self, state: Generator[bytes], engine: Engine) -> tuple[int, list[bytes]]:
        """Return the size of ``state.bin``, and its chunks if it has at most ``RETAINED_BYTES_MAX``."""
        size, retained = 0, []
        with closing(state):
            while (chunk := await self._next_chunk(state, engine)) is not None:
                size += len(chunk)
                retained.append(chunk)
                if size > RETAINED_BYTES_MAX:
                    retained.clear()
        return size, retained

    async def confirm(self, request: Request) -> Response:
        """Record that an archive was stored, for the metric of the last successful backup."""
        request.options.validated()
        await wait_for(self._backup_time.record)
        return Response(200, VARY)

    def _authorize_again(self, request: Request) -> None:
        """Authorize the request again, because this node's ACLs may have been stale when it arrived.

        Raises:
            PermissionDenied: The current ACLs deny the request.
        """
        require_permissions(request.store(), ACL_WRITE(request, self._replica.store))

    async def _open_view(
        self, request: Request, consistency: Consistency
    ) -> tuple[ReadView, View, Engine]:
        """Wait until the read is confirmed, and open a view in the same callback (RC-35)."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[tuple[ReadView, View, Engine]] = loop.create_future()
        store = self._replica.store

        def done(fresh: ReadView | None, error: KvnodeError | None) -> None:
            if future.done():
                return
            if fresh is None:
                future.set_exception(error or NotNow())
                return
            try:
                self._authorize_again(request)
                view = store.view(partial(self._replica.long_reads.track, "backup"))
                future.set_result((fresh, view, store.engine))
            except KvnodeError as problem:
                future.set_exception(problem)

        self._replica.read(consistency, done)
        try:
            return await future
        except asyncio.CancelledError:
            if future.done() and not future.cancelled() and future.exception() is None:
                future.result()[1].close()
            raise

    async def _next_chunk(self, chunks: Iterator[bytes], engine: Engine) -> bytes | None:
        """Produce the next chunk of a view of ``engine`` in a thread; return None after the last one.

        Raises:
            NotNow: A restore or a snapshot from the leader replaced the engine, which closes the view.
        """
        if self._replica.store.engine is not engine:
            raise NotNow(_REPLACED)
        try:
            return await _in_thread(lambda: next(chunks, None), threading.Event())
        except InvariantBroken as error:
            if self._replica.store.engine is engine:
                raise
            raise NotNow(_REPLACED) from error

    async def _time(self) -> ClusterTime:
        """Return the time of a backup. Readings that follow its view cannot be too early."""
        time, clock = self._replica.cluster_time(), self._replica.wall_clock
        read: tuple[int, int] = await wait_for(
            lambda done: clock.read(lambda *both: done(both, None))
        )
        time = time.proven(read[0])
        return time._replace(epoch=max(0, read[1] - time.now))

    def _meta(self, index: int, size: int) -> ArchiveMeta:
        status = self._replica.status()
        now_ms = int(self._replica.wall_clock.time() * 1000)
        servers = tuple((member.node_id, member.address, member.voter) for member in status.members)
        return ArchiveMeta(f"{status.term}-{index}-{now_ms}", index, status.term, servers, size)

    # -- restoring ------------------------------------------------------------------------------

    async def restore(self, request: Request) -> Response:
        """Replace the state of the cluster with the content of an archive."""
        query = request.options.validated()
        options = RestoreOptions(_ONCE.text(query), _is_chosen(_ACLS, query), _bump_index(query))
        return await self._restore(request, options)

    async def migrate(self, request: Request) -> Response:
        """Restore the archive of a Consul cluster whose running clients will switch to this one."""
        query = request.options.validated()
        options = RestoreOptions(
            bump_index=_bump_index(query),
            is_migration=True,
            if_no_keys=not _is_chosen(_KEYS, query),
        )
        return await self._restore(request, options)

    async def _restore(self, request: Request, options: RestoreOptions) -> Response:
        options = options._replace(author=requester(self._access, request.secret))
        options = options._replace(merge_namespaces=_is_chosen(_NAMESPACES, request.options))
        self._require_leader()
        upload = request.upload
        assert upload is not None, "the route has upload=True"
        if self._restoring:
            raise Overloaded("another restore is in progress on this node")
        self._restoring = True
        try:
            state = await asyncio.to_thread(open_spool, self._settings.spool_dir)
            try:
                meta, loaded = await self._load_archive(upload, state)
                await catch_up(self._replica)
                self._authorize_again(request)
                warnings = check_exposure(loaded, self._protections(), self._settings)
                report = await restore(self._replica, meta, loaded, options)
                report = report._replace(warnings=report.warnings + warnings)
                return _restored(report, with_body=_REPORT.is_given(request.options))
            finally:
                await close_spool(state)
        except BadArchive as problem:
            _LOG.warning("snapshot_refused", reason=str(problem), size=upload.size)
            raise ApiError(500, str(problem)) from problem
        except DiskNearlyFull as error:
            raise DiskNearlyFull(f"{error}. {NO_SPACE_ADVICE}") from error
        except RestoreFailed as failure:
            status = 409 if isinstance(failure, ClusterHasKeys) else 500
            advice = ""
            if status == 409 and options.is_migration:
                is_migrating = migration_index(self._replica.store)
                advice = f". {_REPLACE_KEYS_ADVICE if is_migrating else NOT_MIGRATING}"
            raise ApiError(status, f"{failure}{advice}", ErrorCode.CONFLICT) from failure
        finally:
            self._restoring = False

    async def _load_archive(
        self, upload: Upload, state: IO[bytes]
    ) -> tuple[ArchiveMeta, LoadedArchive]:
        limit = self._settings.upload_bytes_max * UNPACKED_FACTOR
        stop = threading.Event()

        def checkpoint(size: int) -> None:
            if stop.is_set():
                raise NotNow("the client disconnected")
            if size:
                reserve_space(self._settings, size, "unpacked snapshot")

        def work() -> tuple[ArchiveMeta, LoadedArchive]:
            archive = ShrinkingFile(upload.file)
            container = open_container(cast("IO[bytes]", archive), state, limit, checkpoint)
            loaded = load(
                container.state,
                container.meta.index,
                ScratchRows(self._settings.spool_dir, checkpoint),
            )
            archive.free_during_next_pass()
            return container.meta, loaded

        return await _in_thread(work, stop)


def _is_chosen(parameter: Parameter, options: QueryOptions) -> bool:
    value, (choice,) = parameter.text(options), parameter.schema["enum"]
    if value not in (None, choice):
        raise ApiError(400, f'Invalid {parameter.name}: the only value is "{choice}"')
    return value is not None


def _bump_index(options: QueryOptions) -> int:
    bump = _BUMP_INDEX.parse(options) or 0
    try:
        RESTORE_INDEX_BUMP.check(bump)
    except LimitError as error:
        raise ApiError(400, str(error)) from error
    return bump


def _restored(report: RestoreReport, *, with_body: bool) -> Response:
    """Build the response to a restore. Consul's has no body, and released clients require that."""
    skipped = sum(one.count for one in report.skipped)
    head = b"X-Kvnode-Index: %d\r\nX-Kvnode-Skipped: %d\r\n" % (report.index, skipped)
    if not with_body:
        return Response(200, VARY + head)
    document = {
        "Index": report.index,
        "Atomic": True,
        "ACLs": report.acls,
        "Skipped": [
            {"Kind": one.kind, "Reason": one.reason, "Count": one.count, "Names": list(one.names)}
            for one in report.skipped
        ],
        "Warnings": list(report.warnings),
    }
    return json_response(document, head=head)


async def _in_thread[T](work: Callable[[], T], stop: threading.Event) -> T:
    """Run ``work`` in a thread. On cancellation, set ``stop`` and wait, because it still uses open
    files.
    """
    task = asyncio.ensure_future(asyncio.to_thread(work))
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        stop.set()
        await asyncio.wait((task,))
        if not task.cancelled():
            task.exception()  # retrieve the error of the cancelled work, so that it is not logged
        raise
