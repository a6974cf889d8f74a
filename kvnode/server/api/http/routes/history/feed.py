"""The change feed, ``GET /v1/watch/<prefix>``: every change, in order, exactly once, as server-sent
events.

How it works
------------
A feed is only a position in the store's history (``store.commands.history``). It reads the next
changes once its client has consumed the previous ones, so a slow client has no queue. If the history is
compacted past its position, it gets a ``compacted`` event and the stream ends. All nodes retain the
same history and a position is a log index, so a client can resume on any node.

A feed that has caught up watches its prefix like a blocking query (``replica.watches``), so other
changes do not wake it. All feeds share the encoded changes, which count toward the memory budget. Before
each read, a feed waits in a common queue, from which a few feeds resume per event-loop iteration within
a time budget (RC-69). The history holds only committed and applied changes, so no event is ever rolled
back.

Event IDs and heartbeats
------------------------
An event's ``id`` is its index. If a log entry has several changes, the N-th has the ID ``INDEX.N`` and
the last has the plain index, so a client that resumes neither misses nor repeats one.

A heartbeat is a comment with an ID. It advances the client's position while nothing changes under the
prefix, so that an idle client does not fall behind the history. It also confirms that every write
acknowledged earlier, on any node, has been sent. When the node becomes isolated
(``replica.isolation``), every feed gets a ``no leader`` heartbeat immediately, and further ones at
short intervals, so that its client can move to another node.
"""

import asyncio
import re
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import ExitStack, aclosing, closing
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from kvnode.common.net.api_error import ApiError
from kvnode.common.scheduling import budget_table
from kvnode.common.scheduling.budget import TimeBudget
from kvnode.common.scheduling.fair_budget import FairBudget, Reservation
from kvnode.errors import Compacted, InvariantBroken, NotNow, PermissionDenied
from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.http import errors
from kvnode.server.api.http.admission import LARGE_RESPONSE_BYTES
from kvnode.server.api.http.bodies import EVENT_STREAM_HEAD, Stream, StreamAborted
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.kv_serializers import cause_json, entry_json, pair_json, stamp_json
from kvnode.server.api.http.messages import dump_json, json_string
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.parameters import DC, FLAG, INDEX, NUMBER, Parameter
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.router import Group, Route, data_route
from kvnode.server.api.http.stream_buffer import StreamBuffer
from kvnode.server.core.acl.filtered_store import (
    has_permission,
    reads_any_below,
    require_permissions,
    unreadable_prefix,
)
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.history import HistoryChange, Position, check_known
from kvnode.server.core.store.encoding.records import decode_key
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.replication.replica.facade import Consistency, ReadView, ReplicaFacade
from kvnode.server.replication.replica.futures import wait_for

_INITIAL: Final = Parameter("initial", "First send all existing keys as `entry` events.", FLAG)
_PARAMETERS: Final = (
    Parameter(
        "index", "Send the changes after this index. By default, only new changes are sent.", NUMBER
    ),
    _INITIAL,
    Parameter("stale", "Start from this node's local state. Works without a leader.", FLAG),
    Parameter("consistent", "Confirm leadership with a quorum before the feed starts.", FLAG),
    DC,
    Parameter(
        "Last-Event-ID",
        "Resume after the event with this ID. Overrides index and initial.",
        {"type": "string", "pattern": "^[0-9]+(\\.[0-9]+)?$"},
        "header",
    ),
)
_ROWS_MAX: Final = 256
_BYTES_MAX: Final = 64 * 1024
"""The amount of history that is read at a time. One large change can exceed it."""
_CACHED_BYTES_MAX: Final = 4 * 1024 * 1024
_CACHED_PARTS_MAX: Final = 64
"""The size and number of encoded history parts that are cached for other feeds at the same position."""
RESUMES_PER_ITERATION: Final = 32
"""The number of feeds that resume per event-loop iteration."""
_CONFIRM_S: Final = 1.0
"""Heartbeats within this interval share one leadership confirmation."""
_ISOLATED_HEARTBEAT_S: Final = 2.0
"""The heartbeat interval of an isolated node."""
_NO_LEADER: Final = b"no leader: there may be more"
_ID: Final = re.compile(r"([0-9]{1,20})(?:\.([0-9]{1,9}))?", re.ASCII)
_INDEX_MAX: Final = (1 << 64) - 1


