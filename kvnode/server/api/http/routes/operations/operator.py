"""``/v1/operator`` and ``/upgrade``: Raft membership, autopilot and upgrades."""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

from kvnode.common.gocompat.go_json import JsonFields, load
from kvnode.common.gocompat.go_text import INT64_MAX, format_duration, parse_duration_ns, quote
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.documents.operator import AutopilotStateJson, ServerStateJson, UpgradeJson
from kvnode.common.net.error_codes import ErrorCode
from kvnode.errors import BadRequest, Reason
from kvnode.server.api.auth.enforcer import AccessControl, requester
from kvnode.server.api.http.context import CONSUL_VERSION, HttpSettings
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.listing.list_builder import ListResult
from kvnode.server.api.http.messages import (
    JSON_TYPE,
    VARY,
    Response,
    dump_json,
    error_head,
    json_response,
)
from kvnode.server.api.http.operations import Listing, Read, ReplicaCall, Request, Write
from kvnode.server.api.http.parameters import BOOLEAN, DC, FLAG, INTEGER, TEXT, Number, Parameter
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.route_permissions import OPERATOR_READ, OPERATOR_WRITE, whole
from kvnode.server.api.http.router import Priority, Route, declare, operator_route
from kvnode.server.api.http.unimplemented_options import SELECTORS
from kvnode.server.core.acl.filtered_store import unfiltered_catalog
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.cluster import AutopilotSet
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import (
    ClusterHealth,
    Consistency,
    MemberStatus,
    ReadView,
    ReplicaFacade,
    ServerHealth,
    Status,
    UpgradeStatus,
)
from kvnode.server.replication.replica.futures import wait_for

READMIT_S_MAX: Final = 3600
"""The longest time for which a removed member's name can be barred from rejoining."""
_NS_PER_MS: Final = 10**6
_AUTOPILOT_FIELDS: Final = (
    "CleanupDeadServers", "LastContactThreshold", "MaxTrailingLogs", "MinQuorum",
    "ServerStabilizationTime", "RedundancyZoneTag", "DisableUpgradeMigration", "UpgradeVersionTag",
    "CreateIndex", "ModifyIndex",
)  # fmt: skip
"""The JSON field names, in the order of ``AutopilotConfiguration``."""
_KNOWN: Final = frozenset(name.lower() for name in _AUTOPILOT_FIELDS)
_TYPE: Final = "AutopilotConfiguration"

_STALE: Final = Parameter(
    "stale", "Read this node's local state without contacting the leader.", FLAG
)
_SERVERS_ONLY: Final = Parameter(
    "servers-only", "Leave out agents and other read replicas (a kvnode extension).", BOOLEAN
)
_CAS: Final = Number(
    "cas",
    "Compare-and-set: write only if the ModifyIndex equals this.",
    INTEGER,
    error="Error parsing cas value: {reason}",
)
_NEW_LEADER: Final = Parameter(
    "id", "The ID of the new leader. The default is the most up-to-date voter."
)
_READMIT_AFTER: Final = Number(
    "readmit-after",
    "Bar nodes with this name from rejoining for this duration, such as 5m. The default is 0 and the "
    "maximum is 1h.",
    TEXT,
    convert=parse_duration_ns,
    if_empty=0,
)
_PEER: Final = (
    Parameter("id", "The member's ID."),
    Parameter("address", "The member's peer address."),
    Parameter("name", "The member's name (a kvnode extension)."),
)


