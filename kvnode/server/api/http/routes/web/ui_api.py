"""``/ui/api/…``: the summaries that the web UI needs and the public API does not provide.

These routes are internal to the UI, but a page can outlast an upgrade, or reach another release
through a load balancer. So add fields, and do not change the meaning of existing ones.
"""

import json
from base64 import b64encode
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, Final

from kvnode.common.net.api_error import ApiError
from kvnode.common.net.documents.usage import QuotaJson, describe_if_full, fullness
from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.listing.json_stream import Document, Items, never_reused
from kvnode.server.api.http.messages import JSON_TYPE, Response, dump_json
from kvnode.server.api.http.operations import Listing, Read, ReplicaCall, Request
from kvnode.server.api.http.parameters import FLAG, STALE, Parameter
from kvnode.server.api.http.route_permissions import OPERATOR_READ, data_permissions_only
from kvnode.server.api.http.router import Group, Route, declare
from kvnode.server.api.http.routes.keys.quotas import each_quota
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.filtered_store import (
    has_permission,
    unaudited_authorizer,
    unfiltered_catalog,
)
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import NAMED, UNNAMED, Access
from kvnode.server.core.store.encoding.catalog import (
    CRITICAL,
    MAINTENANCE,
    PASSING,
    WARNING,
    affects_services,
    fold,
)
from kvnode.server.core.store.encoding.records import (
    DELAYS,
    KV,
    SESSIONS,
    decode_delay,
    decode_key,
    key_range,
)
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.locks.queues import key_digest

NAMES_MAX: Final = 200
"""Keys or permissions per request."""
PREVIEW_BYTES: Final = 120

_STATUSES: Final = (PASSING, WARNING, CRITICAL, MAINTENANCE)
"""Later ones take precedence. Maintenance explains the failures of other checks."""
_STATES: Final = Parameter("states", "Return the prefix and the state of each quota instead.", FLAG)
_ACCESS: Final = {"read": Access.READ, "write": Access.WRITE}
_SCOPES: Final[dict[str, Callable[[Authorizer, str, Access, bytes], bool]]] = {
    "one": Authorizer.allows,
    "all": lambda rules, resource, access, prefix: rules.allows_below(prefix, access, resource),
    "any": Authorizer.allows_any,
}
"""Whether a permission is about one name, every name with a prefix, or at least one of them."""

_Summary = Iterator[dict[str, Any] | None]
"""JSON objects, with None wherever the caller may yield to the event loop."""


def routes(context: HttpContext) -> tuple[Route, ...]:
    """Return the routes under ``/ui/api/``."""
    api = "/ui/api/"
    declared = (
        Route("GET", api + "services", services, consul_path="/v1/catalog/services"),
        Route("GET", api + "nodes", nodes, consul_path="/v1/catalog/nodes"),
        Route("POST", api + "previews", previews, consul_path="/v1/kv/", names_in_body=True),
        Route("POST", api + "permissions", permissions),
        Route("GET", api + "folders", folders),
        Route("GET", api + "limits", partial(limits, context)),
        Route("GET", api + "lock-waiters", lock_waiters, consul_path="/v1/session/locks"),
        Route(
            "GET",
            api + "lock-delays",
            partial(lock_delays, context),
            consul_path="/v1/session/locks",
        ),
    )
    quotas = Route(
        "GET", api + "full-quotas", full_quotas, needs=OPERATOR_READ, consul_path="/quotas"
    )
    return declare(
        (
            *declare(declared, needs=data_permissions_only, parameters=(STALE,)),
            *declare([quotas], parameters=(STALE, _STATES)),
        ),
        may_only_read=True,
        group=Group.OPERATIONS,
        before_restore=True,
    )


def services(request: Request) -> Read:
    """Count each service's instances by health (internal to the web UI)."""
    return _catalog_read(request, _services)


def nodes(request: Request) -> Read:
    """List the nodes with their health and that of their instances (internal to the web UI)."""
    return _catalog_read(request, _nodes)


def previews(request: Request) -> Read:
    """Read the size, index and first bytes of several keys (internal to the web UI)."""
    keys = _strings(request)
    document = Document(
        ("previews", keys), lambda view: (view.meta.kv_index, Items(_previews(view, keys)))
    )
    return Read(request.options.validated(), lambda *_: Listing(document))


