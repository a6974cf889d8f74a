"""Builds a node's ``Status`` for operators, probes and metrics."""

from kvnode.common.conditions import Severity
from kvnode.server.core.feature_levels import version_of
from kvnode.server.core.raft.types import Index, Member
from kvnode.server.replication.replica.facade import MemberStatus, Status
from kvnode.server.replication.replica.last_contact import LeaderContact
from kvnode.server.replication.replica.membership.operation.addresses import (
    AddressBook,
    current_address,
)
from kvnode.server.replication.replica.membership.operation.lag import LagMonitor
from kvnode.server.replication.replica.node import NodeContext


def describe(
    node: NodeContext,
    book: AddressBook,
    contact: LeaderContact,
    lag: LagMonitor,
    *,
    copying: str,
) -> Status:
    """Collect a ``Status``.

    Args:
        node: The node to describe.
        book: The members' current addresses.
        contact: The last contact with the leader.
        lag: The replication lag of this node and its followers.
        copying: The progress of an incoming snapshot, or empty if there is none.
    """
    raft, log = node.raft, node.raft.log
    leader = raft.membership.member(raft.leader_id) if raft.leader_id is not None else None
    reasons = (node.life.reason, *node.conditions.public_messages(Severity.PROBLEM).values())
    behind = lag.problem
    connected = node.transport.connected()
    return Status(
        node_id=raft.id,
        name=node.transport.hello.name,
        cluster_id=node.cluster_id,
        role=raft.role,
        term=raft.term,
        leader_id=raft.leader_id,
        leader_name=leader.name if leader else "",
        leader_address=current_address(node, book, leader) if leader else "",
        commit_index=log.commit_index,
        applied_index=Index(node.store.applied_index),
        last_index=log.last_index,
        last_term=log.last.term,
        first_index=log.first_index,
        snapshot_index=log.base.index,
        snapshot_term=log.base.term,
        last_contact_ms=contact.age_ms(node.is_leader),
        leader_lost_ms=contact.lost_ms(),
        address=node.transport.hello.address,
        catch_up_index=lag.start_index,
        behind=f"{behind}; {copying}" if behind and copying else behind,
        commit_stalled_s=lag.commit_stalled_s,
        voters=len(raft.membership.voters),
        members=tuple(
            _member(node, book, lag, member, connected=bool(connected.get(member.node_id)))
            for member in raft.membership.members
        ),
        state=node.life.name,
        reason=next(filter(None, reasons), ""),
    )


def _member(
    node: NodeContext, book: AddressBook, lag: LagMonitor, member: Member, *, connected: bool
) -> MemberStatus:
    raft = node.raft
    own = member.node_id == raft.id
    hello = node.transport.hello if own else book.hello_of(member.node_id)
    return MemberStatus(
        node_id=member.node_id,
        name=member.name,
        address=current_address(node, book, member),
        http_address=hello.http_address if hello is not None else "",
        voter=member.node_id in raft.membership.voters,
        leader=member.node_id == raft.leader_id,
        connected=own or connected,
        match_index=raft.match_index(member.node_id) if node.is_leader else Index(0),
        read_replica=member.node_id in raft.membership.read_replicas,
        stuck_s=lag.stuck_s(member.node_id),
        version=version_of(hello.version) if hello is not None else "",
        level=hello.level if hello is not None else 0,
        acl_mode=hello.acl_mode if hello is not None else "",
    )
