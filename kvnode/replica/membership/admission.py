"""A node asks to be let into the cluster. Whoever it asks passes that on to the leader, one hop."""

from __future__ import annotations

from typing import Any, NamedTuple

from kvnode.errors import MembershipRefused, NotLeader, RemoteProtocolError
from kvnode.feature_levels import too_old
from kvnode.ports import Done, Hello
from kvnode.raft.types import Index, Member, NodeId
from kvnode.replica.membership.addresses import AddressBook
from kvnode.replica.membership.leadership import Leadership
from kvnode.replica.membership.manager import MembershipManager
from kvnode.replica.membership.upgrade import Upgrade
from kvnode.replica.node import Node
from kvnode.replica.requests.service import LEVELS


class _Newcomer(NamedTuple):
    """Who wants in."""

    member: Member
    read_replica: bool
    level: int = 0
    """What it understands; as in its introduction."""
    version: str = ""


class Admission:
    """Answers newcomers."""

    def __init__(
        self,
        node: Node,
        book: AddressBook,
        leadership: Leadership,
        manager: MembershipManager,
        upgrade: Upgrade,
    ) -> None:
        """Let in by ``manager`` who understands what ``upgrade`` says is needed."""
        self._node = node
        self._book = book
        self._leadership = leadership
        self._manager = manager
        self._upgrade = upgrade

    def serve_join(self, sender: Hello, payload: Any, done: Done[Any]) -> None:
        """A node wants in."""
        node = self._node
        newcomer = _parse(payload)
        if newcomer is None or newcomer.member[:2] != (sender.node_id, sender.name):
            done(None, RemoteProtocolError("a join request has the wrong form"))
            return
        newcomer = newcomer._replace(level=sender.level, version=sender.version)
        if not node.cluster_id:
            done(None, NotLeader(None))
        elif self._is_member(newcomer.member.node_id):
            # It may be the very vote that the cluster needs for a leader.
            done(node.raft.id, None)
        elif node.is_leader:
            self._let_in(newcomer, done)
        else:
            leader = self._book.hello_of(node.raft.leader_id or node.raft.id)
            hop = list(payload)
            if leader is not None and leader.level >= LEVELS["join_hop with a version"]:
                hop = [*newcomer.member, *newcomer[1:]]
            self._leadership.ask("join_hop", hop, done)

    def serve_join_hop(self, _sender: Hello, payload: Any, done: Done[Any]) -> None:
        """A member passes on that a node wants in."""
        newcomer = _parse(payload)
        if newcomer is None:
            done(None, RemoteProtocolError("a join request has the wrong form"))
        else:
            self._let_in(newcomer, done)

    def _let_in(self, newcomer: _Newcomer, done: Done[Any]) -> None:
        level = self._upgrade.level_needed()
        if newcomer.level < level:
            text = too_old(newcomer.member.name, newcomer.version, level)
            done(None, MembershipRefused(text))
        else:
            self._manager.admit(newcomer.member, done, read_replica=newcomer.read_replica)

    def _is_member(self, node_id: NodeId) -> bool:
        """Whether a node certainly is a member: by what is committed, or by the founding entry."""
        log = self._node.raft.log
        settled = max(log.commit_index, Index(min(1, log.last_index)))
        return log.membership_at(settled).member(node_id) is not None


def _parse(payload: Any) -> _Newcomer | None:
    """Read ``[id, name, address]``. A fourth part, which only read replicas send, says that it is one; after
    it a follower tells the leader what the newcomer understands. None: it has another form.
    """
    match payload:
        case (str(node_id), str(name), str(address), *rest) if all(
            0 < len(text) <= 512 for text in (node_id, name, address)
        ):
            member = Member(NodeId(node_id), name, address)
        case _:
            return None
    match rest:
        case [] | [True]:
            return _Newcomer(member, bool(rest))
        case [bool(read_replica), int(level), str(version)]:
            return _Newcomer(member, read_replica, level, version)
        case _:
            return None