class OperatorRoutes:
    """The handlers for ``/v1/operator`` and ``/upgrade``."""

    def __init__(
        self, replica: ReplicaFacade, settings: HttpSettings, access: AccessControl | None
    ) -> None:
        self._access = access
        self._replica = replica
        self._settings = settings

    def routes(self) -> tuple[Route, ...]:
        """Return the operator and upgrade routes."""
        raft, autopilot = "/v1/operator/raft/", "/v1/operator/autopilot/"
        route = partial(operator_route, priority=Priority.ESSENTIAL)
        read = partial(route, "GET", needs=OPERATOR_READ)
        write = partial(route, needs=OPERATOR_WRITE)
        keyring = partial(route, path="/v1/operator/keyring", handler=self.keyring)
        transfer = write("POST", raft + "transfer-leader", self.transfer_leader, (_NEW_LEADER, DC))
        return (
            read(raft + "configuration", self.configuration, (_STALE, DC)),
            write("DELETE", raft + "peer", self.remove_peer, (*_PEER, _READMIT_AFTER, DC)),
            transfer._replace(rejects=SELECTORS),
            transfer._replace(method="PUT", rejects=SELECTORS, listed=False),
            read(autopilot + "configuration", self.autopilot, (_STALE, DC)),
            write("PUT", autopilot + "configuration", self.set_autopilot, (_CAS, DC)),
            read(autopilot + "health", self.health, (_SERVERS_ONLY, DC)),
            read(autopilot + "state", self.state, (DC,)),
            read("/upgrade", self.upgrade),
            write("POST", "/upgrade/finalize", self.finalize_upgrade),
            read("/v1/operator/usage", self.usage, (_STALE, DC)),
            keyring("GET", needs=whole("keyring", Access.READ)),
            *declare(map(keyring, ("PUT", "POST", "DELETE")), needs=whole("keyring", Access.WRITE)),
        )

    # -- raft -------------------------------------------------------------------------------------

    def configuration(self, request: Request) -> Read:
        """List the members of the Raft configuration."""

        def respond(*_: object) -> Response:
            status = self._replica.status()
            servers = [
                {
                    "ID": member.node_id,
                    "Node": member.name,
                    "Address": member.address,
                    "Leader": member.leader,
                    "ProtocolVersion": "3",
                    "Voter": member.voter,
                    "LastIndex": _last_index(member, status),
                }
                for member in status.members
            ]
            return json_response({"Servers": servers, "Index": 0})

        options = request.options.validated()
        if (
            options.consistency is Consistency.STALE
        ):  # this helps to diagnose a node that cannot join
            options = options._replace(consistency=Consistency.LOCAL)
        return Read(options, respond)

    def remove_peer(self, request: Request) -> ReplicaCall:
        """Remove a member from the Raft configuration."""
        options = request.options.validated()
        given = [(each.name, value) for each in _PEER if (value := each.text(options))]
        if not given:
            raise ApiError(
                400,
                "Must specify either ?id with the server's ID or ?address with IP:port of peer "
                "to remove",
                reason=Reason.MEMBER_NOT_SPECIFIED,
            )
        if len(given) > 1:
            raise ApiError(
                400,
                "Must specify only one of ?id or ?address",
                reason=Reason.MEMBER_SPECIFIED_TWICE,
            )
        node_id = self._find(*given[0]).node_id
        readmit_s = (_READMIT_AFTER.parse(options) or 0) / 1e9
        if not 0 <= readmit_s <= READMIT_S_MAX:
            raise ApiError(400, f"readmit-after must be between 0s and {READMIT_S_MAX}s")
        author = requester(self._access, request.secret)
        return ReplicaCall(
            lambda replica, done: replica.remove_member(
                node_id, done, readmit_s=readmit_s, author=author
            ),
            lambda _: Response(200, VARY),
            writes=True,
        )

    async def transfer_leader(self, request: Request) -> Response:
        """Transfer leadership to another voter."""
        node_id = _NEW_LEADER.text(request.options.validated())
        target = self._find("id", node_id).node_id if node_id else None
        try:
            await wait_for(partial(self._replica.transfer_leadership, target))
        except BadRequest as error:  # there is no other voter, which Consul reports with 500
            raise ApiError(500, str(error), reason=error.reason) from error
        return json_response({"Success": True})

    def _find(self, what: str, wanted: str) -> MemberStatus:
        members = self._replica.status().members
        attribute = {"id": "node_id", "address": "address", "name": "name"}[what]
        found = [member for member in members if getattr(member, attribute) == wanted]
        if len(found) == 1:
            return found[0]
        if found:  # an old and a new incarnation of the same node
            ids = ", ".join(member.node_id for member in found)
            raise ApiError(
                500,
                f'{what} "{wanted}" matches several members ({ids}); specify ?id',
                reason=Reason.MEMBER_AMBIGUOUS,
            )
        raise ApiError(500, f'{what} "{wanted}" was not found in the Raft configuration')

    # -- autopilot ----------------------------------------------------------------------------------

    def autopilot(self, request: Request) -> Read:
        """Read the autopilot configuration."""

        def respond(*_: object) -> Response:
            found = self._replica.autopilot_configuration()
            document: dict[str, Any] = dict(zip(_AUTOPILOT_FIELDS, found, strict=True))
            for name in ("LastContactThreshold", "ServerStabilizationTime"):
                document[name] = format_duration(document[name])
            return json_response(document)

        return Read(request.options.validated(), respond)

    def set_autopilot(self, request: Request) -> Write:
        """Update the autopilot configuration."""
        options = request.options.validated()
        try:
            command = _parse_autopilot(request.body)
        except ValueError as error:
            raise ApiError(400, f"Error parsing autopilot config: {error}") from error
        command = command._replace(cas=_CAS.parse(options))
        return Write(command, lambda result: json_response(bool(result.value)))

    def health(self, request: Request) -> Read:
        """Read the health of the members as the leader sees it. Returns 429 if any is unhealthy."""

        def respond(found: ClusterHealth) -> Response:
            if _SERVERS_ONLY.is_on(request.options):
                found = _servers_only(found, self._replica.status())
            servers = [
                {
                    "ID": server.node_id,
                    "Name": server.name,
                    "Address": server.address,
                    "SerfStatus": "alive" if server.alive else "failed",
                    "Version": CONSUL_VERSION,
                    "Leader": server.leader,
                    "LastContact": format_duration(server.last_contact_ms * _NS_PER_MS),
                    "LastTerm": server.last_term,
                    "LastIndex": server.last_index,
                    "Healthy": server.healthy,
                    "Voter": server.voter,
                    "StableSince": _since(server),
                }
                for server in found.servers
            ]
            document = {
                "Healthy": found.healthy,
                "FailureTolerance": found.failure_tolerance,
                "Servers": servers,
            }
            if found.healthy:
                return json_response(document)
            return json_response(document, status=429, head=error_head(ErrorCode.UNHEALTHY))

        return _read_health(request, respond)

    def state(self, request: Request) -> Read:
        """Read the autopilot state of each member."""

        def respond(found: ClusterHealth) -> Response:
            replicas = [m.node_id for m in self._replica.status().members if m.read_replica]
            servers: dict[str, ServerStateJson] = {
                server.node_id: {
                    "ID": server.node_id,
                    "Name": server.name,
                    "Address": server.address,
                    "NodeStatus": "alive" if server.alive else "failed",
                    "Version": CONSUL_VERSION,
                    "LastContact": format_duration(server.last_contact_ms * _NS_PER_MS),
                    "LastTerm": server.last_term,
                    "LastIndex": server.last_index,
                    "Healthy": server.healthy,
                    "StableSince": _since(server),
                    "Status": "leader" if server.leader else _suffrage(server),
                    "Meta": {},
                    "NodeType": "read-replica" if server.node_id in replicas else _suffrage(server),
                }
                for server in found.servers
            }
            document: AutopilotStateJson = {
                "Healthy": found.healthy,
                "FailureTolerance": found.failure_tolerance,
                "OptimisticFailureTolerance": found.failure_tolerance,
                "Servers": servers,
                "Leader": next((s.node_id for s in found.servers if s.leader), ""),
                "Voters": [server.node_id for server in found.servers if server.voter],
            }
            if replicas:  # Consul omits the field if it is empty
                document["ReadReplicas"] = sorted(replicas)
            return json_response(document)

        return _read_health(request, respond)

    # -- usage, upgrades and keyring ----------------------------------------------------------------

    def usage(self, request: Request) -> Read:
        """Count the registered nodes and services."""

        def respond(options: QueryOptions, listed: ListResult) -> Response:
            status = self._replica.status()
            document = {
                "Usage": {self._settings.datacenter: json.loads(listed.body)},
                "Index": self._replica.store.data_index,
                "LastContact": 0,
                "KnownLeader": status.leader_id is not None,
                "ConsistencyLevel": options.effective.decode(),
                "NotModified": False,
                "Backend": 0,
                "ResultsFilteredByACLs": False,
            }
            return json_response(document)

        def read(_store: ReadableStore, _view: ReadView, options: QueryOptions) -> Listing:
            return Listing(Document("usage", _count_usage), partial(respond, options))

        return Read(request.options.validated(), read)

    def upgrade(self, request: Request) -> ReplicaCall:
        """Read the upgrade status and each member's version."""

        def respond(found: UpgradeStatus) -> Response:
            document: UpgradeJson = {
                "level": found.level,
                "next_level": found.next_level,
                "waiting_for": found.waiting_for,
                "remaining_s": found.remaining_s if found.remaining_s >= 0 else None,
                "members": [
                    {
                        "name": member.name,
                        "node_id": member.node_id,
                        "version": member.version,
                        "level": member.level,
                        "connected": member.connected,
                        "leader": member.leader,
                    }
                    for member in sorted(self._replica.status().members, key=lambda one: one.name)
                ],
            }
            return _own_json(document)

        return ReplicaCall(
            lambda replica, done: replica.request_upgrade_status(done), respond, v1=False
        )

    def finalize_upgrade(self, request: Request) -> ReplicaCall:
        """Finalize the upgrade. Rollback is no longer possible afterwards."""
        return ReplicaCall(
            lambda replica, done: replica.finalize_upgrade(done),
            lambda level: _own_json({"level": level}),
            writes=True,
            v1=False,
        )

    def keyring(self, request: Request) -> Response:
        """Return an error, because kvnode has no gossip keyring."""
        message = "Keyring is empty" if request.method == "GET" else "No keyring to modify"
        name = self._settings.node_name
        raise ApiError(
            500, f"1 error occurred:\n\t* {name}: {message} (encryption not enabled)\n\n"
        )


