"""Detects nodes that run on an old copy of their volume, and stops them (RC-52, RC-54).

A volume that was restored from a backup or cloned has an older log, and possibly an older vote, than
its node has reported to the cluster. Such a node could help elect a leader that lacks acknowledged
writes. The volume looks valid to the node itself, but peers can detect it from the node's ``Hello`` in
two ways:

- Every process draws a random *run* number, and the volume records its recent runs. Each node durably
  stores the latest run it has seen of each member. A later process on the same volume lists that run. A
  process on an older copy does not, however often it was restarted.
- The leader notices that the node has fewer entries than it acknowledged in the current term.

A member of its cluster rejects the node with that reason, and the node stops. A marker file prevents
further starts until an operator empties the directory or ``--heal-corruption`` quarantines it (decision
0008). A read replica cannot stop a server. If a majority of the voters was rolled back, it rejoins instead.

A copy of a node that still runs is stopped earlier, by ``agent.startup.copy_check``.

One case goes undetected here: a copy taken during the node's latest run, if the node has acknowledged no
newer entries to the current leader. If that loses committed entries, ``state.fork_check`` notices.
"""

from typing import Final, NamedTuple

from kvnode.errors import KvnodeError, VolumeRolledBack
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello, PeerBoot
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.methods import POD, Audience, NodeSummary, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

KNOWN_MAX: Final = 1024
"""When this many nodes are tracked, those that are not members are dropped."""
ROLLED_BACK: Final = (
    "the other members have seen newer data of this node than its volume holds: an old copy of the volume "
    "was brought back, or two processes live on copies of it. Unless this node is a copy, rebuild it while "
    "the others have a leader: start it with --heal-corruption, or move its data directory aside. Bringing "
    "the newer volume back may not help"
)

PROBE_TIMEOUT_S: Final = 1.0


class LatestProcess(NamedTuple):
    """The latest process of a node that a member has admitted."""

    boot: int
    run: int
    is_connected: bool = False
    is_running: bool = False
    """Whether the process has just responded to the member. Only then are the next fields set."""
    address: str = ""
    applied_index: int = 0


LATEST_PROCESS: Final = PeerMethod(
    "latest_process", Audience.NEWCOMERS, NodeId, LatestProcess | None
)


class RollbackDetector:
    """Tracks the latest run of each peer, and stops this node if its own volume is an old copy."""

    def __init__(self, node: NodeContext, book: AddressBook) -> None:
        """Load the peers' runs from the identity record."""
        self._node = node
        self._book = book
        self._known: dict[NodeId, PeerBoot] = {
            peer.node_id: peer for peer in node.identity.record.peers
        }
        self._saving = False
        self._rejected: frozenset[NodeId] = frozenset()
        """The voters whose latest handshake came from an old copy."""
        node.serve(LATEST_PROCESS, self.serve_latest_process)

    def serve_latest_process(
        self, sender: Hello, node_id: NodeId, done: Done[LatestProcess | None]
    ) -> None:
        """Tell a starting node whether an earlier process of it runs; see ``agent.startup.copy_check``.

        The process is called, because a connection outlasts a machine that has lost power.
        """

        def on_response(summary: NodeSummary | None, _error: KvnodeError | None) -> None:
            known, hello = self._known.get(node_id), self._book.hello_of(node_id)
            if known is None:
                done(None, None)
                return
            is_connected = self._node.transport.connected().get(node_id, False)
            latest = LatestProcess(known.boot, known.run, is_connected)
            if summary is not None and hello is not None:
                latest = latest._replace(
                    is_running=True, address=hello.address, applied_index=summary.applied_index
                )
                if sender.address != hello.address:
                    self._node.trace("copy_seen", {"member": node_id, "address": sender.address})
            done(latest, None)

        self._node.peers.call(node_id, POD, None, PROBE_TIMEOUT_S, on_response)

    def is_rolled_back(self, hello: Hello) -> bool:
        """Whether the sender of ``hello`` runs on an old copy of its volume."""
        is_old = self._is_old_copy(hello)
        sender = {hello.node_id}
        rejected = self._rejected | sender if is_old else self._rejected - sender
        self._rejected = rejected & self._node.raft.membership.voters
        return is_old

    def _is_old_copy(self, hello: Hello) -> bool:
        node = self._node
        if not node.cluster_id or hello.cluster_id != node.cluster_id:
            return False
        known = self._known.get(hello.node_id)
        if known is None:
            return False
        since = hello.boot - known.boot
        if since < 0 or (since < len(hello.runs) and hello.runs[since] != known.run):
            return True
        if not since or not hello.runs or not node.is_leader:
            return False
        # A restarted node must still have every entry that it acknowledged in this term.
        acknowledged = node.raft.match_index(hello.node_id)
        has_less = (hello.term, hello.last_index) < (node.raft.term, acknowledged)
        return bool(acknowledged) and has_less

    def on_hello(self, hello: Hello) -> None:
        """Record the run of an accepted peer. It is persisted if the peer is a member."""
        node = self._node
        if hello.cluster_id != node.cluster_id or not hello.cluster_id or not hello.runs:
            return
        known = self._known.get(hello.node_id)
        if known is not None and (known.boot, known.run) == (hello.boot, hello.runs[0]):
            return
        if known is None and len(self._known) >= KNOWN_MAX:
            self._prune()
        self._known[hello.node_id] = PeerBoot(hello.node_id, hello.boot, hello.runs[0])
        self._save()

    def members_changed(self) -> None:
        """Persist the runs of the current members after a membership change."""
        self._save()

    def _prune(self) -> None:
        """Drop the runs of nodes that are not members."""
        member = self._node.raft.membership.member
        self._known = {node: peer for node, peer in self._known.items() if member(node) is not None}

    def _save(self) -> None:
        if self._saving:
            return
        node = self._node
        member = node.raft.membership.member
        peers = tuple(sorted(p for p in self._known.values() if member(p.node_id) is not None))
        if peers == node.identity.record.peers:
            return
        self._saving = True

        def saved() -> None:
            self._saving = False
            if not node.stopped:
                self._save()

        node.identity.remember(peers, node.if_durable(saved))

    def on_rejected_as_rolled_back(self) -> None:
        """Mark the data directory and stop, because a member reported that this volume is an old copy."""
        node = self._node
        if node.life.may_vote:
            node.trace("volume_rolled_back", {"term": node.raft.term})
            node.fail_permanently(VolumeRolledBack(ROLLED_BACK))

    def is_witness(self, node_id: str) -> bool:
        """Whether a rejection by this peer stops this node. ``node_id`` is empty if the peer is unknown."""
        membership = self._node.raft.membership
        return node_id not in membership.read_replicas if node_id else not membership.members

    def poll(self) -> None:
        """On a read replica, rejoin if it has no leader because it rejects a majority of the voters."""
        node = self._node
        is_stranded = node.is_read_replica and node.raft.leader_id is None
        if is_stranded and 2 * len(self._rejected) > len(node.raft.membership.voters):
            node.rejoin("a majority of the servers runs on old copies of their volumes")
