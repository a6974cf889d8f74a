"""Lets a node without a leader find out whether it is still a member (RC-47).

The handshake notifies a removed node only while the membership lists it among the latest removals. A replica
that returns later gets no message from any leader, and would serve its old data to stale reads forever. It
therefore rejoins. A server only reports the cause, and leaves its data to the operator.

Only a response counts, and a member gives one only after a linearizable read. A partition, a deposed leader
or an outdated follower therefore cannot make a replica give up its data.
"""

from collections.abc import Callable
from typing import Final

from kvnode.errors import KvnodeError, NotLeader
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.facade import Consistency, ReadView
from kvnode.server.replication.replica.last_contact import LeaderContact
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.membership.operation.outage import OutageReport
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address

INTERVAL_S: Final = 5.0
"""The time without a leader before the first query, and the pause between queries."""

IS_MEMBER: Final = PeerMethod("is_member", Audience.MEMBERS, None, bool)


class RemovalCheck:
    """Sends the query while this node has no leader, and responds to those of others."""

    def __init__(
        self,
        node: NodeContext,
        book: AddressBook,
        contact: LeaderContact,
        outage: OutageReport,
        read: Callable[[Consistency, Done[ReadView]], None],
    ) -> None:
        """``read`` waits until the local store can serve a read."""
        self._node = node
        self._book = book
        self._contact = contact
        self._outage = outage
        self._read = read
        self._due_at = 0.0
        self._queries = 0
        node.serve(IS_MEMBER, self.serve_is_member)

    def poll(self, now: float) -> None:
        """Query the next address if that is due.

        It dials addresses instead of peers, because every server that this node knows may have been replaced.
        """
        if now < self._due_at or not self._is_in_doubt:
            return
        node, book, membership = self._node, self._book, self._node.raft.membership
        servers = [m for m in membership.members if m.node_id not in membership.read_replicas]
        addresses = list(dict.fromkeys([*book.seeds, *map(book.address, servers)]))
        address = addresses[self._queries % len(addresses)]
        self._queries += 1
        self._due_at = now + INTERVAL_S
        call_address(node.transport, address, IS_MEMBER, None, INTERVAL_S, self._on_response)

    @property
    def _is_in_doubt(self) -> bool:
        """A node with an empty log has nothing to give up, and repeats its join request instead."""
        node = self._node
        has_lost_leader = self._contact.lost_ms() >= INTERVAL_S * 1000
        return has_lost_leader and bool(node.raft.membership.voters)

    def _on_response(self, value: tuple[Hello, bool] | None, _error: KvnodeError | None) -> None:
        node = self._node
        if value is None or value[1] or not self._is_in_doubt:
            return
        if not node.is_read_replica:
            self._outage.note_removal()
        elif node.life.may_vote and not node.life.is_removed:
            node.trace("removed_from_cluster", {"term": node.raft.term})
            # Unlike ``OwnRemoval``, this leaves no receipt. Servers that were rolled back to a time before
            # this node joined respond in the same way, and its data may then hold writes that they lack.
            node.rejoin("the cluster no longer lists this node as a member")

    def serve_is_member(self, sender: Hello, _payload: None, done: Done[bool]) -> None:
        """Respond whether the sender is a member, once this node's log is known to be current."""
        node = self._node

        def on_read(_view: ReadView | None, error: KvnodeError | None) -> None:
            if error is not None:
                done(None, error)
                return
            log = node.raft.log
            # An uncommitted change may still be committed or undone, so both memberships count (RC-42).
            memberships = log.membership_at(log.commit_index), node.raft.membership
            done(any(each.member(sender.node_id) is not None for each in memberships), None)

        if (
            node.raft.leader_id is None
        ):  # during an outage, the queries of all replicas would queue up
            done(None, NotLeader(None))
        else:
            self._read(Consistency.CONSISTENT, on_read)
