"""Counters and log lines about peer connections.

Any client that can reach the port can trigger these events, so logging is rate limited per peer.
"""

from collections.abc import Callable
from typing import Final

import structlog

from kvnode.common.net.cluster_ids import is_related
from kvnode.common.process.repeats import RepeatFilter
from kvnode.common.tls.listener import HandshakeRejection
from kvnode.errors import RemoteProtocolError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.transport.handshake import Lane, RefusedFrame, RejectReason
from kvnode.server.replication.transport.metrics import LogLimiter, TransportMetrics
from kvnode.server.replication.transport.peer_tls import PLAIN_REFUSED

log = structlog.get_logger("kvnode.transport")

_IDENTITY_CONFLICTS: Final = (
    RejectReason.DUPLICATE,
    RejectReason.OLD_BOOT,
    RejectReason.ROLLED_BACK,
)
"""A copy that did not find its original at startup has a higher boot number, so its peers take it for a
restart. They notice the conflict only when the original reconnects, and cannot tell that from a restored
volume.
"""


class Reports:
    """Counts transport events and logs them with a rate limit."""

    def __init__(self, time: Callable[[], float]) -> None:
        """Create the counters. ``time`` returns monotonic seconds."""
        self.metrics = TransportMetrics()
        self._time = time
        self._limiter = LogLimiter()
        self._unreachable = RepeatFilter()

    def _may_log(self, key: str) -> bool:
        return self._limiter.allows(key, self._time())

    # -- persistent peers --------------------------------------------------------------------------

    def peer_connected(self, node_id: NodeId) -> None:
        """Report that both lanes to a peer are up."""
        self._unreachable.reset(node_id)
        log.info("peer_connected", peer=node_id)

    def peer_lost(self, node_id: NodeId, lane: Lane, reason: str) -> None:
        """Report that a connection to a peer broke."""
        if self._may_log(f"lost {node_id}"):
            log.warning("peer_lost", peer=node_id, lane=lane.name.lower(), reason=reason)

    def peer_unreachable(self, node_id: NodeId, reason: str) -> None:
        """Report that a peer was not found at any of its addresses."""
        summary = self._unreachable.admit(node_id, self._time())
        if summary:
            log.warning("peer_unreachable", peer=node_id, reason=reason, **summary)
        elif summary is not None and self._may_log(f"unreachable {node_id}"):
            log.info("peer_unreachable", peer=node_id, reason=reason)

    def message_unsendable(self, node_id: NodeId) -> None:
        """Report that a Raft message is too large for a frame."""
        if self._may_log(f"unsendable {node_id}"):
            log.error("message_unsendable", peer=node_id)

    # -- handshakes --------------------------------------------------------------------------------

    def handshake_failed(self, rejection: HandshakeRejection) -> None:
        """Report a failed TLS handshake."""
        self.metrics.tls_refused += 1
        if self._may_log(f"tls {rejection.host}"):
            why = PLAIN_REFUSED if rejection.plain else rejection.reason
            log.error("peer_tls_refused", host=rejection.host, plain=rejection.plain, why=why)

    def secret_refused(self, host: str, expected: str, text: str) -> None:
        """Report that a peer did not prove the peer secret."""
        self.metrics.secret_refused += 1
        who = expected or host
        if self._may_log(f"unproven {who}"):
            log.error("peer_secret_refused", peer=who, host=host, why=text)

    def refused(
        self, host: str, theirs: Hello, rejection: RejectReason, text: str, *, is_waiting: bool
    ) -> None:
        """Report that this node rejected a peer's ``Hello``.

        Only a peer that ``is_waiting`` for the response counts as an identity conflict. Otherwise the
        ``Hello`` may be the last one before an ordinary restart. A process that still runs dials again.
        """
        self.metrics.refused += 1
        if rejection in {RejectReason.SELF, RejectReason.IDENTITY}:
            return  # routine: addresses move, and the next candidate is tried
        self.metrics.tls_refused += rejection in {RejectReason.CERTIFICATE, RejectReason.TLS}
        conflict = is_waiting and rejection in _IDENTITY_CONFLICTS
        self.metrics.identity_conflicts += conflict
        if self._may_log(f"refused {theirs.node_id} {host}"):
            peer, name = theirs.node_id, theirs.name
            if rejection is not RejectReason.DUPLICATE or not conflict:
                log.warning("peer_refused", peer=peer, name=name, host=host, why=text)
            if conflict:
                log.error("identity_conflict_seen", peer=peer, name=name, host=host, why=text)

    def refused_by_peer(self, host: str, expected: str, refused: RefusedFrame) -> None:
        """Report that a peer rejected this node."""
        self.metrics.refused += 1
        ordinary = refused.refusal in {RejectReason.IDENTITY, RejectReason.SELF}
        if not ordinary and self._may_log(f"refused by {expected or host}"):
            log.warning("refused_by_peer", peer=expected, reason=refused.text)

    def other_cluster(self, host: str, theirs: str, ours: str) -> None:
        """Report that a node of another cluster is listening where a member was expected."""
        # After a recovery, the nodes decide themselves which cluster continues.
        if not is_related(ours, theirs) and self._may_log(f"other cluster {theirs}"):
            advice = (
                "if this node's cluster was replaced by that one, move this node's data directory aside "
                "and restart it (docs/operations/disaster-recovery.md); otherwise check --retry-join"
            )
            log.warning("other_cluster_found", host=host, theirs=theirs, ours=ours, advice=advice)

    def protocol_violated(self, who: str, error: RemoteProtocolError) -> None:
        """Report a protocol violation by a peer."""
        self.metrics.protocol_errors += 1
        if self._may_log(f"violated {who}"):
            log.warning("protocol_violated", peer=who, reason=str(error)[:200])