def permissions(request: Request) -> Read:
    """Check which of several permissions the request's token has (internal to the web UI)."""
    texts = _strings(request)
    checks = [_parse_permission(text) for text in texts]

    def read(view: View) -> tuple[int, Items]:
        """Run one check per step, because each may scan all rules of a large policy."""
        rules = unaudited_authorizer(view)
        rights = "" if rules is None else rules.digest()
        return view.meta.data_index, Items(
            (rules is None or check(rules) for check in checks),
            around=lambda allowed: {
                "ACLs": rules is not None,
                "Rights": rights,
                "Allowed": allowed,
            },
        )

    document = Document(("permissions", texts), read)
    return Read(request.options.validated(), lambda *_: Listing(document))


def folders(request: Request) -> Read:
    """List the key prefixes that the request's token may write (internal to the web UI)."""

    def read(view: View) -> tuple[int, Items]:
        rules = unaudited_authorizer(view)
        prefixes = [b""] if rules is None else rules.writable_prefixes()
        return view.meta.data_index, Items(each.decode(errors="replace") for each in prefixes)

    document = Document("folders", read)
    return Read(request.options.validated(), lambda *_: Listing(document))


def limits(context: HttpContext, request: Request) -> Read:
    """Read the size of the largest value, and of the largest copy or move (internal to the web UI)."""
    settings = context.settings
    body = {
        "ValueBytes": settings.value_bytes_max,
        "CopyKeys": settings.copy_keys_max,
        "CopyBytes": settings.copy_bytes_max,
    }
    return Read(request.options.validated(), lambda *_: Response(200, JSON_TYPE, dump_json(body)))


def lock_delays(context: HttpContext, request: Request) -> Read:
    """List the keys that are in their lock-delay, with its length (internal to the web UI)."""

    def each(view: View) -> _Summary:
        for row in view.each_row(*key_range(DELAYS, b"")):
            if (
                row is not None
                and context.replica.lock_turns.is_delayed(key := row[0][1:])
                and has_permission(view, Permission("key", Access.LIST, key))
            ):
                yield {"Key": key.decode(errors="replace"), "Seconds": decode_delay(*row)[1] / 1e9}
            yield None

    document = Document(
        "lock-delays",
        lambda view: (view.meta.kv_index, Items(each(view))),
        data_version=never_reused,
    )
    return Read(request.options.validated(), lambda *_: Listing(document))


def lock_waiters(request: Request) -> ReplicaCall:
    """List the sessions in the queues of held locks, or null if unknown (internal to the web UI)."""
    options = request.options.validated()

    def each(sessions: Sequence[tuple[bytes, str]], view: View) -> _Summary:
        named: dict[bytes, list[str]] = {}
        for digest, session in sessions:
            named.setdefault(digest, []).append(session)
        for lock in view.each_lock():
            yield None
            if lock is not None:
                key = lock[1].decode(errors="replace")
                for session in named.get(key_digest(lock[1]), ()):
                    is_visible = view.get(SESSIONS + session.encode()) is not None
                    yield {"Key": key, "Session": session} if is_visible else None

    def read(sessions: Sequence[tuple[bytes, str]] | None) -> Read:
        if sessions is None:
            return Read(options, lambda *_: Response(200, JSON_TYPE, b"null"))
        document = Document(
            ("lock-waiters", key_digest(repr(sessions).encode())),
            lambda view: (view.meta.kv_index, Items(each(sessions, view))),
        )
        return Read(options, lambda *_: Listing(document))

    return ReplicaCall(lambda replica, done: replica.lock_turns.sessions(done), read)


def full_quotas(request: Request) -> Read:
    """Describe the quotas that are full or nearly so (internal to the web UI)."""
    describe = _state_if_full if _STATES.is_given(request.options) else describe_if_full

    def read(view: View) -> tuple[int, Items]:
        return view.meta.data_index, Items(describe(each) or None for each in each_quota(view))

    document = Document(("full-quotas", describe), read)
    return Read(request.options.validated(), lambda *_: Listing(document))


def _state_if_full(quota: QuotaJson) -> dict[str, str] | None:
    state = fullness(quota)[0]
    return {"Prefix": quota["Prefix"], "State": state} if state else None


def _strings(request: Request) -> tuple[bytes, ...]:
    """Parse a body that is a JSON array of strings."""
    try:
        found = json.loads(request.body)
        if isinstance(found, list) and len(found) <= NAMES_MAX:
            return tuple(map(str.encode, found))
    except ValueError, TypeError, RecursionError:
        pass
    raise ApiError(400, f"the body must be a JSON array of at most {NAMES_MAX} strings")


