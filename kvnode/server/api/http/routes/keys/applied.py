"""``/applied/<prefix>``: the keys that the last applies left, from which a plan detects drift."""

from functools import partial

from kvnode.common.gocompat.go_json import load
from kvnode.common.limits import APPLIED_KEYS, BATCH_BODY
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.large_bodies import if_large
from kvnode.server.api.http.messages import Response, json_response
from kvnode.server.api.http.operations import Read, Request, Write
from kvnode.server.api.http.parameters import DC
from kvnode.server.api.http.router import Route, data_route, declare
from kvnode.server.core.acl.filtered_store import (
    has_permission,
    reads_all_below,
    reads_any_below,
    require_permissions,
    unfiltered_store,
    unreadable_prefix,
)
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.applied import RecordApply, overlapping, read_rows
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.readable import ReadableStore


def routes(settings: HttpSettings) -> tuple[Route, ...]:
    """Return the routes."""
    write = data_route("PUT", "/applied/", partial(_write, settings), (DC,))
    write = write._replace(body_limit=BATCH_BODY, needs=if_large(Access.WRITE, "key"))
    return declare((data_route("GET", "/applied/", _read, (DC,)), write), consul_path="/v1/kv/")


def _read(request: Request) -> Read:
    """Read the index that the last apply left each readable key with."""
    prefix = request.rest

    def read(store: ReadableStore, *_: object) -> Response:
        require_permissions(store, [Permission("key", Access.LIST, prefix)])
        if not reads_any_below(store, prefix):
            raise unreadable_prefix(prefix)
        engine, sees_all = unfiltered_store(store).engine, reads_all_below(store, prefix)
        folders, keys = {}, {}
        for folder in overlapping(read_rows(engine), prefix):
            if reads_any_below(store, folder.prefix):
                folders[folder.prefix.decode(errors="replace")] = folder.since
            for key, index in folder.keys.items():
                if key.startswith(prefix) and (
                    sees_all or has_permission(store, Permission("key", Access.READ, key))
                ):
                    keys[key.decode(errors="replace")] = index
        is_enabled = read_level(engine.get) >= Feature.APPLIED_KEYS.level
        return json_response({"IsEnabled": is_enabled, "Folders": folders, "Keys": keys})

    return Read(request.options.validated(), read, v1=False)


def _write(settings: HttpSettings, request: Request) -> Write:
    """Record the indexes that an apply left keys with."""
    try:
        keys = _parse(load(request.body))
    except ValueError as error:
        raise ApiError(400, f"Failed to parse body: {error}") from error
    if len(keys) > APPLIED_KEYS.maximum:
        raise ApiError(413, f"an apply may record {APPLIED_KEYS.maximum} keys")
    size = len(request.rest) + max((len(name) for name, _ in keys), default=0)
    if size > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(size, settings))
    return Write(RecordApply(request.rest, keys), lambda result: json_response(result.value), False)


def _parse(body: object) -> tuple[tuple[bytes, int], ...]:
    if not isinstance(body, dict) or not all(
        type(index) is int and 0 <= index < 2**63 for index in body.values()
    ):
        raise ValueError("expected an object with the index of each relative name")
    return tuple((name.encode(), index) for name, index in body.items())