def _own_json(document: object) -> Response:
    return Response(200, JSON_TYPE, dump_json(document) + b"\n")


def _read_health(request: Request, build_response: Callable[[ClusterHealth], Response]) -> Read:
    """Fetch the cluster's health from the leader. ``?stale`` is ignored, because only the leader tracks
    it.
    """
    call = ReplicaCall(lambda replica, done: replica.health(done), build_response)
    return Read(request.options.validated().fresh(), lambda *_: call)


def _servers_only(health: ClusterHealth, status: Status) -> ClusterHealth:
    """Return the health of the voters and learners."""
    learners = {member.node_id for member in status.members if not member.read_replica}
    servers = tuple(each for each in health.servers if each.voter or each.node_id in learners)
    return health._replace(healthy=all(each.healthy for each in servers), servers=servers)


def _parse_autopilot(body: bytes) -> AutopilotSet:
    """Parse an autopilot configuration. Missing fields become zero, as in Consul.

    Raises:
        ValueError: The body is invalid. The message is Go's.
    """
    document = load(body)
    fields = JsonFields(document, "", _TYPE, _TYPE)
    for name in document or ():
        if name.lower() not in _KNOWN:
            raise ValueError(f"json: unknown field {quote(name)}")
    for name in ("CreateIndex", "ModifyIndex"):
        fields.uint(name)
    return AutopilotSet(
        cleanup_dead_servers=fields.boolean("CleanupDeadServers"),
        last_contact_threshold_ns=_duration(fields, "LastContactThreshold"),
        max_trailing_logs=fields.uint("MaxTrailingLogs"),
        min_quorum=fields.uint("MinQuorum"),
        server_stabilization_ns=_duration(fields, "ServerStabilizationTime"),
        redundancy_zone_tag=fields.text("RedundancyZoneTag"),
        disable_upgrade_migration=fields.boolean("DisableUpgradeMigration"),
        upgrade_version_tag=fields.text("UpgradeVersionTag"),
    )


