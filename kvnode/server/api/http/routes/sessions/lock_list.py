"""``/v1/session/locks``: the held keys, optionally with their waiters and ages."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from kvnode.server.api.http.listing.json_stream import Document, Items, never_reused
from kvnode.server.api.http.messages import json_string
from kvnode.server.api.http.operations import Listing, Read, ReplicaCall, Request
from kvnode.server.api.http.parameters import BOOLEAN, READING, Parameter
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.router import Route, data_route
from kvnode.server.api.http.routes.sessions.semaphores import contenders
from kvnode.server.core.acl.filtered_store import unfiltered
from kvnode.server.core.store.lock_starts import lock_starts
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.locks.queues import key_digest

LOCKS_MAX: Final = 1000
"""The maximum number of locks in one response."""
_WAITERS: Final = Parameter(
    "waiters", "Include the number of sessions in each lock's queue.", BOOLEAN
)
_HELD: Final = Parameter("held", "Include for how long each lock has at least been held.", BOOLEAN)

LeastAge = Callable[[int], float | None]


def routes(least_age: LeastAge) -> tuple[Route, ...]:
    """Return the route. ``least_age`` is that of ``HttpContext``."""

    def locks(request: Request) -> Read | ReplicaCall:
        """List the first 1000 locked keys with their sessions."""
        options = request.options.validated()
        # A lock in stale data may have been released long ago.
        has_ages = _HELD.is_on(options) and options.consistency is not Consistency.STALE
        read = partial(_list, options, least_age if has_ages else None)
        if not _WAITERS.is_on(options):
            return read(None)
        return ReplicaCall(lambda replica, done: replica.lock_turns.lengths(done), read)

    return (data_route("GET", "/v1/session/locks", locks, (*READING, _WAITERS, _HELD)),)


def _list(
    options: QueryOptions, least_age: LeastAge | None, lengths: Sequence[tuple[bytes, int]] | None
) -> Read:
    """List the locks, with the lengths of their queues if those are known."""
    read = partial(_read, None if lengths is None else dict(lengths), least_age)
    question = "locks" if lengths is None else ("locks", key_digest(repr(lengths).encode()))
    if least_age is None:
        listing = Listing(Document(question, read, options.pretty))
    else:
        listing = Listing(Document((question, "held"), read, options.pretty, never_reused))
    return Read(options, lambda *_: listing)


def _read(
    waiters: dict[bytes, int] | None, least_age: LeastAge | None, view: View
) -> tuple[int, Items]:
    return view.meta.kv_index, Items(_each_lock(waiters, least_age, view))


def _each_lock(
    waiters: dict[bytes, int] | None, least_age: LeastAge | None, view: View
) -> Iterator[bytes | None]:
    holders: dict[bytes, str] = {}
    for lock in view.each_lock():
        if lock is not None:
            holders[lock[1]] = lock[0]
            if len(holders) == LOCKS_MAX:
                break
        yield None
    starts = (yield from lock_starts(unfiltered(view), holders)) if least_age else {}
    slots = {} if waiters is None else (yield from contenders(view, holders))
    for key, session in holders.items():
        if key not in slots:
            more = b"" if waiters is None else b',"Waiters":%d' % waiters.get(key_digest(key), 0)
        elif slots[key].is_waiting:
            more = b',"Waiters":0,"IsWaiting":true'
        else:  # a truncated list may lack some waiters
            more = b',"Waiters":%d' % slots[key].waiters if len(holders) < LOCKS_MAX else b""
        if least_age and key in starts and (age_s := least_age(starts[key])) is not None:
            more += b',"HeldSeconds":%d' % age_s
        yield b'{"Session":"%b","Key":%b%b}' % (session.encode(), json_string(key), more)
