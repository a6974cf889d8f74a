"""What an operator learns about connections with other nodes: counters and log lines.

Anybody who reaches the port could make this node log, so a line comes at most once per peer and interval.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog

from kvnode.errors import RemoteProtocolError
from kvnode.net.cluster_ids import is_successor
from kvnode.ports import Hello
from kvnode.raft.types import NodeId
from kvnode.tls.listener import Refusal as HandshakeRefusal
from kvnode.transport.handshake import Lane, Refusal, Refused
from kvnode.transport.metrics import LogLimiter, TransportMetrics
from kvnode.transport.peer_tls import PLAIN_REFUSED

log = structlog.get_logger("kvnode.transport")


class Reports:
    """Counts and logs, with a limit on the lines."""

    def __init__(self, time: Callable[[], float]) -> None:
        """``time``: seconds on a clock that never goes back."""
        self.metrics = TransportMetrics()
        self._time = time
        self._limiter = LogLimiter()

    def _may_log(self, key: str) -> bool:
        return self._limiter.allows(key, self._time())

    # -- peers that this node stays connected with ------------------------------------------------------

    def peer_connected(self, node_id: NodeId) -> None:
        """All connections with a peer stand."""
        log.info("peer_connected", peer=node_id)

    def peer_lost(self, node_id: NodeId, lane: Lane, reason: str) -> None:
        """A connection with a peer broke."""
        if self._may_log(f"lost {node_id}"):
            log.warning("peer_lost", peer=node_id, lane=lane.name.lower(), reason=reason)

    def peer_unreachable(self, node_id: NodeId, reason: str) -> None:
        """Nobody answered as the peer."""
        if self._may_log(f"unreachable {node_id}"):
            log.info("peer_unreachable", peer=node_id, reason=reason)

    def message_unsendable(self, node_id: NodeId) -> None:
        """A Raft message is larger than any frame."""
        if self._may_log(f"unsendable {node_id}"):
            log.error("message_unsendable", peer=node_id)

    # -- whoever connects -------------------------------------------------------------------------------

    def handshake_failed(self, refusal: HandshakeRefusal) -> None:
        """TLS did not come about."""
        self.metrics.tls_refused += 1
        if self._may_log(f"tls {refusal.host}"):
            why = PLAIN_REFUSED if refusal.plain else refusal.reason
            log.error("peer_tls_refused", host=refusal.host, plain=refusal.plain, why=why)

    def secret_refused(self, host: str, expected: str, text: str) -> None:
        """The other end did not prove the peer secret."""
        self.metrics.secret_refused += 1
        who = expected or host
        if self._may_log(f"unproven {who}"):
            log.error("peer_secret_refused", peer=who, host=host, why=text)

    def refused(self, host: str, theirs: Hello, refusal: Refusal, text: str) -> None:
        """This node refused an introduction."""
        self.metrics.refused += 1
        if refusal in {Refusal.SELF, Refusal.IDENTITY}:
            return  # every day's business: addresses move, and the next candidate is tried
        self.metrics.tls_refused += refusal in {Refusal.CERTIFICATE, Refusal.TLS}
        conflict = refusal is Refusal.DUPLICATE
        self.metrics.identity_conflicts += conflict
        if self._may_log(f"refused {theirs.node_id} {host}"):
            event = "identity_conflict_seen" if conflict else "peer_refused"
            emit = log.error if conflict else log.warning
            emit(event, peer=theirs.node_id, name=theirs.name, host=host, why=text)

    def refused_by_peer(self, host: str, expected: str, refused: Refused) -> None:
        """The other end refused this node."""
        self.metrics.refused += 1
        ordinary = refused.refusal in {Refusal.IDENTITY, Refusal.SELF}
        if not ordinary and self._may_log(f"refused by {expected or host}"):
            log.warning("refused_by_peer", peer=expected, reason=refused.text)

    def other_cluster(self, host: str, theirs: str, ours: str) -> None:
        """A node of another cluster listens where this node looked for a member of its own."""
        # A recovered cluster expects to meet the nodes that it has replaced, and the advice is not for it.
        if not is_successor(ours, theirs) and self._may_log(f"other cluster {theirs}"):
            advice = (
                "if this node's cluster was replaced by that one, move this node's data directory aside "
                "and restart it (docs/operations/disaster-recovery.md); otherwise check --retry-join"
            )
            log.warning("other_cluster_found", host=host, theirs=theirs, ours=ours, advice=advice)

    def protocol_violated(self, who: str, error: RemoteProtocolError) -> None:
        """The other end broke the protocol."""
        self.metrics.protocol_errors += 1
        if self._may_log(f"violated {who}"):
            log.warning("protocol_violated", peer=who, reason=str(error)[:200])
