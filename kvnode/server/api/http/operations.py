"""The input and output of a route handler: it takes a ``Request`` and returns a ``Read``, ``Write`` or
``ReplicaCall``.

These are plain values. ``runner.Runner`` executes them and handles consistency, blocking, staleness,
headers, errors and disconnects in the same way for every route.

The classes that every get and put creates are not named tuples, which are seven times slower to create
when compiled.
"""

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, Final, NamedTuple, final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.http.bodies import Upload
from kvnode.server.api.http.listing.list_builder import ListQuery, ListResult
from kvnode.server.api.http.messages import JSON_TYPE, Response
from kvnode.server.api.http.query_options import QueryOptions, parse_options
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.encoding.records import named
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import ReadView, ReplicaFacade
from kvnode.server.replication.replica.watches import Watches


def _no_store() -> ReadableStore:
    raise AssertionError("the runner gives each request a store")


class Request(NamedTuple):
    """A request that has been received completely and is within the size limits."""

    method: str
    path: bytes
    """The decoded and normalized path (see ``paths``)."""
    query: bytes
    """The query string as received, without the question mark."""
    headers: Mapping[str, str]
    """Header names are case-insensitive."""
    body: bytes
    upload: Upload | None = None
    """The body as a file, for routes that declare ``upload``. ``body`` is then empty."""
    rest: bytes = b""
    """The part of the path after a route's trailing slash: a key, an ID or a name."""
    secret: str = ""
    """The secret of the request's ACL token, or empty if it has none."""
    store: Callable[[], ReadableStore] = _no_store
    """Returns the store filtered by the caller's current ACLs, for handlers that read it directly."""
    address: str = ""
    """The client's IP address."""
    route: str = ""
    """The path of the route that matched."""

    @property
    def caller(self) -> Caller:
        """The origin of the request, for authorization and the audit log."""
        return caller_of(self)

    @property
    def name(self) -> str:
        """``rest`` as a string."""
        return self.rest.decode("utf-8", "replace")

    @property
    def options(self) -> QueryOptions:
        """The parsed query string."""
        return parse_options(self.query)


def caller_of(request: Request) -> Caller:
    """Return ``request.caller``. Compiled code calls a function much faster than a tuple's property."""
    return named(Caller, (request.secret, request.address, request.method, request.route))


KEYS: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("watches")
SESSIONS: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("session_watches")
CATALOG_WATCHES: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("catalog_watches")
QUERIES: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("query_watches")
EVENTS: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("event_watches")
LOCK_TURNS: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("lock_turns.watches")


ChangedSince = Callable[[int, bytes], bool | None]
"""See ``Watches.changed_since``."""


class WatchCondition(NamedTuple):
    """The condition that a blocking query waits for."""

    watches: Callable[[ReplicaFacade], Watches]
    """``KEYS``, ``SESSIONS``, ``CATALOG_WATCHES``, ``QUERIES``, ``EVENTS`` or ``LOCK_TURNS``."""
    key: bytes
    is_prefix: bool
    has_changed: Callable[[ReadableStore, ChangedSince], bool | Listing]
    """Returns whether the data has changed since the client's index. The store may lag, so the result only
    decides whether to wait. If the check is expensive, it returns a ``Listing`` whose index is compared with
    the client's.
    """
    recheck: bool = False
    """True if some wake-ups are irrelevant to this read. The query then calls ``has_changed`` after each
    one and keeps waiting if nothing has changed.
    """


@final
class ReadResult:
    """The result of a read. The runner adds the headers that all reads share."""

    __slots__ = ("body", "head", "index", "status")

    def __init__(
        self, index: int, body: bytes = b"", head: bytes = JSON_TYPE, status: int = 200
    ) -> None:
        """``index`` becomes ``X-Consul-Index``, and ``head`` holds additional header lines."""
        self.index: Final = index
        self.body: Final = body
        self.head: Final = head
        self.status: Final = status


def _as_listed(listed: ListResult) -> ReadResult:
    return ReadResult(listed.index, listed.body)


