"""The session routes, ``/v1/session/…``."""

import uuid
from collections.abc import Iterator
from functools import partial
from operator import attrgetter
from typing import Any, Final

from kvnode.common import limits
from kvnode.common.gocompat.go_json import JsonFields, load
from kvnode.common.gocompat.go_text import INT64_MAX, format_duration, parse_duration_ns
from kvnode.common.net.api_error import ApiError
from kvnode.errors import PermissionDenied, Reason
from kvnode.server.api.auth.enforcer import AccessControl, enforced
from kvnode.server.api.http import idempotency
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.kv_serializers import session_json
from kvnode.server.api.http.large_bodies import if_large
from kvnode.server.api.http.listing.json_stream import FILTERED, Document, Items
from kvnode.server.api.http.listing.list_builder import ListResult
from kvnode.server.api.http.messages import JSON_TYPE, VARY, Response, json_response, warning_head
from kvnode.server.api.http.operations import (
    SESSIONS,
    Listing,
    Read,
    ReadResult,
    ReplicaCall,
    Request,
    WatchCondition,
    Write,
)
from kvnode.server.api.http.parameters import (
    BLOCKING,
    BOOLEAN,
    IDEMPOTENCY_KEY,
    WRITING,
    Parameter,
)
from kvnode.server.api.http.query_options import NO_OPTIONS, QueryOptions
from kvnode.server.api.http.router import Priority, Route, data_route, every_request
from kvnode.server.api.http.routes.services.agent_requests import AgentRequests, confirmed
from kvnode.server.api.http.routes.sessions.session_ids import canonical
from kvnode.server.api.http.routes.sessions.session_placement import application_checks, place
from kvnode.server.core.acl.filtered_store import authorizer_of
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.catalog import advice
from kvnode.server.core.catalog.field_rules import SESSION, FieldChecker
from kvnode.server.core.catalog.ownership import Addressee
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.sessions import SessionCreate, SessionDestroy
from kvnode.server.core.store.encoding.records import DELETE, RELEASE, Session
from kvnode.server.core.store.encoding.validation import is_session_id
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.view import View

NODE_CHECK: Final = "serfHealth"
"""The built-in check of every node. See docs/concepts/sessions-and-locks.md."""
TTL_MAX_NS: Final = 86_400 * 10**9
LOCK_DELAY_NS: Final = 15 * 10**9
"""The default lock-delay."""
_JSON_HEAD: Final = VARY + JSON_TYPE
_INDEX_HEAD: Final = b"X-Kvnode-Index: %d\r\n"
_SMALL_DELAY: Final = 1000
"""As in Consul, a lock-delay below this many nanoseconds is interpreted as seconds."""
_BEHAVIORS: Final = {"": RELEASE, "release": RELEASE, "delete": DELETE}
_CREATE_PERMISSIONS: Final = if_large(Access.WRITE, "session")
_IF_NO_KEYS: Final = Parameter(
    "if-no-keys", "Keep the session and return false if it holds a key.", BOOLEAN
)
_SUMMARIES: Final = {
    "create": "Create a session",
    "destroy/": "Destroy a session. Succeeds if the session does not exist",
    "renew/": "Renew a session's TTL. Returns 404 if the session no longer exists",
    "info/": "Read a session. The array is empty if the session does not exist",
    "node/": "List a node's sessions",
    "list": "List all sessions",
}
"""The summaries of the routes. Compiled handlers have no docstring to take them from."""


