"""``GET /search/<prefix>``: the keys whose names or values match a regular expression.

``GET /history/<prefix>`` searches their earlier values. As a parameter, an older server would ignore it.
"""

from functools import partial
from typing import Final

from kvnode.common.gocompat.regexp import line_pattern
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing.key_search import HISTORY_CURSOR, SearchQuery
from kvnode.server.api.http.operations import Listing, Read, Request
from kvnode.server.api.http.parameters import (
    BOOLEAN,
    CONSISTENT,
    DC,
    MAX_STALE,
    STALE,
    Number,
    Parameter,
)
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

_LIMIT_MAX: Final = 1000
_LIMIT_DEFAULT: Final = 100
_PATTERN: Final = Parameter("pattern", "The RE2 expression to search for in each line.")
_IGNORE_CASE: Final = Parameter("ignore_case", "Match upper and lower case alike.", BOOLEAN)
_ONLY: Final = Parameter(
    "only", "Search only the names or the values.", {"type": "string", "enum": ["names", "values"]}
)
_LIMIT: Final = Number(
    "limit",
    f"The most keys in a page: {_LIMIT_DEFAULT} by default, and {_LIMIT_MAX} at most.",
    {"type": "integer", "minimum": 1},
    limits=(1, _LIMIT_MAX),
    error=f"limit must be an integer from 1 to {_LIMIT_MAX}",
)
_AFTER: Final = Parameter("after", "To get the next page, pass the value of X-Kvnode-Next-After.")


def routes(settings: HttpSettings) -> tuple[Route, ...]:
    """Return the search routes."""
    parameters = (_PATTERN, _IGNORE_CASE, _ONLY, _LIMIT, _AFTER, CONSISTENT, STALE, MAX_STALE, DC)
    route = partial(data_route, group=Group.KEYS, consul_path="/v1/kv/")
    return (
        route("GET", "/search/", partial(_search, settings), parameters),
        route("GET", "/history/", partial(_search_history, settings), parameters),
    )


def _search_history(settings: HttpSettings, request: Request) -> Read:
    """Search the names and earlier values of the keys under a prefix."""
    return _search(settings, request, in_history=True)


def _search(settings: HttpSettings, request: Request, *, in_history: bool = False) -> Read:
    """Search the names and values of the keys under a prefix."""
    prefix, options = request.rest, request.options.validated()
    if len(prefix) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(prefix), settings))
    source, only = _PATTERN.text(options), _ONLY.text(options)
    if not source:
        raise ApiError(400, "the pattern is missing or empty")
    if only not in (None, "names", "values"):
        raise ApiError(400, "only must be names or values")
    limit, after = _LIMIT.parse(options) or _LIMIT_DEFAULT, kv_parameters.parse_cursor(options)
    if in_history and after is not None and not HISTORY_CURSOR.match(after):
        raise ApiError(400, "Invalid after: pass the unchanged value of X-Kvnode-Next-After")

    def read(store: ReadableStore, *_: object) -> Listing:
        require_permissions(store, [Permission("key", Access.LIST, prefix)])
        if not reads_any_below(store, prefix):
            raise unreadable_prefix(prefix)
        try:  # compiling takes time, so it comes after the permissions
            pattern = line_pattern(source, ignore_case=_IGNORE_CASE.is_on(options))
        except ValueError as error:
            raise ApiError(400, f"invalid pattern: {error}") from error
        query = SearchQuery(
            prefix, pattern, only != "values", only != "names", after, limit, in_history
        )
        return Listing(query, kv_parameters.json_page)

    return Read(options, read, v1=False)