class ResumePoint(NamedTuple):
    """The point at which a client resumes, parsed from an event ID."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    sent: int
    """The number of changes at this index that the client has received, or -1 for all."""

    def position(self) -> Position:
        """Return the position to read from, which precedes the index if some of its changes are unsent."""
        return Position(self.index if self.sent < 0 else self.index - 1, None)


@dataclass(slots=True, weakref_slot=True, eq=False)
class EncodedChange:
    """A change, encoded as an event without its ID."""

    index: int
    key: bytes
    event: bytes


class HistoryPart(NamedTuple):
    """An encoded part of the history."""

    sent: tuple[EncodedChange, ...]
    position: Position
    complete: bool
    whole: bool


class Feeds:
    """The handler for ``/v1/watch/``, and the state that all feeds of a server share."""

    def __init__(
        self,
        replica: ReplicaFacade,
        settings: HttpSettings,
        memory: FairBudget | None = None,
        client_of: Callable[[Caller], str] = attrgetter("address"),
    ) -> None:
        self.memory = memory or FairBudget(settings.pending_bytes_max)
        self._client_of = client_of
        self.replica = replica
        self.settings = settings
        self.initials = FairBudget(settings.feed_initials_max)
        """Limits concurrent initial states, because each one pins old files of the storage engine."""
        self._shared: dict[tuple[Position, bytes, str], HistoryPart] = {}
        self._shared_at = -1
        self._shared_bytes = 0
        self._encoded: WeakValueDictionary[object, EncodedChange] = WeakValueDictionary()
        """The changes that are in memory, whatever the prefix, token and position of their feeds."""
        self._woken: deque[tuple[asyncio.Future[bool], bool]] = deque()
        """The feeds that are ready to resume, in order."""
        self._deferred: deque[tuple[asyncio.Future[bool], bool]] = deque()
        """The feeds that resumed after the time budget was used up. They go first."""
        self._is_resuming = False
        self._budget = TimeBudget(budget_table.FEED_S)
        self._confirming: asyncio.Future[bool] | None = None
        self._confirmed_s = float("-inf")
        self.parked: dict[Callable[[bool], None], None] = {}
        """The wake-up callbacks of the feeds that wait for a change; the argument requests a heartbeat."""

    def routes(self) -> tuple[Route, ...]:
        """Return the change-feed route."""
        route = data_route("GET", "/v1/watch/", self.handle, _PARAMETERS)
        return (route._replace(group=Group.KEYS, consul_path="/v1/kv/"),)

    async def handle(self, request: Request) -> Stream:
        """Stream every change under a prefix, in order, as server-sent events."""
        prefix, options = request.rest, request.options.validated()
        if len(prefix) > self.settings.key_bytes_max:
            raise ApiError(400, errors.key_too_long(len(prefix), self.settings))
        store = partial(_authorized_store, request.store, prefix)
        # Not in the constructor: routes are also built without a replica, to document them.
        self.replica.isolation.subscribe(self._isolated)
        feed = _Feed(
            self, store, prefix, _parse_point(request, options), self._client_of(request.caller)
        )
        await feed.open(options)
        head = EVENT_STREAM_HEAD + b"X-Kvnode-Index: %d\r\n" % feed.position.index
        return Stream(200, head, feed.chunks(), endless=True)

    def read(self, store: ReadableStore, since: Position, prefix: bytes) -> HistoryPart:
        """Return the changes after a position, from the cache if another feed has just read them.

        Raises:
            Compacted: The history does not reach back to the position.
        """
        is_current = self._shared_at == store.data_index
        part = self._shared.get((since, prefix, store.viewer)) if is_current else None
        if part is None:
            changes = store.changes(since, prefix, rows_max=_ROWS_MAX, bytes_max=_BYTES_MAX)
            encoded = tuple(map(self._encode, changes.found))
            part = HistoryPart(encoded, changes.position, changes.complete, changes.whole)
            is_full = (
                len(self._shared) >= _CACHED_PARTS_MAX or self._shared_bytes >= _CACHED_BYTES_MAX
            )
            if is_full or not is_current:
                self._shared.clear()
                self._shared_at, self._shared_bytes = store.data_index, 0
            self._shared[since, prefix, store.viewer] = part
            self._shared_bytes += _size(encoded)
        return part

    def _encode(self, change: HistoryChange) -> EncodedChange:
        index, key, *_, is_old_purged, is_new_purged = change
        identity = index, key, is_old_purged, is_new_purged
        encoded = self._encoded.get(identity)
        if encoded is None:
            encoded = self._encoded[identity] = EncodedChange(index, key, _change_event(change))
        return encoded

    def resume(self, woken: asyncio.Future[bool], beat: bool) -> None:
        """Queue a feed to be resumed. ``beat`` requests a heartbeat."""
        self._woken.append((woken, beat))
        self._resume_soon()

    async def wait_for_budget(self) -> None:
        """Wait at the back of the queue of feeds, and then until the time budget allows more work."""
        woken: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.resume(woken, False)
        await woken
        await self.wait_for_time()

    async def wait_for_time(self) -> None:
        """Return immediately if the time budget allows, otherwise in a later event-loop iteration."""
        while not self._budget.has_time():
            woken: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
            self._deferred.append((woken, False))
            self._resume_soon()
            await woken

    def _resume_soon(self) -> None:
        if not self._is_resuming and (self._deferred or self._woken):
            self._is_resuming = True
            asyncio.get_running_loop().call_soon(self._resume)

    def _resume(self) -> None:
        self._is_resuming = False
        for _ in range(min(RESUMES_PER_ITERATION, len(self._deferred) + len(self._woken))):
            woken, beat = (self._deferred or self._woken).popleft()
            if not woken.done():
                woken.set_result(beat)
        self._resume_soon()

    @property
    def heartbeat_s(self) -> float:
        """Seconds until a quiet feed's next heartbeat."""
        default_s = self.settings.feed_heartbeat_s
        is_isolated = self.replica.isolation.is_isolated
        return min(default_s, _ISOLATED_HEARTBEAT_S) if is_isolated else default_s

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
            confirming = self._confirming = loop.create_future()
            started = loop.time()

            def done(_view: ReadView | None, error: Exception | None) -> None:
                self._confirming = None
                if error is None:
                    self._confirmed_s = started
                confirming.set_result(error is None)

            self.replica.read(Consistency.CONSISTENT, done)
        return await asyncio.shield(self._confirming)


