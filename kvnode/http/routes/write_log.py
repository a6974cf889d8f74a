"""``GET /log/<prefix>``: the recent writes under a prefix, and the changes of one write."""

from __future__ import annotations

from functools import partial
from typing import Final

from kvnode.acl.filtered_store import reads_any_below, require_permissions, unreadable_prefix
from kvnode.acl.permissions import Permission
from kvnode.acl.rules import Access
from kvnode.features import Feature
from kvnode.gocompat.go_text import INT64_MAX
from kvnode.http import errors
from kvnode.http.context import HttpSettings
from kvnode.http.listing.write_lists import ChangesQuery, WritesQuery
from kvnode.http.operations import Listing, Read, Request
from kvnode.http.parameters import CONSISTENT, DC, MAX_STALE, STALE, Number, Parameter, own_number
from kvnode.http.router import Group, Route, data_route
from kvnode.http.routes import kv_parameters
from kvnode.net.api_error import ApiError
from kvnode.store.readable import ReadableStore
from kvnode.store.retention.share import Share

LIMIT_MAX: Final = 10_000
_LIMIT_DEFAULT: Final = 100
_SINCE: Final = Parameter("since", "List only the writes after this index or RFC 3339 time.")
_WRITE: Final = own_number("write", "List the changes of the write with this index instead.")
_LIMIT: Final = Number(
    "limit",
    f"The number of writes or changes in a page: {_LIMIT_DEFAULT} by default, and {LIMIT_MAX} at most.",
    limits=(0, LIMIT_MAX),
    error=f"limit must be an integer from 0 to {LIMIT_MAX}",
)
_BEFORE: Final = own_number("after", "To get the next page, pass the value of X-Kvnode-Next-After.")
_AFTER: Final = Parameter(_BEFORE.name, _BEFORE.description)


def routes(settings: HttpSettings) -> tuple[Route, ...]:
    """Return the ``/log/`` route."""
    parameters = (_SINCE, _WRITE, _LIMIT, _AFTER, CONSISTENT, STALE, MAX_STALE, DC)
    route = data_route("GET", "/log/", partial(_log, settings), parameters)
    return (route._replace(group=Group.KEYS, consul_path="/v1/kv/"),)


def _log(settings: HttpSettings, request: Request) -> Read:
    """List the recent writes under a prefix, or the changes of one write."""
    prefix, options = request.rest, request.options.validated()
    if len(prefix) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(prefix), settings))
    write, limit = _WRITE.parse(options), _LIMIT.parse(options)
    since = kv_parameters.parse_moment(_SINCE, options)
    if write is not None and (since is not None or limit == 0):
        raise ApiError(400, "write cannot be combined with since or with a limit of 0")
    size = _LIMIT_DEFAULT if limit is None else limit
    before = _BEFORE.parse(options) if write is None else None
    after = kv_parameters.parse_cursor(options)

    def read(store: ReadableStore, *_: object) -> Listing:
        require_permissions(store, [Permission("key", Access.LIST, prefix)])
        if size and not reads_any_below(store, prefix):
            raise unreadable_prefix(prefix)
        if write is not None:
            return Listing(ChangesQuery(prefix, write, after, size), kv_parameters.json_page)
        stop = INT64_MAX if before is None else before
        query = WritesQuery(prefix, since, stop, size, _undoable(settings, store))
        return Listing(query, kv_parameters.json_page)

    return Read(options, read, v1=False)


def _undoable(settings: HttpSettings, store: ReadableStore) -> Share:
    """Return the size of the largest write that the history keeps, by this node's settings."""
    limits = settings.history_entries_max, store.meta.history_limit
    retains = settings.history_keep_s and store.level() >= Feature.RETENTION.level
    return Share.of_limits(*limits) if retains else Share(*limits)
