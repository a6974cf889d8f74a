"""Detects that the cluster has lost entries that this node has committed (RC-77).

If a majority of the volumes is rolled back, those nodes elect a leader and continue from an earlier index
under the same cluster ID. They may even reuse terms, so Raft's own log matching does not notice.

When a node first meets a process of a peer, it therefore asks whether the peer has this node's newest
committed entry. It ignores the Raft messages of a peer that has committed a different one, so that neither
history overwrites the other. It forwards requests to a leader, and accepts its entries, only if the leader
has the entry. If a leader with a quorum lacks the entry, this node is in the minority and stops.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final, NamedTuple
from zlib import crc32

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError, StateDiverged
from kvnode.server.core.raft.log import RaftLog
from kvnode.server.core.raft.messages import AppendEntries, Heartbeat, Message
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import (
    Audience,
    PeerMethod,
    Request,
    Response,
    array_of,
)
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.intake import READ_INDEX

RETRY_S: Final = 0.5
"""The interval between queries to a peer that could not decide yet. The leader is queried on every tick."""
PEERS_MAX: Final = 1024
"""When this many peers are tracked, those that the transport no longer dials are dropped."""
TAIL_ENTRIES_MAX: Final = 16
TAIL_BYTES_MAX: Final = 1 << 20
"""Limits on the uncommitted entries that are compared, in addition to the last one."""
_COMPACTED: Final = -1

_HISTORY_FORKED: Final = declare(
    "history_forked",
    Severity.PROBLEM,
    meaning="A peer's log contradicts this node's.",
    remedy="Delete no data yet. Read both nodes' logs, and see docs/operations/disaster-recovery.md.",
    is_public=True,
    urgency=81,
)


class Fingerprint(NamedTuple):
    """Identifies a log entry across histories."""

    position: int
    term: int
    checksum: int
    """The CRC of the entry's data, or ``_COMPACTED`` for the log's base."""


def fingerprint(log: RaftLog, index: Index) -> Fingerprint:
    """Return the fingerprint of an entry between the log's base and its end."""
    if index == log.base.index:
        return Fingerprint(index, log.base.term, _COMPACTED)
    (entry,) = log.slice(index, Index(index + 1), 0)
    return Fingerprint(index, entry.term, crc32(entry.data))


def sample_tail(log: RaftLog) -> list[Fingerprint]:
    """Return the fingerprints of the first entries after the commit index, and of the last entry.

    A node that has just started does not know which of these entries were committed.
    """
    stop = Index(min(log.last_index, log.commit_index + TAIL_ENTRIES_MAX) + 1)
    indexes = {
        entry.index for entry in log.slice(Index(log.commit_index + 1), stop, TAIL_BYTES_MAX)
    }
    return [fingerprint(log, index) for index in sorted(indexes | {log.last_index})]


def contradicts(log: RaftLog, other: Fingerprint) -> bool:
    """Return whether the log has other data at the same index and term, which Raft rules out (§5.3)."""
    if log.term_at(Index(other.position)) != other.term:
        return False
    own = fingerprint(log, Index(other.position))
    return len({own.checksum, other.checksum} - {_COMPACTED}) > 1


class Agreement(Enum):
    """How a log relates to an entry that a peer has committed. The values are responses to ``has_entry``."""

    AGREES = True
    FORKED = False
    MAY_LAG = None


def compare_with_committed(log: RaftLog, entry: Fingerprint) -> Agreement:
    """Compare the log with an entry that a peer has committed."""
    if entry.position < log.base.index:
        return Agreement.AGREES if entry.term <= log.base.term else Agreement.FORKED
    if log.term_at(Index(entry.position)) == entry.term:
        return Agreement.FORKED if contradicts(log, entry) else Agreement.AGREES
    committed_term = log.term_at(log.commit_index) or 0
    if entry.position <= log.commit_index or committed_term > entry.term:
        return Agreement.FORKED
    return Agreement.MAY_LAG


@dataclass(slots=True)
class _Check:
    """The comparison with one process of a peer."""

    hello: Hello
    entry: Fingerprint
    """The newest entry that was committed before the process could send any."""
    tail: list[Fingerprint]
    is_open: bool = False
    retry_at: float = 0.0


HAS_ENTRY: Final = PeerMethod("has_entry", Audience.MEMBERS, array_of(Fingerprint, 1), bool | None)