def _size(changes: tuple[EncodedChange, ...]) -> int:
    return sum([len(change.event) for change in changes])


def _authorized_store(current: Callable[[], ReadableStore], prefix: bytes) -> ReadableStore:
    """Return the store for the next read of a feed, which reveals the same key names as a list.

    Raises:
        PermissionDenied: The token may not list the prefix, or may read no key under it.
    """
    store = current()
    require_permissions(store, [Permission("key", Access.LIST, prefix)])
    if not reads_any_below(store, prefix):
        raise unreadable_prefix(prefix)
    return store


def _parse_point(request: Request, options: QueryOptions) -> ResumePoint | None:
    """Return the point at which the client wants to resume, or None to start now."""
    last_event_id = request.headers.get("Last-Event-ID", "")
    if last_event_id:
        point = parse_event_id(last_event_id)
        if point is None:
            raise ApiError(400, "Invalid Last-Event-ID: expected INDEX or INDEX.N")
        return point
    return ResumePoint(options.index, -1) if INDEX.is_given(options) else None


def parse_event_id(raw: str) -> ResumePoint | None:
    """Parse an event ID. Return None if it is malformed."""
    match = _ID.fullmatch(raw)
    if match is None or int(match[1]) > _INDEX_MAX:
        return None
    index, sequence = int(match[1]), match[2]
    if sequence is not None and not index:
        return None
    return ResumePoint(index, -1 if sequence is None else int(sequence))