class SessionRoutes:
    """The handlers for sessions."""

    def __init__(
        self, settings: HttpSettings, agent: AgentRequests, access: AccessControl | None
    ) -> None:
        self._access = access
        self._settings = settings
        self._agent = agent

    def routes(self) -> tuple[Route, ...]:
        """Return the session routes."""
        idempotent, path = (*WRITING, IDEMPOTENCY_KEY), "/v1/session/"
        read, write = partial(data_route, "GET"), partial(data_route, "PUT")
        renewal = partial(write, needs=_renew_permissions, priority=Priority.ESSENTIAL)
        routes = (
            write(path + "create", self.create, idempotent, needs=_CREATE_PERMISSIONS),
            write(
                path + "destroy/",
                self.destroy,
                (*idempotent, _IF_NO_KEYS),
                is_never_delayed=every_request,
            ),
            renewal(path + "renew/", self.renew, WRITING),
            read(path + "info/", self.info, BLOCKING),
            read(path + "node/", self.of_node, BLOCKING),
            read(path + "list", self.all, BLOCKING),
        )
        return tuple([one._replace(summary=_SUMMARIES[one.path[len(path) :]]) for one in routes])

    def create(self, request: Request) -> Write | Read:
        """Create a session."""
        # The ID is generated before the command is proposed, so that all nodes agree on it (RC-28).
        scope = self._agent.scope(request)
        command = _parse_create(request.body, self._settings, via_cluster=scope.is_cluster)
        command = self._agent.with_creator(request, command, self._settings.node_name)
        if scope.addressee is not Addressee.HOST and not command.via_cluster:
            self._agent.ownership.keep(command.session_id)
        if application_checks(command):
            return confirmed(request.options, partial(self._create_with_checks, request, command))
        is_endless = command.via_cluster and not command.ttl_ns
        head = warning_head(advice.ENDLESS_SESSION) if is_endless else b""
        return Write(command, partial(_created, command, head))

    def _create_with_checks(
        self, request: Request, command: SessionCreate, store: ReadableStore
    ) -> Write:
        command, warning = place(self._agent, request, command, store)
        head = warning_head(warning)
        stamped: Command = command
        key = request.headers.get(idempotency.HEADER)
        if key is not None:  # the runner stamps only a write that the handler itself returns
            stamp = idempotency.make_stamp(
                key, request.method, request.path, request.query, request.body, self._settings
            )
            stamped = stamp(command)
        return Write(stamped, partial(_created, command, head), rejection_head=head)

    def destroy(self, request: Request) -> Write:
        """Destroy a session. Succeeds if the session does not exist."""
        session_id, _ = _id_in_path(request)
        return Write(
            SessionDestroy(session_id, _IF_NO_KEYS.is_on(request.options)),
            lambda result: json_response(bool(result.value), head=_INDEX_HEAD % result.index),
        )

    def renew(self, request: Request) -> ReplicaCall | Read:
        """Renew a session's TTL. Returns 404 if the session no longer exists."""
        session_id, raw_id = _id_in_path(request)
        renewal = _renewal(session_id, raw_id)
        if enforced(self._access) and not _is_known(request, session_id):
            # The leader may know a session that this node does not, so authorize again after catching up.
            return Read(NO_OPTIONS, lambda *_: renewal)
        return renewal

    def info(self, request: Request) -> Read:
        """Read a session. The array is empty if the session does not exist."""
        options = request.options.validated()
        session_id, _ = _id_in_path(request)
        return Read(options, partial(_read_info, session_id), _watch(session_id, options))

    def of_node(self, request: Request) -> Read:
        """List a node's sessions."""
        node = request.name
        if not node:
            raise ApiError(400, "Missing node name")
        return _list(request, node)

    def all(self, request: Request) -> Read:
        """List all sessions."""
        return _list(request, "")


def _created(command: SessionCreate, head: bytes, result: Result) -> Response:
    # An idempotent retry gets the ID that the first request generated.
    session_id = result.value if isinstance(result.value, str) else command.session_id
    return json_response({"ID": session_id}, head=head + _INDEX_HEAD % result.index)


def _renewal(session_id: str, raw_id: str) -> ReplicaCall:
    # Compiled lambdas of one function share their variables, so inside ``renew`` these would form a cycle.
    return ReplicaCall(
        lambda replica, done: replica.renew_session(session_id, done),
        lambda session: _renewed(raw_id, session),
    )


def _renewed(raw_id: str, session: Session | None) -> Response:
    if session is None:
        raise ApiError(404, f"Session id '{raw_id}' not found")
    return Response(200, _JSON_HEAD, b"[%b]" % session_json(session))


def _read_info(session_id: str, store: ReadableStore, *_: object) -> ReadResult:
    found = store.session(session_id) if is_session_id(session_id) else None
    body = session_json(found) if found is not None else b""
    return ReadResult(store.session_index(), b"[%b]" % body)


def _list(request: Request, node: str) -> Read:
    options = request.options.validated()
    read, version = partial(_read_sessions, node), attrgetter("sessions_version")
    document = Document(("sessions", node), read, options.pretty, version)

    def listing(store: ReadableStore, *_: object) -> Listing:
        if node or authorizer_of(store) is None:
            return Listing(document)
        return Listing(document, _with_filtered_header)

    return Read(options, listing, _watch("", options))


def _with_filtered_header(listed: ListResult) -> ReadResult:
    """Report whether ACLs have hidden a session, because the list itself does not show that."""
    is_filtered = listed.summary == FILTERED
    head = JSON_TYPE + b"X-Kvnode-Filtered: %b\r\n" % (b"true" if is_filtered else b"false")
    return ReadResult(listed.index, listed.body, head)


def _read_sessions(node: str, view: View) -> tuple[int, Items]:
    return view.meta.session_index, Items(_each_session(node, view), total=view.meta.sessions)


def _each_session(node: str, view: View) -> Iterator[bytes | None]:
    for session in view.each_session():
        yield session_json(session) if session is not None and node in ("", session.node) else None