class ForkCheck:
    """Compares this node's committed log with that of each peer, once per process."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._processes: dict[NodeId, tuple[int, ...]] = {}
        self._unverified: dict[NodeId, _Check] = {}
        self.forked: set[NodeId] = set()
        """The peers that have committed a different history."""
        node.serve(HAS_ENTRY, self.serve_has_entry)
        node.conditions.watch(_HISTORY_FORKED, lambda: self.problem)

    def is_verified(self, peer: NodeId) -> bool:
        """Whether the peer has every entry that this node had committed when they met."""
        return peer not in self._unverified

    def screen(self, messages: Sequence[Message]) -> list[Message]:
        """Drop the entries of an unverified peer, and also its heartbeats if it leads an earlier term.

        Its entries could extend another history. After a restart of either node, the next check would
        compare those entries and find no fork.

        A response to the leader of an earlier term would depose it before it could show that it has a quorum.
        This node might then win the election, and replace the writes that the majority has acknowledged.
        """
        term = self._node.raft.term
        return [
            message
            for message in messages
            if not isinstance(message, AppendEntries)
            and (message.term >= term or not isinstance(message, Heartbeat))
        ]

    @property
    def problem(self) -> str:
        """A message for the operator while a connected peer has a different history; otherwise empty."""
        connected = self._node.transport.connected() if self.forked else {}
        names = sorted(self._unverified[p].hello.name for p in self.forked if connected.get(p))
        if not names:
            return ""
        return f"the log of {', '.join(names)} has a different history, as after a disk rollback"

    def on_hello(self, hello: Hello) -> None:
        """Begin a comparison if the peer runs a process that this node has not met."""
        node, peer, log = self._node, hello.node_id, self._node.raft.log
        process = (hello.boot, *hello.runs[:1])
        if self._processes.get(peer) != process:
            self._forget(peer)
            if len(self._processes) >= PEERS_MAX:
                for gone in self._processes.keys() - node.transport.connected().keys():
                    self._forget(gone)
            self._processes[peer] = process
            if log.last_index and hello.cluster_id:
                committed = fingerprint(log, log.commit_index)
                self._unverified[peer] = _Check(hello, committed, sample_tail(log))
        if peer in self._unverified:
            node.scheduler.call_soon(self.poll)

    def _forget(self, peer: NodeId) -> None:
        self._processes.pop(peer, None)
        self._unverified.pop(peer, None)
        self.forked.discard(peer)

    def poll(self) -> None:
        """Query the connected peers that are not verified yet. Called on every tick."""
        node = self._node
        if not self._unverified or not node.life.may_vote:
            return
        now, connected = node.scheduler.time(), node.transport.connected()
        for peer, check in self._unverified.items():
            is_due = now >= check.retry_at or peer == node.raft.leader_id
            if check.is_open or not is_due or not connected.get(peer):
                continue
            check.retry_at = now + RETRY_S
            self._request(check, HAS_ENTRY, [check.entry, *check.tail], self._on_verdict)

    def _request(
        self,
        check: _Check,
        method: PeerMethod[Request, Response],
        payload: Request,
        then: Callable[[_Check, Response | None], None],
    ) -> None:
        """Call a method on the peer, and pass the response to ``then`` unless the check is obsolete."""
        node = self._node
        peer = check.hello.node_id

        def on_response(response: Response | None, error: KvnodeError | None) -> None:
            check.is_open = False
            is_current = self._unverified.get(peer) is check
            if error is None and is_current and not node.stopped:
                then(check, response)

        check.is_open = True
        node.peers.call(peer, method, payload, node.settings.read_index_timeout_s, on_response)

    def _on_verdict(self, check: _Check, verdict: bool | None) -> None:
        node, peer = self._node, check.hello.node_id
        if verdict is False and peer not in self.forked:
            self.forked.add(peer)
            node.trace("history_forked", {"member": peer, "index": check.entry.position})
        if verdict is True and peer not in self.forked:
            self._accept(peer)
        elif node.raft.leader_id in (peer, None):
            # This succeeds only on a leader with a quorum.
            self._request(check, READ_INDEX, None, self._on_read_index)

    def _on_read_index(self, check: _Check, index: Index | None) -> None:
        assert index is not None, "a successful response has an index"
        hello, committed = check.hello, check.entry.position
        if index < committed or hello.node_id in self.forked:
            self.stop(
                f"the leader {hello.name} does not continue this node's log at entry {committed}"
            )

    def _accept(self, peer: NodeId) -> None:
        del self._unverified[peer]
        self._node.wake()

    def serve_has_entry(
        self, _sender: Hello, entries: Sequence[Fingerprint], done: Done[bool]
    ) -> None:
        """Handle ``has_entry``, whose payload is a committed entry's fingerprint and a ``sample_tail``."""
        log = self._node.raft.log
        committed, *tail = entries[: TAIL_ENTRIES_MAX + 2]
        is_forked = any(contradicts(log, entry) for entry in tail)
        done(False if is_forked else compare_with_committed(log, committed).value, None)

    def stop(self, evidence: str) -> None:
        """Stop this node for good, because the cluster follows another history. A read replica rejoins."""
        node = self._node
        text = (
            f"{evidence}. The other servers were probably started on old copies of their volumes, so this "
            "node may hold the only copy of some writes. A rebuild does not bring them back, so first see "
            "docs/operations/identity.md"
        )
        if node.is_read_replica:
            node.rejoin(text)
        else:
            node.fail_permanently(StateDiverged(text))
