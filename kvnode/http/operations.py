"""What a route asks for: a request goes in, a ``Read``, a ``Write`` or an ``Ask`` comes out.

These are plain values. ``runner.Runner`` does what they say, in the same way for every route: consistency,
blocking, staleness, headers, errors, clients that hang up.

What each get and put makes is no named tuple: compiled, one of those takes seven times as long to make.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, Final, NamedTuple, final

from kvnode.auth.audit import Caller
from kvnode.http.bodies import Upload
from kvnode.http.listing.list_builder import Listed, Question
from kvnode.http.messages import JSON_TYPE, Response
from kvnode.http.query_options import Options, parse_options
from kvnode.ports import Done
from kvnode.replica.facade import ReadView, ReplicaFacade
from kvnode.replica.watches import Watches
from kvnode.scheduling.steps import Steps
from kvnode.store.commands.base import Command
from kvnode.store.readable import ReadableStore
from kvnode.store.results import Result


def _no_store() -> ReadableStore:
    raise AssertionError("the runner gives each request a store")


class Request(NamedTuple):
    """One request as the routes see it, read completely and bounded."""

    method: str
    path: bytes
    """Decoded and clean (see ``paths``)."""
    query: bytes
    """As received, without the question mark."""
    headers: Mapping[str, str]
    """Names match without regard to case."""
    body: bytes
    upload: Upload | None = None
    """The body in a file, for routes that ask for it; ``body`` is empty then."""
    rest: bytes = b""
    """What follows the route's path, when that ends with a slash: a key, an id or a name."""
    secret: str = ""
    """Of the token that it shows; empty: of none, or nobody asks for it."""
    store: Callable[[], ReadableStore] = _no_store
    """Gives the store as the sender may see it at that moment; for routes that read it by themselves."""
    address: str = ""
    """The client's IP address."""
    route: str = ""
    """The path of the route that matched."""

    @property
    def caller(self) -> Caller:
        """The origin of the request, for authorization and the audit log."""
        return Caller(self.secret, self.address, self.method, self.route)

    @property
    def name(self) -> str:
        """``rest`` as text."""
        return self.rest.decode("utf-8", "replace")

    @property
    def options(self) -> Options:
        """The parsed query."""
        return parse_options(self.query)


KEYS: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("watches")
SESSIONS: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("session_watches")
REGISTRY: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("registry_watches")
EVENTS: Final[Callable[[ReplicaFacade], Watches]] = attrgetter("event_watches")


ChangedSince = Callable[[int, bytes], bool | None]
"""See ``Watches.changed_since``."""


class Watch(NamedTuple):
    """What a blocking read waits for."""

    watches: Callable[[ReplicaFacade], Watches]
    """``KEYS``, ``SESSIONS``, ``REGISTRY`` or ``EVENTS``."""
    key: bytes
    is_prefix: bool
    has_news: Callable[[ReadableStore, ChangedSince], bool | Listing]
    """Whether there is something that the client does not know. Called when the store may be read. Where that
    takes long to find out, a list: there is, if its index is above the client's."""
    patient: bool = False
    """Not every change of what it watches concerns this read: whoever is woken looks again, and waits on
    if there is nothing new."""


@final
class Found:
    """What a read has found; the runner adds the headers that all reads have."""

    __slots__ = ("body", "head", "index", "status")

    def __init__(
        self, index: int, body: bytes = b"", head: bytes = JSON_TYPE, status: int = 200
    ) -> None:
        """``index`` is for ``X-Consul-Index``, which is never 0; ``head`` has further header lines."""
        self.index: Final = index
        self.body: Final = body
        self.head: Final = head
        self.status: Final = status


def _as_listed(listed: Listed) -> Found:
    return Found(listed.index, listed.body)


class Listing(NamedTuple):
    """What a read has found may be long, and is to be built a little at a time."""

    wanted: Question
    answer: Callable[[Listed], Found | Response] = _as_listed
    store: ReadableStore | None = None
    """Where to read; None: what the sender may see."""


@final
class Read:
    """Look at the store, once it may be read."""

    __slots__ = ("answer", "options", "v1", "watch")

    def __init__(
        self,
        options: Options,
        answer: Callable[
            [ReadableStore, ReadView, Options], Found | Listing | Response | Operation
        ],
        watch: Watch | None = None,
        v1: bool = True,
    ) -> None:
        """Say how.

        Args:
            options: Say how new the answer has to be, and how long to wait for news.
            answer: Looks; the options are those that were fulfilled. A ``Response`` is sent as it is; a
                further operation is run, and its answer is sent.
            watch: Wait for this first; None: answer at once.
            v1: Whether the route is one of Consul's: its errors are, and it has the headers of its reads.
        """
        self.options: Final = options
        self.answer: Final = answer
        self.watch: Final = watch
        self.v1: Final = v1

    def fresh(self) -> Read:
        """Return the same for the leader's answer, at once."""
        return Read(self.options.fresh(), self.answer, None, self.v1)


@final
class Write:
    """Replicate a command."""

    __slots__ = ("anew", "answer", "command", "v1")

    def __init__(
        self,
        command: Command,
        answer: Callable[[Result], Response | Steps[Response]],
        v1: bool = True,
        anew: Operation | None = None,
    ) -> None:
        """Say which.

        Args:
            command: What to do.
            answer: Not asked when the state of the data refused the command. It returns the steps of a
                long answer, which are taken in later turns.
            v1: Whether the route is one of Consul's.
            anew: Of a change of the access rules: how to begin again when others have changed them
                meanwhile. It has been judged by its route.
        """
        self.command: Final = command
        self.answer: Final = answer
        self.v1: Final = v1
        self.anew: Final = anew


class Ask(NamedTuple):
    """Ask the replica something else."""

    ask: Callable[[ReplicaFacade, Done[Any]], None]
    answer: Callable[[Any], Response]
    writes: bool = False
    """Whether an error may leave it unknown what has happened."""
    v1: bool = True


Operation = Read | Write | Ask