def _parse_permission(text: bytes) -> Callable[[Authorizer], bool]:
    """Parse ``resource:access:scope:name``, such as ``key:write:all:app/``."""
    match text.decode().split(":", 3):
        case [resource, access, scope, name] if (
            resource in NAMED + UNNAMED and access in _ACCESS and scope in _SCOPES
        ):
            return lambda rules: _SCOPES[scope](rules, resource, _ACCESS[access], name.encode())
    raise ApiError(400, "a permission must have the format resource:read|write:one|all|any:name")


def _previews(view: View, keys: tuple[bytes, ...]) -> _Summary:
    """Yield the previews of the keys that exist and are visible."""
    for key in keys:
        record = view.get(KV + key)
        if record is None:
            continue
        pair = decode_key(KV + key, record)
        yield {
            "Key": key.decode(),
            "Size": len(pair.value),
            "ModifyIndex": pair.modify_index,
            "Locked": bool(pair.session),
            "Preview": b64encode(pair.value[:PREVIEW_BYTES]).decode(),
        }


def _catalog_read(request: Request, summarize: Callable[[View, _Health], _Summary]) -> Read:
    def each(view: View) -> _Summary:
        health = _Health()
        yield from health.load(view)
        yield from summarize(view, health)

    def read(view: View) -> tuple[int, Items]:
        return view.catalog().newest_index(), Items(each(view))

    document = Document(summarize, read, data_version=attrgetter("catalog_version"))
    return Read(request.options.validated(), lambda *_: Listing(document))


class _Health:
    """The worst check status of every node and service instance."""

    def __init__(self) -> None:
        self._worst: dict[bytes, int] = {}

    def load(self, view: View) -> Iterator[None]:
        """Read all checks, including hidden ones, without which a failing instance would look healthy."""
        for check in unfiltered_catalog(view).each_check():
            if (
                check is not None
                and check.status != PASSING
                and (check.service_id or affects_services(check.node, check.check_id))
            ):
                owner = fold(check.node, check.service_id)
                failure = MAINTENANCE if check.type == MAINTENANCE else CRITICAL
                rank = _STATUSES.index(WARNING if check.status == WARNING else failure)
                self._worst[owner] = max(rank, self._worst.get(owner, 0))
            yield None

    def of(self, node: str, service_id: str = "") -> str:
        """Return the status of a node, or of an instance, which also depends on its node's checks."""
        return _STATUSES[max(self._worst.get(fold(node, each), 0) for each in ("", service_id))]


def _instance_fields(counts: Counter[str]) -> dict[str, Any]:
    """Count instances by their status in ``/v1/health``, where maintenance is critical."""
    critical = counts[CRITICAL] + counts[MAINTENANCE]
    return {
        "Instances": {PASSING: counts[PASSING], WARNING: counts[WARNING], CRITICAL: critical},
        "InMaintenance": counts[MAINTENANCE],
    }


def _services(view: View, health: _Health) -> _Summary:
    """Summarize the visible services.

    As in ``/v1/health``, instances on hidden nodes are omitted, and names that differ only in case share
    their instances.
    """
    catalog = view.catalog()
    visible_nodes = set()
    for node in catalog.each_node():
        if node is not None:
            visible_nodes.add(fold(node.name))
        yield None
    tags: defaultdict[str, dict[str, None]] = defaultdict(dict)
    counts: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
    for service in catalog.each_service():
        if service is not None:
            tags[service.name].update(dict.fromkeys(service.tags))
            if fold(service.node) in visible_nodes:
                counts[fold(service.name)][health.of(service.node, service.service_id)] += 1
        yield None
    for name, its_tags in tags.items():
        yield {"Name": name, "Tags": list(its_tags), **_instance_fields(counts[fold(name)])}


def _nodes(view: View, health: _Health) -> _Summary:
    catalog = view.catalog()
    counts: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
    for service in catalog.each_service():
        if service is not None:
            counts[fold(service.node)][health.of(service.node, service.service_id)] += 1
        yield None
    for node in catalog.each_node():
        if node is None:
            yield None
            continue
        status = health.of(node.name)
        yield {
            "Name": node.name,
            "Address": node.address,
            "Meta": dict(node.meta),
            "Status": CRITICAL if status == MAINTENANCE else status,
            "IsInMaintenance": status == MAINTENANCE,
            **_instance_fields(counts[fold(node.name)]),
        }
