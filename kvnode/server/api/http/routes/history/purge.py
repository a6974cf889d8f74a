"""``DELETE /history/<key>``: erases the earlier values of keys.

This is not a parameter of ``DELETE /v1/kv``, because Consul would ignore it and delete
the key.
"""

from contextlib import closing
from functools import partial
from heapq import nsmallest
from typing import Final

from kvnode.common.net.api_error import ApiError
from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.key_parameters import RECURSE
from kvnode.server.api.http.messages import JSON_TYPE, Response, dump_json
from kvnode.server.api.http.operations import Operation, Read, Request, Write, WriteResponse
from kvnode.server.api.http.parameters import DC
from kvnode.server.api.http.query_options import parse_options
from kvnode.server.api.http.router import Group, Route, data_route
from kvnode.server.api.http.unimplemented_options import SELECTORS
from kvnode.server.core.acl.filtered_store import (
    require_permissions,
    unaudited_authorizer,
    unfiltered,
)
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.purge import PurgeHistory, to_purge
from kvnode.server.core.store.encoding.retention import ChangeId
from kvnode.server.core.store.purge_plan import PurgePlan, plan_purge
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result

_NAMES_MAX: Final = 100
"""The length of each list of keys in the response."""
_MOVED_BYTES_PER_ENTRY: Final = 256 * 1024
_CHANGE_OVERHEAD: Final = 16
_CURRENT_STATE: Final = parse_options(b"consistent")


def routes(settings: HttpSettings) -> tuple[Route, ...]:
    """Return the purge route."""
    route = data_route("DELETE", "/history/", partial(_purge, settings), (RECURSE, DC))
    return (route._replace(rejects=SELECTORS, group=Group.KEYS, consul_path="/v1/kv/"),)


def _purge(settings: HttpSettings, request: Request) -> Read:
    """Erase the earlier values of a key from the history, also under the names that moves have given it."""
    key, tree = request.rest, RECURSE.is_on(request.options)
    if not key and not tree:
        raise ApiError(400, "Missing key name; add ?recurse to purge all keys")
    if len(key) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(key), settings))
    purge = PurgeHistory(key, tree)

    def authorize(store: ReadableStore, *_: object) -> Steps[Operation]:
        require_permissions(store, to_purge(purge, store.engine))
        return _planning(store, purge)

    return Read(_CURRENT_STATE, authorize, v1=False)


def _planning(store: ReadableStore, purge: PurgeHistory) -> Steps[Operation]:
    with closing(store.view()) as view:
        rules = unaudited_authorizer(view)

        def allows(access: Access, key: bytes) -> bool:
            return rules is None or rules.allows("key", access, key)

        plan = yield from plan_purge(
            unfiltered(view).past(),
            purge,
            partial(allows, Access.READ),
            partial(allows, Access.WRITE),
        )
    is_filtered = rules is not None and not rules.allows_below(b"", Access.READ)
    return _write(purge, plan.moved, _report(plan, is_filtered=is_filtered), 0)


def _write(
    purge: PurgeHistory, moved: list[ChangeId], report: dict[str, object], erased: int
) -> Write:
    """Return the next entry of a purge. It takes several if very many keys were moved."""
    count = size = 0
    while count < len(moved) and size < _MOVED_BYTES_PER_ENTRY:
        size += len(moved[count][1]) + _CHANGE_OVERHEAD
        count += 1

    def written(result: Result) -> WriteResponse:
        assert isinstance(result.value, int), "a purge returns a number"
        total = erased + result.value
        if rest := moved[count:]:
            return Read(_CURRENT_STATE, lambda *_: _write(purge, rest, report, total), v1=False)
        head = JSON_TYPE + b"X-Kvnode-Index: %d\r\n" % result.index
        return Response(200, head, dump_json({"Purged": total, **report}) + b"\n")

    return Write(purge._replace(moved=tuple(moved[:count])), written, False)


def _report(plan: PurgePlan, *, is_filtered: bool) -> dict[str, object]:
    """Return the fields of the response besides the count. Empty and false ones are omitted."""
    lists = {
        "Moved": {key for _, key in plan.moved},
        "StillCurrent": plan.current,
        "StillInHistory": plan.earlier,
    }
    fields: dict[str, object] = {
        name: [key.decode(errors="replace") for key in nsmallest(_NAMES_MAX, keys)]
        for name, keys in lists.items()
    }
    fields["IsTruncated"] = any(len(keys) > _NAMES_MAX for keys in lists.values())
    fields["StillHidden"] = plan.is_hidden
    fields["IsFiltered"] = is_filtered
    return {name: value for name, value in fields.items() if value}