def _id_in_path(request: Request) -> tuple[str, str]:
    """Return the session ID in the path, both normalized and as the client wrote it."""
    raw_id = request.name
    if not raw_id:
        raise ApiError(400, "Missing session")
    return canonical(raw_id), raw_id


def _is_known(request: Request, session_id: str) -> bool:
    """Whether this node already has both the request's token and the session."""
    try:
        return request.store().session(session_id) is not None
    except PermissionDenied:
        return False


def _renew_permissions(request: Request, store: ReadableStore) -> Iterator[Permission]:
    """Require ``session`` write access to the session's node."""
    session = store.session(request.name.lower())
    if session is not None:
        yield Permission("session", Access.WRITE, session.node.encode())


def _watch(session_id: str, options: QueryOptions) -> WatchCondition | None:
    """Return a watch on one session, or on all sessions if ``session_id`` is empty."""
    if not options.index:
        return None
    return WatchCondition(
        SESSIONS,
        session_id.encode(),
        not session_id,
        lambda store, _: store.session_index() > options.index,
    )


# -- create ---------------------------------------------------------------------------------------


def _parse_create(body: bytes, settings: HttpSettings, *, via_cluster: bool) -> SessionCreate:
    try:
        fields = _checked_fields(load(body) if body else None, "", "structs.Session")
        node_checks, service_checks = _checks(fields)
        name, node = fields.text("Name"), fields.text("Node", settings.node_name)
        limits.SESSION_NAME.check_text(name)
        limits.NAME.check_text(node)
        lock_delay_ns = _lock_delay_ns(fields.get("LockDelay"))
        behavior, ttl = fields.text("Behavior"), fields.text("TTL")
    except ValueError as error:
        raise ApiError(400, f"Request decode failed: {error}") from error
    if not node:
        raise ApiError(500, "Must provide Node")
    if behavior not in _BEHAVIORS:
        raise ApiError(500, f"Invalid Behavior setting '{behavior}'")
    try:
        ttl_ns = parse_duration_ns(ttl) if ttl else 0
    except ValueError as error:
        raise ApiError(500, f"Session TTL '{ttl}' invalid: {error}") from error
    if ttl_ns and not settings.session_ttl_min_ns <= ttl_ns <= TTL_MAX_NS:
        bounds = f"{format_duration(settings.session_ttl_min_ns)}={format_duration(TTL_MAX_NS)}"
        raise ApiError(
            500,
            f"Invalid Session TTL '{ttl_ns}', must be between [{bounds}]",
            reason=Reason.INVALID_SESSION_TTL,
        )
    return SessionCreate(
        str(uuid.uuid4()),
        name,
        node,
        lock_delay_ns,
        _BEHAVIORS[behavior],
        ttl,
        ttl_ns,
        node_checks,
        service_checks,
        checked=True,
        via_cluster=via_cluster and not fields.text("Node"),
    )


def _checked_fields(value: Any, where: str, kind: str) -> JsonFields:
    FieldChecker().check(value, SESSION)
    return JsonFields(value, where, kind)


def _checks(members: JsonFields) -> tuple[tuple[str, ...], tuple[tuple[str, str], ...]]:
    """Return the IDs of a session's node checks, and the ID and namespace of its service checks.

    ``Checks`` is the older name of ``NodeChecks``. As in Consul, a session depends on both lists, unless
    ``NodeChecks`` is present and empty.
    """
    checks = members.texts("NodeChecks", "types.CheckID")
    older = members.texts("Checks", "types.CheckID")
    services = members.get("ServiceChecks") or []
    if not isinstance(services, list):
        services = [services]  # rejected below, with its type
    limits.SESSION_CHECKS.check(len(checks) + len(older) + len(services))
    if "NodeChecks" not in members:
        checks = older if "Checks" in members else (NODE_CHECK,)
    elif checks:
        checks += tuple([check_id for check_id in older if check_id not in checks])
    items = [_checked_fields(item, ".ServiceChecks", "structs.ServiceCheck") for item in services]
    pairs = tuple([(item.text("ID"), item.text("Namespace")) for item in items])
    limits.SESSION_CHECKS_SIZE.check_text("".join([*checks, *(check_id for check_id, _ in pairs)]))
    return checks, pairs


def _lock_delay_ns(value: Any) -> int:
    """Return a lock-delay in nanoseconds. A value below 1000 is interpreted as seconds.

    Raises:
        ValueError: The value is neither a duration nor a number.
    """
    if value is None:
        return LOCK_DELAY_NS
    if isinstance(value, str):
        delay = parse_duration_ns(value)
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        delay = int(value)
    else:
        raise ValueError("LockDelay must be a duration or a number of nanoseconds")  # noqa: TRY004
    if delay < _SMALL_DELAY:
        delay *= 10**9
    return max(-INT64_MAX, min(delay, INT64_MAX))
