"""``GET /log/<prefix>``: the recent writes under a prefix, and the changes of one write."""

from functools import partial
from typing import Final

from kvnode.common.gocompat.go_text import INT64_MAX, parse_uint, quote
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing.write_lists import ChangesQuery, Cursor, WritesQuery
from kvnode.server.api.http.listing.write_summary import KINDS, WriteFilter
from kvnode.server.api.http.operations import Listing, Read, Request
from kvnode.server.api.http.parameters import (
    BOOLEAN,
    CONSISTENT,
    DC,
    MAX_STALE,
    STALE,
    Number,
    Parameter,
    own_number,
)
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.router import Group, Route, data_route
from kvnode.server.api.http.routes.keys import kv_parameters
from kvnode.server.core.acl.filtered_store import (
    reads_any_below,
    require_permissions,
    unreadable_prefix,
)
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.retention.share import Share

LIMIT_MAX: Final = 10_000
_LIMIT_DEFAULT: Final = 100
_SINCE: Final = Parameter("since", "List only the writes after this index or RFC 3339 time.")
_UNTIL: Final = Parameter("until", "List only the writes up to this index or RFC 3339 time.")
_AUTHOR: Final = Parameter(
    "author", "List only the writes of this person, or of accessor IDs that begin with this."
)
_KIND: Final = Parameter(
    "kind", f"List only the writes of these comma-separated kinds: {', '.join(KINDS)}."
)
_FOLD: Final = Parameter("fold", "Merge repetitive writes into the row of the newest one.", BOOLEAN)
_FILTERS: Final = (_UNTIL, _AUTHOR, _KIND, _FOLD)
_WRITE: Final = own_number("write", "List the changes of the write with this index instead.")
_LIMIT: Final = Number(
    "limit",
    f"The number of writes or changes in a page: {_LIMIT_DEFAULT} by default, and {LIMIT_MAX} at most.",
    limits=(0, LIMIT_MAX),
    error=f"limit must be an integer from 0 to {LIMIT_MAX}",
)
_AFTER: Final = Parameter("after", "To get the next page, pass the value of X-Kvnode-Next-After.")


def routes(settings: HttpSettings, access: AccessControl | None) -> tuple[Route, ...]:
    """Return the ``/log/`` route."""
    parameters = (_SINCE, *_FILTERS, _WRITE, _LIMIT, _AFTER, CONSISTENT, STALE, MAX_STALE, DC)
    route = data_route("GET", "/log/", partial(_log, settings, access), parameters)
    return (route._replace(group=Group.KEYS, consul_path="/v1/kv/"),)


def _log(settings: HttpSettings, access: AccessControl | None, request: Request) -> Read:
    """List the recent writes under a prefix, or the changes of one write."""
    prefix, options = request.rest, request.options.validated()
    if len(prefix) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(prefix), settings))
    write, limit = _WRITE.parse(options), _LIMIT.parse(options)
    since = kv_parameters.parse_moment(_SINCE, options)
    if write is not None and (since is not None or limit == 0):
        raise ApiError(400, "write cannot be combined with since or with a limit of 0")
    if write is not None and any(parameter.is_given(options) for parameter in _FILTERS):
        raise ApiError(400, "write cannot be combined with until, author, kind or fold")
    until = kv_parameters.parse_moment(_UNTIL, options) if _UNTIL.text(options) else None
    selection = _parse_filter(options)
    size = _LIMIT_DEFAULT if limit is None else limit
    cursor = _parse_cursor(_AFTER.text(options) if write is None else None)
    after = kv_parameters.parse_cursor(options)

    def read(store: ReadableStore, *_: object) -> Listing:
        require_permissions(store, [Permission("key", Access.LIST, prefix)])
        if size and not reads_any_below(store, prefix):
            raise unreadable_prefix(prefix)
        if write is not None:
            caller = access.author(request.secret) if access else ""
            return Listing(
                ChangesQuery(prefix, write, after, size, caller), kv_parameters.json_page
            )
        undoable = _undoable(settings, store)
        query = WritesQuery(
            prefix, since, until, selection, _FOLD.is_on(options), cursor, size, undoable
        )
        return Listing(query, kv_parameters.json_page)

    return Read(options, read, v1=False)


def _parse_filter(options: QueryOptions) -> WriteFilter:
    author = _AUTHOR.text(options)
    listed = ",".join(options.values.get(_KIND.name, ()))
    kinds = listed.replace(",", " ").lower().split()
    for kind in kinds:
        if kind not in KINDS:
            raise ApiError(400, f"unknown kind {quote(kind)}; the kinds are {', '.join(KINDS)}")
    return WriteFilter((author or "").casefold(), frozenset(kinds))


def _parse_cursor(text: str | None) -> Cursor:
    """Parse one index, or the two that follow a page of folded rows."""
    if text is None:
        return Cursor(INT64_MAX, INT64_MAX)
    before, _, scan_before = text.partition("-")
    try:
        return Cursor(parse_uint(before), parse_uint(scan_before or before))
    except ValueError as error:
        raise ApiError(400, f"Invalid after: {error}") from error


def _undoable(settings: HttpSettings, store: ReadableStore) -> Share:
    """Return the size of the largest write that the history keeps, by this node's settings."""
    limits = settings.history_entries_max, store.meta.history_limit
    return Share.of_limits(*limits) if settings.history_keep_s else Share(*limits)
