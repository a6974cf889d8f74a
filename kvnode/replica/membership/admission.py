"""Handles join requests. A follower forwards them to the leader, with at most one hop."""

from __future__ import annotations

from typing import Any, NamedTuple

from kvnode.errors import MembershipRefused, NotLeader, RemoteProtocolError
from kvnode.feature_levels import version_too_old_message
from kvnode.ports import Done, Hello
from kvnode.raft.types import Index, Member, NodeId
from kvnode.replica.membership.addresses import AddressBook
from kvnode.replica.membership.leadership import Leadership
from kvnode.replica.membership.manager import MembershipManager
from kvnode.replica.membership.upgrade import Upgrade
from kvnode.replica.node import NodeContext
from kvnode.replica.requests.service import LEVELS


class _JoinRequest(NamedTuple):
    """A node that requests to join."""

    member: Member
    read_replica: bool
    level: int = 0
    """The highest feature level that the node supports, from its ``Hello``."""
    version: str = ""


class Admission:
    """Validates join requests and passes them to the leader's ``MembershipManager``."""

    def __init__(
        self,
        node: NodeContext,
        book: AddressBook,
        leadership: Leadership,
        manager: MembershipManager,
        upgrade: Upgrade,
    ) -> None:
        self._node = node
        self._book = book
        self._leadership = leadership
        self._manager = manager
        self._upgrade = upgrade

    def serve_join(self, sender: Hello, payload: Any, done: Done[Any]) -> None:
        """Handle a join request sent by the joining node itself."""
        node = self._node
        request = _parse(payload)
        if request is None or request.member[:2] != (sender.node_id, sender.name):
            done(None, RemoteProtocolError("malformed join request"))
            return
        request = request._replace(level=sender.level, version=sender.version)
        if not node.cluster_id:
            done(None, NotLeader(None))
        elif self._is_member(request.member.node_id):
            # Respond without the leader: the cluster may need this node's vote to elect one.
            done(node.raft.id, None)
        elif node.is_leader:
            self._admit(request, done)
        else:
            leader = self._book.hello_of(node.raft.leader_id or node.raft.id)
            forwarded = list(payload)
            if leader is not None and leader.level >= LEVELS["join_hop with a version"]:
                forwarded = [*request.member, *request[1:]]
            self._leadership.request("join_hop", forwarded, done)

    def serve_join_hop(self, _sender: Hello, payload: Any, done: Done[Any]) -> None:
        """Handle a join request forwarded by a follower."""
        request = _parse(payload)
        if request is None:
            done(None, RemoteProtocolError("malformed join request"))
        else:
            self._admit(request, done)

    def _admit(self, request: _JoinRequest, done: Done[Any]) -> None:
        level = self._upgrade.level_needed()
        if request.level < level:
            message = version_too_old_message(request.member.name, request.version, level)
            done(None, MembershipRefused(message))
        else:
            self._manager.admit(request.member, done, read_replica=request.read_replica)

    def _is_member(self, node_id: NodeId) -> bool:
        """Whether a node is in the committed membership or in the bootstrap entry."""
        log = self._node.raft.log
        settled = max(log.commit_index, Index(min(1, log.last_index)))
        return log.membership_at(settled).member(node_id) is not None


def _parse(payload: Any) -> _JoinRequest | None:
    """Parse a join request, or return None if it is malformed.

    The payload is ``[id, name, address]``, followed by ``True`` for a read replica. A forwarding
    follower may instead append ``[read_replica, level, version]``.
    """
    match payload:
        case (str(node_id), str(name), str(address), *rest) if all(
            0 < len(message) <= 512 for message in (node_id, name, address)
        ):
            member = Member(NodeId(node_id), name, address)
        case _:
            return None
    match rest:
        case [] | [True]:
            return _JoinRequest(member, bool(rest))
        case [bool(read_replica), int(level), str(version)]:
            return _JoinRequest(member, read_replica, level, version)
        case _:
            return None
