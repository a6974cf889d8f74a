"""What a route asks for: a request goes in, a ``Read``, a ``Write`` or an ``Ask`` comes out.

These are plain values. ``runner.Runner`` does what they say, in the same way for every route: consistency,
blocking, staleness, headers, errors, clients that hang up.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kvnode.http.bodies import Upload
from kvnode.http.lists import Listed, Question
from kvnode.http.messages import JSON_TYPE, Response
from kvnode.http.query import Options, parse_options
from kvnode.ports import Done
from kvnode.replica.facade import ReadView, ReplicaFacade
from kvnode.replica.watches import Watches
from kvnode.store.commands import Command
from kvnode.store.results import Result
from kvnode.store.store import Store


def _no_store() -> Store:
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
    store: Callable[[], Store] = _no_store
    """Gives the store as the sender may see it at that moment; for routes that read it by themselves."""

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
    has_news: Callable[[Store, ChangedSince], bool | Listing]
    """Whether there is something that the client does not know. Called when the store may be read. Where that
    takes long to find out, a list: there is, if its index is above the client's."""
    patient: bool = False
    """Not every change of what it watches concerns this read: whoever is woken looks again, and waits on
    if there is nothing new."""


class Found(NamedTuple):
    """What a read has found; the runner adds the headers that all reads have."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    """For ``X-Consul-Index``, which is never 0."""
    body: bytes = b""
    head: bytes = JSON_TYPE
    """Further header lines."""
    status: int = 200


class Listing(NamedTuple):
    """What a read has found may be long, and is to be built a little at a time."""

    wanted: Question
    answer: Callable[[Listed], Found | Response] = lambda listed: Found(listed.index, listed.body)
    store: Store | None = None
    """Where to read; None: what the sender may see."""


class Read(NamedTuple):
    """Look at the store, once it may be read."""

    options: Options
    """Say how new the answer has to be, and how long to wait for news."""
    answer: Callable[[Store, ReadView, Options], Found | Listing | Response | Operation]
    """Looks; the options are those that were fulfilled. A ``Response`` is sent as it is; a further operation
    is run, and its answer is sent."""
    watch: Watch | None = None
    """Wait for this first; None: answer at once."""
    v1: bool = True
    """Whether the route is one of Consul's: its errors are, and it has the headers of its reads."""


class Write(NamedTuple):
    """Replicate a command."""

    command: Command
    answer: Callable[[Result], Response]
    """Not asked when the state of the data refused the command."""
    v1: bool = True
    anew: Operation | None = None
    """Of a change of the access rules: how to begin again when others have changed them meanwhile. It has
    been judged by its route."""


class Ask(NamedTuple):
    """Ask the replica something else."""

    ask: Callable[[ReplicaFacade, Done[Any]], None]
    answer: Callable[[Any], Response]
    writes: bool = False
    """Whether an error may leave it unknown what has happened."""
    v1: bool = True


Operation = Read | Write | Ask
