"""``DELETE /history/<key>``: erases the earlier values of keys.

This is not a parameter of ``DELETE /v1/kv``, because Consul would ignore it and delete
the key.
"""

from __future__ import annotations

from functools import partial

from kvnode.http import errors
from kvnode.http.context import HttpSettings
from kvnode.http.key_parameters import RECURSE
from kvnode.http.messages import JSON_TYPE, Response
from kvnode.http.operations import Request, Write
from kvnode.http.parameters import DC
from kvnode.http.router import Group, Route, data_route
from kvnode.http.unimplemented_options import SELECTORS
from kvnode.net.api_error import ApiError
from kvnode.store.commands.purge import PurgeHistory
from kvnode.store.results import Result


def routes(settings: HttpSettings) -> tuple[Route, ...]:
    """Return the purge route."""
    route = data_route("DELETE", "/history/", partial(_purge, settings), (RECURSE, DC))
    return (route._replace(rejects=SELECTORS, group=Group.KEYS, consul_path="/v1/kv/"),)


def _purge(settings: HttpSettings, request: Request) -> Write:
    """Erase the earlier values of a key from the history."""
    key, tree = request.rest, RECURSE.is_on(request.options)
    if not key and not tree:
        raise ApiError(400, "Missing key name; add ?recurse to purge all keys")
    if len(key) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(key), settings))
    return Write(PurgeHistory(key, tree), _purged, False)


def _purged(result: Result) -> Response:
    assert isinstance(result.value, int), "a purge returns a number"
    head = JSON_TYPE + b"X-Kvnode-Index: %d\r\n" % result.index
    return Response(200, head, b'{"Purged":%d}\n' % result.value)
