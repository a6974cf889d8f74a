"""The change feed, ``GET /v1/watch/<prefix>``: every change, in order, once, as server-sent events.

How it works
------------
A feed is a position in the store's window of changes (``kvnode.store.commands.history``) and nothing
else: what it has to tell is read from there when its client has taken what came before. So a slow reader
holds no queue; it falls back, and when the window has moved on past it, it is told so and cut. Any node
holds the same window, and a position is an index of the log: a reader may go on anywhere.

A feed that has told everything parks on its prefix like a blocking query (``replica.watches``): changes
elsewhere do not touch it. Feeds of the same prefix that are woken together share what was read and
encoded. Before each read a feed stands in one queue with all others, of which a few go on in a turn of the
loop, for a few milliseconds, so that others run between (RC-69). Only what is committed and applied is in the
window, so nothing is told that could be taken back.

What is told
------------
``id`` is the index; ``INDEX.N`` after the N-th of several changes of one entry, so that a reader that goes
on from there neither loses nor doubles one. The last one has the plain index. A heartbeat is a comment with
an id: it moves the position on while nothing happens under the prefix, so that a quiet reader is not
overtaken by the window. It is confirmed: everything that was acknowledged anywhere before has been told.
When the node becomes isolated (``replica.isolation``), every feed gets a ``no leader`` heartbeat immediately,
and further ones at short intervals, so that its client can move to another node.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple

from kvnode.acl.filtered_store import judge, reads_any_below, unreadable_prefix
from kvnode.acl.permissions import Need
from kvnode.acl.rules import Access
from kvnode.errors import Compacted, InvariantBroken, NotNow, PermissionDenied
from kvnode.http import errors
from kvnode.http.bodies import EVENT_STREAM_HEAD, Stream
from kvnode.http.context import HttpSettings
from kvnode.http.kv_serializers import cause_json, entry_json, pair_json
from kvnode.http.messages import dump_json, json_string
from kvnode.http.operations import Request
from kvnode.http.parameters import DC, FLAG, NUMBER, Parameter
from kvnode.http.query_options import Options
from kvnode.http.route_permissions import by_data
from kvnode.http.router import Route
from kvnode.net.api_error import Refusal
from kvnode.replica.facade import Consistency, ReadView, ReplicaFacade
from kvnode.replica.futures import wait_for
from kvnode.scheduling import budget_table
from kvnode.scheduling.budget import Share
from kvnode.store.commands.history import Change, Position, check_known
from kvnode.store.encoding.records import decode_key
from kvnode.store.readable import ReadableStore

_PARAMETERS: Final = (
    Parameter("index", "Go on behind this index; absent: from now on.", NUMBER),
    Parameter("initial", "First everything that there is, as events named entry.", FLAG),
    Parameter("stale", "Begin at this node's own state, with or without a leader.", FLAG),
    Parameter("consistent", "As strong as the default.", FLAG),
    DC,
    Parameter(
        "Last-Event-ID",
        "The id of the last event that was received; wins over index and initial.",
        {"type": "string", "pattern": "^[0-9]+(\\.[0-9]+)?$"},
        "header",
    ),
)
_ROWS_MAX: Final = 256
_BYTES_MAX: Final = 64 * 1024
"""Read from the window at a time. One large change can make it more."""
_CHUNK_BYTES: Final = 256 * 1024
"""The most that is handed to the socket at a time."""
_SHARED_MAX: Final = 64
"""Parts of the window that are remembered, encoded, for feeds that read the same."""
RESUMED_AT_ONCE: Final = 32
"""Feeds that go on in one turn of the loop."""
_CONFIRM_S: Final = 1.0
"""Heartbeats within so long share one confirmation."""
_ISOLATED_HEARTBEAT_S: Final = 2.0
"""The heartbeat interval of an isolated node."""
_NO_LEADER: Final = b"no leader: there may be more"
_ID: Final = re.compile(r"([0-9]{1,20})(?:\.([0-9]{1,9}))?", re.ASCII)
_INDEX_MAX: Final = (1 << 64) - 1


class Point(NamedTuple):
    """Where a reader goes on."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    told: int
    """How many changes of this very index it has had; -1: all."""

    def position(self) -> Position:
        """Where to begin to read: before the index, if some of its changes are still to be told."""
        return Position(self.index if self.told < 0 else self.index - 1, None)