class Listing(NamedTuple):
    """The result of a read that may be large and is therefore built in steps."""

    wanted: ListQuery
    build_response: Callable[[ListResult], ReadResult | Response] = _as_listed
    store: ReadableStore | None = None
    """The store to read. None means the store filtered by the caller's ACLs."""


@final
class Read:
    """An operation that reads the store at the requested consistency."""

    __slots__ = ("build_response", "options", "reusable_bytes", "v1", "watch")

    def __init__(
        self,
        options: QueryOptions,
        build_response: Callable[
            [ReadableStore, ReadView, QueryOptions],
            ReadResult | Listing | Response | Operation | Steps[Operation | Response],
        ],
        watch: WatchCondition | None = None,
        v1: bool = True,
        reusable_bytes: int = 0,
    ) -> None:
        """Create a read.

        Args:
            options: The consistency mode and the blocking parameters.
            build_response: Reads the store, given the options that were applied. If it returns a
                ``Response``, that is sent unchanged. If it returns another operation, or steps that
                prepare one, that is executed. Steps may also build a ``Response``.
            watch: The change to wait for first, or None for a read that does not block.
            v1: Whether to use Consul's error format and read headers.
            reusable_bytes: If not 0, the read holds no data and depends only on the path and the query. It
                then also serves later requests of any client, and this is the memory that it retains.
        """
        self.options: Final = options
        self.build_response: Final = build_response
        self.watch: Final = watch
        self.v1: Final = v1
        self.reusable_bytes: Final = reusable_bytes

    def fresh(self) -> Read:
        """Return this read with default consistency and without blocking."""
        return Read(self.options.fresh(), self.build_response, None, self.v1)


WriteResponse = Response | Steps[Response] | Read
"""See ``Write.build_response``."""
RESULT_TOO_LARGE: Final = Response(409)
"""A marker that is never sent; see ``Write``."""


@final
class Write:
    """An operation that replicates a command."""

    __slots__ = (
        "build_response",
        "command",
        "companion",
        "large_result",
        "queue_s",
        "rejection_head",
        "retry",
        "v1",
    )

    def __init__(
        self,
        command: Command,
        build_response: Callable[[Result], WriteResponse],
        v1: bool = True,
        retry: Operation | None = None,
        large_result: tuple[int, Write] | None = None,
        rejection_head: bytes = b"",
        queue_s: float | None = None,
        companion: Write | None = None,
    ) -> None:
        """Create a write.

        Args:
            command: The command to replicate.
            build_response: Builds the response from the result, or returns steps that build a large one over
                several event-loop iterations. It is not called if the store rejects the command. If the
                command has had no effect that the client requested, it may return a read to continue with.
            v1: Whether to use Consul's error format.
            retry: For an ACL change, the operation to retry if the ACLs changed concurrently. Such a
                write has already been authorized by its route.
            large_result: If the result can be much larger than the request: the most memory that it takes,
                and a variant that has no effect and responds with ``RESULT_TOO_LARGE`` unless it is small.
            rejection_head: Additional header lines for the response if the store rejects the command.
            queue_s: For an acquire that takes a place in the key's queue, how long it may wait.
            companion: A write that is started directly afterwards, so that both usually share one commit. It
                must be safe in either order, and after a failure of this one. See ``paired_writes``.
        """
        self.command: Final = command
        self.build_response: Final = build_response
        self.v1: Final = v1
        self.retry: Final = retry
        self.large_result: Final = large_result
        self.rejection_head: Final = rejection_head
        self.queue_s: Final = queue_s
        self.companion: Final = companion


class ReplicaCall(NamedTuple):
    """An operation that calls another method of the replica, for example to renew a session."""

    call: Callable[[ReplicaFacade, Done[Any]], None]
    build_response: Callable[[Any], Response | Read]
    writes: bool = False
    """Whether the call can change state, so that an error may leave its outcome unknown."""
    v1: bool = True


Operation = Read | Write | ReplicaCall
