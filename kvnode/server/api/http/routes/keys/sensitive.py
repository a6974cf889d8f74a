"""``/v1/sensitive``: the marks of the keys and folders whose values are not displayed.

The routes are under ``/v1`` because some proxies pass nothing else, and a client that cannot read the marks
masks every value.
"""

from functools import partial

from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.messages import dump_json, json_response
from kvnode.server.api.http.operations import Listing, Read, Request, Write
from kvnode.server.api.http.parameters import CONSISTENT, DC, MAX_STALE, STALE
from kvnode.server.api.http.router import Group, Route, data_route
from kvnode.server.api.http.unimplemented_options import SELECTORS
from kvnode.server.core.store.commands.sensitive import SetSensitive
from kvnode.server.core.store.encoding.records import SENSITIVE, key_range
from kvnode.server.core.store.view import View


def routes(settings: HttpSettings) -> tuple[Route, ...]:
    """Return the routes."""
    route = partial(data_route, group=Group.KEYS)
    return (
        route("GET", "/v1/sensitive", _list, (CONSISTENT, STALE, MAX_STALE, DC)),
        route("PUT", "/v1/sensitive/", partial(_mark, settings), (DC,), rejects=SELECTORS),
        route("DELETE", "/v1/sensitive/", _unmark, (DC,), rejects=SELECTORS),
    )


def _list(request: Request) -> Read:
    """List the sensitive marks that cover keys which the token may read."""

    def read(view: View) -> tuple[int, Items]:
        rows = view.each_row(*key_range(SENSITIVE, b""))
        names = (row and dump_json(row[0][1:].decode(errors="replace")) for row in rows)
        return view.meta.data_index, Items(names)

    return Read(request.options.validated(), lambda *_: Listing(Document("sensitive", read)))


def _mark(settings: HttpSettings, request: Request) -> Write:
    """Mark a key or a folder as sensitive."""
    if len(request.rest) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(request.rest), settings))
    return _write(request, is_marked=True)


def _unmark(request: Request) -> Write:
    """Remove the sensitive mark of a key or a folder."""
    return _write(request, is_marked=False)


def _write(request: Request, *, is_marked: bool) -> Write:
    if not request.rest:
        raise ApiError(400, "Missing key name")
    return Write(SetSensitive(request.rest, is_marked), lambda result: json_response(result.value))