def _duration(members: JsonFields, name: str) -> int:
    """Return a duration in nanoseconds, given as a Go duration string or as a number."""
    value = members.get(name)
    if value is None:
        return 0
    if isinstance(value, str):
        return parse_duration_ns(value)
    if type(value) is not int or not -INT64_MAX <= value <= INT64_MAX:
        raise ValueError(f"{name} must be a duration or a number of nanoseconds")
    return value


def _since(server: ServerHealth) -> str:
    at = datetime.fromtimestamp(time.time() - server.stable_ms / 1000, UTC)
    return at.strftime("%Y-%m-%dT%H:%M:%SZ")


def _suffrage(server: ServerHealth) -> str:
    return "voter" if server.voter else "non-voter"


def _last_index(member: MemberStatus, status: Status) -> int:
    return int(status.last_index if member.node_id == status.node_id else member.match_index)


def _count_usage(view: View) -> tuple[int, Items]:
    catalog = unfiltered_catalog(view)
    connect = ("connect-native", "connect-proxy", "ingress-gateway", "mesh-gateway",
               "terminating-gateway", "api-gateway")  # fmt: skip

    def counts() -> Iterator[tuple[str, Any] | None]:
        nodes = 0
        for node in catalog.each_node():
            nodes += node is not None
            yield None
        names: Counter[str] = Counter()
        for service in catalog.each_service():
            if service is not None:
                names[service.name] += 1
            yield None
        yield "Nodes", nodes
        yield "Services", len(names)
        yield "ServiceInstances", names.total()
        yield "ConnectServiceInstances", dict.fromkeys(connect, 0)
        yield "BillableServiceInstances", names.total() - names["consul"]

    return 0, Items(counts(), named=True)
