"""Sends one request to every member, including this node, and collects the responses."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvnode.errors import KvnodeError, PeerUnreachable, Timeout
from kvnode.server.core.raft.types import Member
from kvnode.server.core.wire_limits import ADDRESSES_MAX
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import PeerMethod
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address

_TIMEOUT_S: Final = 3.0


@dataclass(frozen=True)
class MemberReport[Response]:
    """One member's response, or the reason why there is none."""

    name: str
    is_server: bool
    response: Response | None
    error: str


class MemberQuery[Request, Response]:
    """Serves a method that describes this node, and calls it on all members."""

    def __init__(
        self, node: NodeContext, method: PeerMethod[Request, Response], default: Response
    ) -> None:
        self._node = node
        self._method = method
        self.describe: Callable[[Request], Response] = lambda _request: default
        """Returns this node's response. The component that has the data sets it."""
        node.serve(method, lambda _sender, request, done: done(self.describe(request), None))

    @property
    def member_count(self) -> int:
        """The number of nodes that a query reaches."""
        return len(self._others()) + 1

    def query(self, request: Request, done: Done[list[MemberReport[Response]]]) -> None:
        """Collect the reports, sorted by name. A member that does not respond has an error."""
        node = self._node
        read_replicas = node.raft.membership.read_replicas
        others = self._others()
        reports: list[MemberReport[Response]] = []

        def on_response(
            member: Member, response: Response | None, error: KvnodeError | None
        ) -> None:
            is_server = member.node_id not in read_replicas
            reports.append(MemberReport(member.name, is_server, response, str(error or "")))
            if len(reports) > len(others):
                done(sorted(reports, key=lambda report: report.name), None)

        node.scheduler.call_soon(on_response, node.own_member(), self.describe(request), None)
        dialed = 0
        for member in others:
            respond = partial(on_response, member)
            if node.raft.id not in read_replicas or member.node_id not in read_replicas:
                self._call(member, request, respond)
            elif dialed < ADDRESSES_MAX:
                dialed += 1
                self._dial(member, request, respond)
            else:
                message = f"an agent queries at most {ADDRESSES_MAX} others; use a server's address"
                node.scheduler.call_soon(respond, None, PeerUnreachable(message))

    def _call(self, member: Member, request: Request, done: Done[Response]) -> None:
        """Name a member that does not respond, because the transport knows only IDs and lanes."""
        node = self._node

        def on_response(response: Response | None, error: KvnodeError | None) -> None:
            is_lost = isinstance(error, PeerUnreachable) and not node.transport.connected().get(
                member.node_id
            )
            if is_lost or isinstance(error, Timeout):
                error = PeerUnreachable(f"{member.name} does not respond at {member.address}")
            done(response, error)

        node.peers.call(member.node_id, self._method, request, _TIMEOUT_S, on_response)

    def _dial(self, member: Member, request: Request, done: Done[Response]) -> None:
        """Use a new connection, because read replicas are not connected to each other."""

        def on_response(value: tuple[Hello, Response] | None, error: KvnodeError | None) -> None:
            if value is None:
                done(None, error)
            elif value[0].node_id != member.node_id:
                done(None, PeerUnreachable(f"another node has its address, {member.address}"))
            else:
                done(value[1], None)

        call_address(
            self._node.transport, member.address, self._method, request, _TIMEOUT_S, on_response
        )

    def _others(self) -> list[Member]:
        raft = self._node.raft
        return [member for member in raft.membership.members if member.node_id != raft.id]
