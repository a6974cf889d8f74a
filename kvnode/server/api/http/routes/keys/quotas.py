"""``/quotas`` and ``/usage/keys``: the limits and the size of the keys under a prefix."""

from collections.abc import Iterator
from functools import partial
from heapq import heappop, heappush
from itertools import chain, groupby
from typing import Any, Final, NamedTuple

from kvnode.common.net.api_error import ApiError
from kvnode.common.net.documents.usage import PrefixUsageJson, QuotaJson
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.messages import Response, json_response
from kvnode.server.api.http.operations import Listing, Read, Request, Write
from kvnode.server.api.http.parameters import CONSISTENT, DC, STALE, Parameter, own_number
from kvnode.server.api.http.route_permissions import OPERATOR_READ
from kvnode.server.api.http.router import Group, Priority, Route, data_route
from kvnode.server.api.http.unimplemented_options import SELECTORS
from kvnode.server.core.acl.filtered_store import require_permissions
from kvnode.server.core.store.commands.permissions import Access, Permission
from kvnode.server.core.store.commands.quota import SetQuota
from kvnode.server.core.store.encoding.records import KV, QUOTAS, stored_bytes
from kvnode.server.core.store.engine import Row
from kvnode.server.core.store.quotas import QUOTAS_MAX, Quota, decode_quota
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.view import View

CHILDREN_MAX: Final = 1000
_READING: Final = (CONSISTENT, STALE, DC)
_KEYS: Final = own_number("keys", "The maximum number of keys. Default: no limit.")
_BYTES: Final = own_number(
    "bytes", "The maximum total length of keys and values. Default: no limit."
)
_LIMIT: Final = own_number(
    "limit", f"Return this many of the largest groups, at most {CHILDREN_MAX}. Default: 100."
)
_SEPARATOR: Final = Parameter("separator", "Group the keys up to this string. Default: a slash.")


def routes(settings: HttpSettings) -> tuple[Route, ...]:
    """Return the routes for quotas and for the usage of keys."""
    route = partial(data_route, group=Group.OPERATIONS, priority=Priority.OPERATOR)
    grouping = (_SEPARATOR, _LIMIT, *_READING)
    return (
        route("GET", "/quotas", _list, _READING, needs=OPERATOR_READ),
        route("PUT", "/quotas/", partial(_put, settings), (_KEYS, _BYTES, DC), rejects=SELECTORS),
        route("DELETE", "/quotas/", _delete, (DC,), rejects=SELECTORS),
        route("GET", "/usage/keys/", partial(_count, settings), grouping, consul_path="/v1/kv/"),
    )


def _list(request: Request) -> Read:
    """List the quotas with their usage."""
    document = Document("quotas", lambda view: (view.meta.data_index, Items(each_quota(view))))
    return Read(request.options.validated(), lambda *_: Listing(document), v1=False)


def _put(settings: HttpSettings, request: Request) -> Write:
    """Set the quota of a prefix."""
    if len(request.rest) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(request.rest), settings))
    command = SetQuota(request.rest, _KEYS.parse(request.options), _BYTES.parse(request.options))
    if command.is_removal:
        raise ApiError(400, "a quota needs a limit: add ?keys=, ?bytes= or both")
    return Write(command, _stored, False)


def _delete(request: Request) -> Write:
    """Remove the quota of a prefix."""
    return Write(SetQuota(request.rest), _stored, False)


def _count(settings: HttpSettings, request: Request) -> Read:
    """Count the keys and bytes under a prefix, by folder."""
    options, limit = request.options.validated(), _LIMIT.parse(request.options)
    separator = _SEPARATOR.raw(options) or b"/"
    query = _UsageQuery(request.rest, separator, 100 if limit is None else min(limit, CHILDREN_MAX))
    maximums = [
        ("KeyBytesMax", settings.key_bytes_max),
        ("ValueBytesMax", settings.value_bytes_max),
    ]
    document = Document(
        ("usage", query),
        lambda view: (
            view.meta.kv_index,
            Items(chain(query.fields(view), maximums), named=True),
        ),
    )

    def respond(store: ReadableStore, *_: object) -> Listing:
        require_permissions(store, [Permission("key", Access.LIST, query.prefix)])
        return Listing(document)

    return Read(options, respond, v1=False)


def _stored(result: Result) -> Response:
    if not result.value:
        raise ApiError(
            409, f"the cluster has {QUOTAS_MAX} quotas, which is the limit; delete one first"
        )
    return json_response(True)


def _usage(prefix: bytes, keys: int, size: int) -> PrefixUsageJson:
    return {"Prefix": prefix.decode("utf-8", "replace"), "Keys": keys, "Bytes": size}


def each_quota(view: View) -> Iterator[QuotaJson]:
    """Yield the quotas as the API shows them."""
    return (quota_json(decode_quota(*row)) for row in view.rows(QUOTAS))


def quota_json(quota: Quota) -> QuotaJson:
    """Return a quota as the API shows it."""
    prefix, keys_max, bytes_max, keys, size = quota
    return {**_usage(prefix, keys, size), "MaxKeys": keys_max, "MaxBytes": bytes_max}


class _UsageQuery(NamedTuple):
    prefix: bytes
    separator: bytes
    limit: int

    def child(self, row: Row) -> bytes:
        """Return the folder directly below the prefix that holds a key, or else the key."""
        at = row[0].find(self.separator, 1 + len(self.prefix))
        return row[0][1:] if at < 0 else row[0][1 : at + len(self.separator)]

    def fields(self, view: View) -> Iterator[tuple[str, Any] | None]:
        """Yield None for each key, and then the fields of the response. Only the largest groups are held."""
        largest: list[tuple[int, int, bytes, int]] = []
        groups = total_keys = total_size = 0
        for child, rows in groupby(view.rows(KV, self.prefix), self.child):
            keys = size = 0
            for raw, record in rows:
                keys += 1
                size += stored_bytes(raw[1:], record)
                yield None
            groups += 1
            total_keys += keys
            total_size += size
            heappush(largest, (size, -groups, child, keys))
            if groups > self.limit:
                heappop(largest)
        largest.sort(reverse=True)
        yield from _usage(self.prefix, total_keys, total_size).items()
        yield "Children", [_usage(child, keys, size) for size, _, child, keys in largest]
        yield "Truncated", groups > self.limit