class _Feed:
    """One client's change feed."""

    def __init__(
        self,
        feeds: Feeds,
        store: Callable[[], ReadableStore],
        prefix: bytes,
        point: ResumePoint | None,
        client: str = "",
    ) -> None:
        self._client = client
        self._feeds = feeds
        self._store = store
        self._prefix = prefix
        self._point = point
        self.position = Position(0, None)
        self._entry = self._entry_sent = 0
        """The index whose changes are being sent, and how many of them have been sent."""
        self._held: tuple[EncodedChange, ...] = ()
        """The last change read, which is held back until it is known whether its log entry has more."""
        self._before_held = self.position
        """The position from which ``_held`` can be read again."""
        self._wants_state = False
        self._output = StreamBuffer()
        self._memory: Reservation | None = None
        """Covers ``_held`` and the changes in ``_output``, unless they are small."""
        self._has_waited = False
        """Whether the feed has waited for memory since its last event. It then sends one without waiting."""
        self._slot: Reservation | None = None
        self._scan = ExitStack()
        """Closes the view of the initial state."""
        self._is_evicted = False

    async def open(self, options: QueryOptions) -> None:
        """Determine the feed's starting position.

        Raises:
            Compacted: The requested position is outside the history.
            NotNow: No leader could confirm the latest index.
        """
        feeds, point = self._feeds, self._point
        self._wants_state = _INITIAL.is_given(options) and point is None
        await wait_for(partial(feeds.replica.read, options.consistency))
        store = self._store()
        if point is None:
            self.position = Position(store.data_index, None)
            return
        self.position = point.position()
        if point.sent >= 0:
            self._entry, self._entry_sent = point.index, 0
        if point.index <= store.data_index:
            check_known(store.meta, self.position.index)
        elif options.consistency is not Consistency.STALE:
            raise Compacted(point.index, store.history_floor(), store.data_index)
        # Otherwise the client allows a stale node, so the feed waits until this node reaches the index.

    # -- the stream -------------------------------------------------------------------------------

    async def chunks(self) -> AsyncGenerator[bytes]:
        """Yield the feed in chunks. It ends only with a ``compacted`` or ``cut`` event.

        Raises:
            StreamAborted: The client stopped reading while other work waited for its memory or its slot.
        """
        try:
            with closing(self):
                async with aclosing(self._generate()) as chunks:
                    async for chunk in chunks:
                        if (reservation := self._slot or self._memory) is None:
                            yield chunk
                            continue
                        budget = self._feeds.initials if self._slot else self._feeds.memory
                        with budget.evictable(reservation, self._evict):
                            yield chunk
                        if self._is_evicted:
                            raise StreamAborted
                        if self._output:
                            await self._feeds.wait_for_budget()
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

    def close(self) -> None:
        """Free the feed's memory, its view and its reservations."""
        self._held = ()
        self._output.clear()
        self._scan.close()
        self._feeds.initials.release(self._slot)
        self._feeds.memory.release(self._memory)
        self._slot = self._memory = None

    def _evict(self) -> None:
        self._is_evicted = True
        self.close()

    async def _generate(self) -> AsyncGenerator[bytes]:
        feeds = self._feeds
        ready = False
        if self._wants_state:
            self._slot = await feeds.initials.reserve(self._client, 1)
            async with aclosing(self._initial_state()) as state:
                async for data in state:
                    yield data
        else:
            yield self._notice(b"start", self._begins_with_id())
        beat = b""
        await feeds.wait_for_budget()
        while True:
            if self.position.index > self._store().data_index:
                if beat == _NO_LEADER:
                    yield b": %b\n\n" % beat  # no ID, because the client is ahead of this node
                beat = await self._park()
                continue
            is_complete, missing_bytes = self._read()
            if missing_bytes:
                self._memory = await feeds.memory.reserve(self._client, missing_bytes)
                self._has_waited = True
            has_events = bool(self._output)
            while self._output:
                yield self._output.take()
            if self._memory is not None and not self._held and not missing_bytes:
                feeds.memory.release(self._memory)
                self._memory = None
            if not is_complete:
                await feeds.wait_for_budget()
                continue
            if not ready:
                ready = True
                yield self._notice(b"ready", True)
            elif beat and not has_events:
                yield b": %b\nid: %d\n\n" % (beat, self.position.index)
            beat = await self._park()

    def _begins_with_id(self) -> bool:
        """Whether the start event has an ID. It must not replace an ID from the middle of a log entry."""
        return self._point is None or self._point.sent < 0

    def _read(self) -> tuple[bool, int]:
        """Move the next changes to the output if there is memory for them. Otherwise retain none.

        Returns:
            Whether the feed has caught up, and the bytes to reserve before the next attempt, if any.
        """
        part = self._feeds.read(self._store(), self.position, self._prefix)
        changes, memory = self._held + part.sent, self._feeds.memory
        memory.release(self._memory)
        self._memory = None
        if (size := _size(changes)) > LARGE_RESPONSE_BYTES:
            reserve = memory.charge if self._has_waited else memory.try_reserve
            self._memory = reserve(self._client, size, changes)
            if self._memory is None:
                if self._held:
                    self.position, self._held = self._before_held, ()
                return False, size
        if len(changes) > 1:
            self._before_held = Position(changes[-2].index, changes[-2].key)
        elif not self._held:
            self._before_held = self.position
        self._output.extend(self._events(part))
        self._has_waited &= len(self._held) == len(changes) and not part.complete
        self.position = part.position
        return part.complete, 0

    def _notice(self, name: bytes, with_id: bool) -> bytes:
        index = self.position.index
        document = {
            "Index": index,
            "Oldest": self._store().history_floor(),
            "Node": self._feeds.settings.node_name,
        }
        head = b"id: %d\n" % index if with_id else b""
        return b"event: %b\n%bdata: %b\n\n" % (name, head, dump_json(document))

    def _events(self, part: HistoryPart) -> Iterator[bytes]:
        """Yield each change with its ID, skipping those that the client has already received.

        An ID must not reveal that the log entry has more changes, because ACLs may hide those from the
        client.
        """
        point = self._point
        skip = point.sent if point is not None and point.sent >= 0 else 0
        changes = self._held + part.sent
        is_open = bool(changes) and not part.whole and changes[-1].index == part.position.index
        self._held = changes[-1:] if is_open else ()
        for number, change in enumerate(changes[:-1] if is_open else changes, 1):
            index = change.index
            if index != self._entry:
                self._entry, self._entry_sent = index, 0
            self._entry_sent += 1
            if point is not None and index == point.index and self._entry_sent <= skip:
                continue
            if number == len(changes) or changes[number].index != index:
                yield b"id: %d\n" % index
            else:
                yield b"id: %d.%d\n" % (index, self._entry_sent)
            yield change.event

    async def _initial_state(self) -> AsyncGenerator[bytes]:
        """Yield all existing keys from one consistent view, and position the feed at that view's index.

        Raises:
            NotNow: The client took longer than ``feed_initial_s``, or writes need the view's disk space.
            Compacted: A snapshot replaced the state in the meantime.
            PermissionDenied: The token was deleted, or lost its access to the prefix.
        """
        store = current = self._store()
        time = asyncio.get_running_loop().time
        limit_s = self._feeds.settings.feed_initial_s
        deadline = time() + limit_s
        long_reads = self._feeds.replica.long_reads
        track = partial(long_reads.track, "initial state of a change feed", fetch_rows=_ROWS_MAX)
        view = self._scan.enter_context(closing(store.view(track)))
        self.position = Position(view.meta.data_index, None)
        size = 0

        def visit(raw: bytes, record: bytes) -> None:
            nonlocal size
            pair = decode_key(raw, record)
            # The view filters by the rules at its start, and the token may have lost some since.
            if current is store or has_permission(
                current, Permission("key", Access.READ, pair.key)
            ):
                event = b"event: entry\ndata: %b\n\n" % entry_json(pair)
                self._output.extend((event,))
                size += len(event)

        try:
            yield self._notice(b"start", with_id=False)
            current = self._store()
            walk = self._scan.enter_context(closing(view.walk(self._prefix, visit)))
            for step, _ in enumerate(walk, 1):
                # A step may produce no event, for example at a tombstone.
                if size >= _BYTES_MAX or step % _ROWS_MAX == 0:
                    size = 0
                    while self._output:
                        yield self._output.take()
                    await self._feeds.wait_for_budget()
                    if time() > deadline:
                        raise NotNow(
                            f"the client did not read the initial state within {limit_s:g} s"
                        )
                    current = self._store()
            while self._output:
                yield self._output.take()
        except InvariantBroken:
            # A snapshot has replaced the storage engine.
            newest = store.data_index
            raise Compacted(self.position.index, newest, newest) from None
        finally:
            self.close()

    async def _park(self) -> bytes:
        """Wait for a change under the prefix or for a heartbeat. Return the heartbeat's text, or empty
        bytes after a change.
        """
        feeds = self._feeds
        if feeds.replica.store.data_index > self.position.index:
            # Entries were applied while the client was reading, and a new watcher would miss them.
            await feeds.wait_for_budget()
            return b""
        watches = feeds.replica.watches
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[bool] = loop.create_future()
        is_parked = True
        # If this node has discarded its state, changes that the feed has not read may precede the watcher.
        has_read_all = self.position.index >= watches.settled

        def wake(beat: bool) -> None:
            # The feed was watching until now, so it has missed nothing up to this index. Advance only
            # once, because the position must not skip changes that happen before the feed resumes.
            nonlocal is_parked
            if not is_parked:
                return
            is_parked = False
            if has_read_all and watches.settled > self.position.index:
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
        await feeds.wait_for_budget()  # all feeds that waited for the confirmation wake together
        return b"up to date" if is_confirmed else _NO_LEADER


def _change_event(change: HistoryChange) -> bytes:
    """Encode a change as a server-sent event without its ID.

    A change to a purged value has its own type, so that no client mistakes it for an empty value.
    """
    index, key, cause, old, new, stamp, is_old_purged, is_new_purged = change
    return b'event: %b\ndata: {"Index":%d,"By":%b,"Key":%b,"New":%b,"Old":%b%b%b}\n\n' % (
        b"delete" if new is None else b"purged" if is_new_purged else b"set",
        index,
        cause_json(cause),
        json_string(key),
        pair_json(new),
        pair_json(old),
        stamp_json(stamp),
        b',"OldPurged":true' if is_old_purged else b"",
    )