class Told(NamedTuple):
    """One change, encoded but for its id."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    event: bytes


class Part(NamedTuple):
    """Part of the window, encoded."""

    told: tuple[Told, ...]
    position: Position
    complete: bool
    whole: bool


class Feeds:
    """``GET /v1/watch/<prefix>``, and what the feeds of one server share."""

    def __init__(self, replica: ReplicaFacade, settings: HttpSettings) -> None:
        self.replica = replica
        self.settings = settings
        self.initials = asyncio.Semaphore(settings.feed_initials_max)
        """Views of the whole state keep old files of the engine alive: few at a time."""
        self._shared: dict[tuple[Position, bytes, str], Part] = {}
        self._shared_at = -1
        self._woken: deque[tuple[asyncio.Future[bool], bool]] = deque()
        """Feeds that may go on, in order."""
        self._put_off: deque[tuple[asyncio.Future[bool], bool]] = deque()
        """Those for which their turn had no time left: they come first."""
        self._is_resuming = False
        self._share = Share(budget_table.FEED_S)
        self._confirming: asyncio.Future[bool] | None = None
        self._confirmed_s = float("-inf")
        self.parked: dict[Callable[[bool], None], None] = {}
        """The wake-up callbacks of the feeds that wait for a change; the argument requests a heartbeat."""

    def routes(self) -> tuple[Route, ...]:
        """Declare it."""
        return (
            Route("GET", "/v1/watch/", self.handle, _PARAMETERS, namespaced=True, needs=by_data),
        )

    async def handle(self, request: Request) -> Stream:
        """Follow every change under a prefix, in order, as server-sent events."""
        prefix, options = request.rest, request.options.judged()
        if len(prefix) > self.settings.key_bytes_max:
            raise Refusal(400, errors.key_too_long(len(prefix), self.settings))
        store = partial(_authorized_store, request.store, prefix)
        # Not in the constructor: routes are also built without a replica, to document them.
        self.replica.isolation.subscribe(self._isolated)
        feed = _Feed(self, store, prefix, _parse_point(request, options))
        await feed.open(options)
        head = EVENT_STREAM_HEAD + b"X-Kvnode-Index: %d\r\n" % feed.position.index
        return Stream(200, head, feed.chunks(), endless=True)

    def read(self, store: ReadableStore, since: Position, prefix: bytes) -> Part:
        """Return what comes after a position, from the window or from whoever saw the same.

        Raises:
            Compacted: The window does not reach back so far.
        """
        if self._shared_at != store.data_index or len(self._shared) >= _SHARED_MAX:
            self._shared.clear()
            self._shared_at = store.data_index
        known = self._shared.get((since, prefix, store.viewer))
        if known is None:
            changes = store.changes(since, prefix, rows_max=_ROWS_MAX, bytes_max=_BYTES_MAX)
            told = tuple([Told(change.index, _change_event(change)) for change in changes.found])
            known = Part(told, changes.position, changes.complete, changes.whole)
            self._shared[since, prefix, store.viewer] = known
        return known

    def resume(self, woken: asyncio.Future[bool], beat: bool) -> None:
        """Let a feed go on, once those before it have."""
        self._woken.append((woken, beat))
        self._resume_soon()

    async def wait_for_turn(self) -> None:
        """Let the feeds that wait read first, and everything else run."""
        woken: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.resume(woken, False)
        await woken
        await self.wait_for_time()

    async def wait_for_time(self) -> None:
        """A feed was resumed: return at once if this turn has time left, else in a later one."""
        while not self._share.has_time():
            woken: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
            self._put_off.append((woken, False))
            self._resume_soon()
            await woken

    def _resume_soon(self) -> None:
        if not self._is_resuming and (self._put_off or self._woken):
            self._is_resuming = True
            asyncio.get_running_loop().call_soon(self._resume)

    def _resume(self) -> None:
        self._is_resuming = False
        for _ in range(min(RESUMED_AT_ONCE, len(self._put_off) + len(self._woken))):
            woken, beat = (self._put_off or self._woken).popleft()
            if not woken.done():
                woken.set_result(beat)
        self._resume_soon()

    @property
    def heartbeat_s(self) -> float:
        """Seconds until a quiet feed's next heartbeat."""
        usual_s = self.settings.feed_heartbeat_s
        return (
            min(usual_s, _ISOLATED_HEARTBEAT_S) if self.replica.isolation.is_isolated else usual_s
        )

    def _isolated(self) -> None:
        for wake in self.parked:
            wake(True)

    async def confirm(self) -> bool:
        """Wait until this node has applied all acknowledged writes. Return False if it cannot."""
        if self.replica.isolation.is_isolated:
            return False
        loop = asyncio.get_running_loop()
        if self._confirming is None:
            if loop.time() - self._confirmed_s < _CONFIRM_S:
                return True
            self._confirming = loop.create_future()
            begun = loop.time()

            def done(_view: ReadView | None, error: Exception | None) -> None:
                confirming, self._confirming = self._confirming, None
                if error is None:
                    self._confirmed_s = begun
                if confirming is not None and not confirming.done():
                    confirming.set_result(error is None)

            self.replica.read(Consistency.CONSISTENT, done)
        return await asyncio.shield(self._confirming)


