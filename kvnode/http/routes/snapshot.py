"""``/v1/snapshot``: the whole state as Consul's archive, and back (decision 0009).

Saving reads a view of one moment in a thread, into a nameless file, and only then answers: what can go wrong
does so before the status is out. Restoring receives the archive into such a file and checks all of it, before
``restoring`` puts it through the log.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import IO, Final, TypeVar

import structlog

from kvnode.acl.seen import judge
from kvnode.archive import (
    Container,
    Loaded,
    Meta,
    Saved,
    load,
    open_container,
    save_state,
    write_container,
)
from kvnode.errors import (
    BadArchive,
    InvariantBroken,
    KvnodeError,
    NotNow,
    Overloaded,
)
from kvnode.http.bodies import Stream, Upload, close_spool, leave_room, open_spool
from kvnode.http.completion import catch_up
from kvnode.http.context import HttpContext
from kvnode.http.messages import VARY, Refusal, Response
from kvnode.http.needs import ACL_WRITE
from kvnode.http.operations import Request
from kvnode.http.parameters import CONSISTENT, DC, FLAG, Parameter
from kvnode.http.restoring import Restore
from kvnode.http.router import Route
from kvnode.http.runner import read_head
from kvnode.replica.facade import Consistency, ReadView
from kvnode.store.engine import Engine
from kvnode.store.view import View

_LOG = structlog.get_logger("kvnode.http")

_TYPE: Final = b"Content-Type: application/x-gzip\r\n"
UNPACKED_FACTOR: Final = 16
"""An archive may unpack to so many times of what may be sent; text shrinks to a tenth."""
_ONCE: Final = Parameter(
    "once",
    "Only where there are no keys yet, else 409. The key `kvnode/restored` then holds this text.",
)

_REPLACED: Final = "the data was replaced while it was being saved"

T = TypeVar("T")


class SnapshotRoutes:
    """The two handlers; one of each at a time is plenty."""

    def __init__(self, context: HttpContext) -> None:
        self._replica = context.replica
        self._settings = context.settings
        self._saving = 0
        self._restoring = False

    def routes(self) -> tuple[Route, ...]:
        """Declare them."""
        path = "/v1/snapshot"
        reads = (
            Parameter("stale", "This node's own state, also without a leader.", FLAG),
            CONSISTENT,
            DC,
        )
        return (
            Route("GET", path, self.save, reads, needs=ACL_WRITE),
            Route("PUT", path, self.restore, (_ONCE, DC), upload=True, needs=ACL_WRITE),
        )

    def _need_leader(self) -> None:
        if self._replica.status().leader_id is None:
            raise Refusal(500, "No cluster leader")  # at once, unlike other routes

    # -- saving ---------------------------------------------------------------------------------

    async def save(self, request: Request) -> Stream:
        """Save the whole state as Consul's archive."""
        options = request.options.judged()
        if options.consistency is not Consistency.STALE:
            self._need_leader()
        if self._saving >= self._settings.uploads_max:
            raise Overloaded(f"{self._saving} snapshots are being saved")
        self._saving += 1
        try:
            fresh, view, engine = await self._open_view(request, options.consistency)
            state: IO[bytes] | None = None
            try:
                state = await asyncio.to_thread(open_spool, self._settings.spool_dir)
                saved = await self._write_state(view, engine, state)
            except BaseException:
                if state is not None:
                    await close_spool(state)
                raise
            finally:
                view.close()
        finally:
            self._saving -= 1
        head = _TYPE + read_head(saved.index, fresh, options)
        return Stream(
            200, head, _send(write_container(self._meta(saved), state, saved.digest), state)
        )

    def _judge_again(self, request: Request) -> None:
        """Judge by the rules of this moment: this node may have known older ones before.

        Raises:
            PermissionDenied: They do not allow it.
        """
        judge(request.store(), ACL_WRITE(request, self._replica.store))

    async def _open_view(
        self, request: Request, consistency: Consistency
    ) -> tuple[ReadView, View, Engine]:
        """Wait until the store may be read, and open a view in that very moment (RC-35)."""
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
                self._judge_again(request)
                future.set_result((fresh, store.view(), store.engine))
            except KvnodeError as problem:
                future.set_exception(problem)

        self._replica.read(consistency, done)
        try:
            return await future
        except asyncio.CancelledError:
            if future.done() and not future.cancelled() and future.exception() is None:
                future.result()[1].close()
            raise

    async def _write_state(self, view: View, engine: Engine, state: IO[bytes]) -> Saved:
        """Write the state in a thread; whoever stops waiting stops the thread as well."""
        stop = threading.Event()

        def go_on(size: int) -> None:
            if stop.is_set():
                raise NotNow("the client hung up")
            if self._replica.store.engine is not engine:
                raise NotNow(_REPLACED)
            leave_room(self._settings, size, "snapshot")

        def work() -> Saved:
            try:
                saved = save_state(view, state, go_on, self._settings.datacenter)
            except InvariantBroken as error:  # the view was closed with its engine
                raise NotNow(_REPLACED) from error
            state.seek(0)
            return saved

        return await _in_thread(work, stop)

    def _meta(self, saved: Saved) -> Meta:
        status = self._replica.status()
        now_ms = int(time.time() * 1000)
        servers = tuple((member.node_id, member.address, member.voter) for member in status.members)
        name = f"{status.term}-{saved.index}-{now_ms}"
        return Meta(name, saved.index, status.term, servers, saved.size)

    # -- restoring ------------------------------------------------------------------------------

    async def restore(self, request: Request) -> Response:
        """Replace the whole state, on every node."""
        once = request.options.judged().first("once")
        self._need_leader()
        upload = request.upload
        assert upload is not None, "the route asks for it"
        if self._restoring:
            raise Overloaded("another restore is in progress on this node")
        self._restoring = True
        try:
            state = await asyncio.to_thread(open_spool, self._settings.spool_dir)
            try:
                loaded = await self._check(upload, state)
                if self._settings.acl_enabled:
                    await catch_up(self._replica)
                    self._judge_again(request)
                index = await Restore(self._replica).run(loaded, once)
                return Response(200, VARY + b"X-Kvnode-Index: %d\r\n" % index)
            finally:
                await close_spool(state)
        except BadArchive as problem:
            _LOG.warning("snapshot_refused", reason=str(problem), size=upload.size)
            raise Refusal(500, str(problem)) from problem
        finally:
            self._restoring = False

    async def _check(self, upload: Upload, state: IO[bytes]) -> Loaded:
        limit = self._settings.upload_bytes_max * UNPACKED_FACTOR
        stop = threading.Event()

        def may_write(size: int) -> None:
            if stop.is_set():
                raise NotNow("the client hung up")
            # What is unpacked comes a second time as pieces, and a third time as the new state.
            leave_room(self._settings, 3 * size, "snapshot")

        def work() -> Loaded:
            container: Container = open_container(upload.file, state, limit, may_write)
            return load(container.state)

        return await _in_thread(work, stop)


async def _in_thread(work: Callable[[], T], stop: threading.Event) -> T:
    """Run something long in a thread, to its end: files it uses are closed only afterwards."""
    task = asyncio.ensure_future(asyncio.to_thread(work))
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        stop.set()
        await asyncio.wait((task,))
        if not task.cancelled():
            task.exception()  # it was told to stop, and nobody wants to hear how it did
        raise


async def _send(pieces: Iterator[bytes], state: IO[bytes]) -> AsyncGenerator[bytes, None]:
    """Compress in a thread, one piece at a time."""
    try:
        while (data := await asyncio.to_thread(next, pieces, None)) is not None:
            yield data
    finally:
        await close_spool(state)