def _authorized_store(current: Callable[[], ReadableStore], prefix: bytes) -> ReadableStore:
    """Return the store for the next read of a feed, which reveals the same key names as a list.

    Raises:
        PermissionDenied: The token may not list the prefix, or may read no key under it.
    """
    store = current()
    judge(store, [Need("key", Access.LIST, prefix)])
    if not reads_any_below(store, prefix):
        raise unreadable_prefix(prefix)
    return store


def _parse_point(request: Request, options: Options) -> Point | None:
    """Return where the client wants to go on; None: from now on."""
    last_event_id = request.headers.get("Last-Event-ID", "")
    if last_event_id:
        point = parse_event_id(last_event_id)
        if point is None:
            raise Refusal(400, "Invalid Last-Event-ID: an INDEX or INDEX.N is wanted")
        return point
    return None if options.first("index") is None else Point(options.index, -1)


def parse_event_id(raw: str) -> Point | None:
    """Return the point that an event's id names; None: it is none of ours."""
    match = _ID.fullmatch(raw)
    if match is None or int(match[1]) > _INDEX_MAX:
        return None
    index, told = int(match[1]), match[2]
    if told is not None and not index:
        return None
    return Point(index, -1 if told is None else int(told))


class _Feed:
    """One reader's place in the window."""

    def __init__(
        self, feeds: Feeds, store: Callable[[], ReadableStore], prefix: bytes, point: Point | None
    ) -> None:
        self._feeds = feeds
        self._store = store
        self._prefix = prefix
        self._point = point
        self.position = Position(0, None)
        self._entry = self._entry_told = 0
        """The index whose changes are being told, and how many of them have been."""
        self._held: tuple[Told, ...] = ()
        """The change that was read last, until it is known whether its entry has another one to tell."""
        self._wants_state = False

    async def open(self, options: Options) -> None:
        """Find out where the feed begins.

        Raises:
            Compacted: The window does not reach back to where the reader was.
            NotNow: There is no leader to say what is newest.
        """
        feeds, point = self._feeds, self._point
        self._wants_state = "initial" in options.values and point is None
        await wait_for(partial(feeds.replica.read, options.consistency))
        store = self._store()
        if point is None:
            self.position = Position(store.data_index, None)
            return
        self.position = point.position()
        if point.told >= 0:
            self._entry, self._entry_told = point.index, 0
        if point.index <= store.data_index:
            check_known(store.meta, self.position.index)
        elif options.consistency is not Consistency.STALE:
            raise Compacted(point.index, store.history_floor(), store.data_index)
        # Else: a node that the client allows to be behind waits until it gets there.

    # -- the stream -------------------------------------------------------------------------------

    async def chunks(self) -> AsyncGenerator[bytes, None]:
        """Tell everything, for ever."""
        try:
            async with aclosing(self._tell()) as telling:
                async for data in telling:
                    for at in range(0, len(data), _CHUNK_BYTES):
                        yield data[at : at + _CHUNK_BYTES]
        except Compacted as error:
            document = {
                "Error": str(error),
                "Index": error.index,
                "Oldest": error.oldest,
                "Newest": error.newest,
            }
            yield b"event: compacted\ndata: %b\n\n" % dump_json(document)
        except (NotNow, PermissionDenied) as error:
            yield b"event: cut\ndata: %b\n\n" % dump_json({"Error": str(error)})

    async def _tell(self) -> AsyncGenerator[bytes, None]:
        feeds = self._feeds
        ready = False
        if self._wants_state:
            async with feeds.initials, aclosing(self._tell_state()) as state:
                async for data in state:
                    yield data
        else:
            yield self._notice(b"start", self._begins_with_id())
        beat = b""
        await feeds.wait_for_turn()
        while True:
            part = self._read()
            if part is None:
                if beat == _NO_LEADER:
                    yield b": %b\n\n" % beat  # without an id: the reader is ahead of this node
                beat = await self._park()
                continue
            data = b"".join(self._events(part))
            if data:
                yield data
            self.position = part.position
            if not part.complete:
                await feeds.wait_for_turn()
                continue
            if not ready:
                ready = True
                yield self._notice(b"ready", True)
            elif beat and not data:
                yield b": %b\nid: %d\n\n" % (beat, self.position.index)
            beat = await self._park()

    def _begins_with_id(self) -> bool:
        """A reader that goes on within an entry must not forget that it does."""
        return self._point is None or self._point.told < 0

    def _read(self) -> Part | None:
        """Read on; None: this node is not even where the reader was."""
        store = self._store()
        if self.position.index > store.data_index:
            return None
        return self._feeds.read(store, self.position, self._prefix)

    def _notice(self, name: bytes, with_id: bool) -> bytes:
        index = self.position.index
        document = {
            "Index": index,
            "Oldest": self._store().history_floor(),
            "Node": self._feeds.settings.node_name,
        }
        head = b"id: %d\n" % index if with_id else b""
        return b"event: %b\n%bdata: %b\n\n" % (name, head, dump_json(document))

    def _events(self, part: Part) -> Iterator[bytes]:
        """Give each change its id, and leave out what the reader has had.

        An id must not say that its entry did more: that may be hidden from the reader.
        """
        point = self._point
        skip = point.told if point is not None and point.told >= 0 else 0
        told = self._held + part.told
        is_open = bool(told) and not part.whole and told[-1].index == part.position.index
        self._held = told[-1:] if is_open else ()
        for number, (index, event) in enumerate(told[:-1] if is_open else told, 1):
            if index != self._entry:
                self._entry, self._entry_told = index, 0
            self._entry_told += 1
            if point is not None and index == point.index and self._entry_told <= skip:
                continue
            if number == len(told) or told[number].index != index:
                yield b"id: %d\n%b" % (index, event)
            else:
                yield b"id: %d.%d\n%b" % (index, self._entry_told, event)

    async def _tell_state(self) -> AsyncGenerator[bytes, None]:
        """Tell what there is, as of one moment; the changes after it come next.

        Raises:
            NotNow: The reader took too long.
            Compacted: The state was replaced meanwhile.
        """
        store = self._store()
        time = asyncio.get_running_loop().time
        limit_s = self._feeds.settings.feed_initial_s
        deadline = time() + limit_s
        view = store.view()
        self.position = Position(view.meta.data_index, None)
        gathered: list[bytes] = []
        size = 0

        def visit(raw: bytes, record: bytes) -> None:
            nonlocal size
            pair = decode_key(raw, record)
            gathered.append(b"event: entry\ndata: %b\n\n" % entry_json(pair))
            size += len(gathered[-1])

        try:
            yield self._notice(b"start", with_id=False)
            for step, _ in enumerate(view.walk(self._prefix, visit), 1):
                # A step may find nothing to tell: a tombstone, for one.
                if size >= _BYTES_MAX or step % _ROWS_MAX == 0:
                    data = b"".join(gathered)
                    gathered.clear()
                    size = 0
                    yield data
                    await self._feeds.wait_for_turn()
                    if time() > deadline:
                        raise NotNow(f"the state was not taken within {limit_s:g} s")
            yield b"".join(gathered)
        except InvariantBroken:
            # The engine was swapped for a snapshot's meanwhile.
            newest = store.data_index
            raise Compacted(self.position.index, newest, newest) from None
        finally:
            view.close()

    async def _park(self) -> bytes:
        """Wait for a change under the prefix, or for the next heartbeat; return its text if it is."""
        feeds = self._feeds
        if feeds.replica.store.data_index > self.position.index:
            # Applied while its client took what was read last: no watcher would be told of that.
            await feeds.wait_for_turn()
            return b""
        watches = feeds.replica.watches
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[bool] = loop.create_future()
        is_parked = True

        def wake(beat: bool) -> None:
            # Parked until now, so nothing under the prefix was missed up to here. Once only: the position
            # must not move past what changes until its turn comes.
            nonlocal is_parked
            if not is_parked:
                return
            is_parked = False
            if watches.settled > self.position.index:
                self.position = Position(watches.settled, None)
            feeds.resume(woken, beat)

        watcher = watches.watch(self._prefix, is_prefix=True, callback=lambda _index: wake(False))
        timer = loop.call_later(feeds.heartbeat_s, wake, True)
        feeds.parked[wake] = None
        try:
            beat = await woken
        finally:
            del feeds.parked[wake]
            timer.cancel()
            watches.cancel(watcher)
        if not beat:
            await feeds.wait_for_time()
            return b""
        is_confirmed = await feeds.confirm()
        await feeds.wait_for_turn()  # all that waited for the confirmation come at once
        return b"up to date" if is_confirmed else _NO_LEADER


def _change_event(change: Change) -> bytes:
    """Encode a change without its id."""
    index, key, cause, old, new = change
    return b'event: %b\ndata: {"Index":%d,"By":%b,"Key":%b,"New":%b,"Old":%b}\n\n' % (
        b"delete" if new is None else b"set",
        index,
        cause_json(cause),
        json_string(key),
        pair_json(new),
        pair_json(old),
    )
