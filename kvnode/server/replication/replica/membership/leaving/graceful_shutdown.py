"""Graceful shutdown of a node (RC-57).

The node waits until the other voters have a quorum without it, transfers leadership, leaves the cluster
if it was scaled away, finishes pending requests and stops. Until then it keeps voting and forwarding
requests. It is not ready while it waits for the quorum (``quorum_check``), which takes at most
``majority_wait_s``.

A restart does not change the membership. But a node whose ordinal was dropped from its StatefulSet will
not return, and it counts towards every quorum until it is removed. It therefore asks the leader to
remove it and waits for the commit. It drains its clients first, because the leader accepts no requests
from a removed node. If several nodes are scaled away together, the leader removes one at
a time and rejects any removal that would break the quorum. A rejected node retries and rereads the
StatefulSet's size; if it is wanted again, it shuts down normally. After ``removal_timeout_s`` it stops
as a member, and the leader removes it later (``scaling``).
"""

from collections.abc import Callable
from typing import Any

from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Scale
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.membership.leaving.own_removal import OwnRemoval
from kvnode.server.replication.replica.membership.leaving.quorum_check import QuorumCheck
from kvnode.server.replication.replica.membership.operation.leadership import Leadership
from kvnode.server.replication.replica.membership.operation.manager import MembershipManager
from kvnode.server.replication.replica.membership.operation.scaling import Scaling
from kvnode.server.replication.replica.node import NodeContext

SCALE_WAIT_S = 1.0
"""Maximum wait for the StatefulSet's size before leadership is transferred without it."""
SETTLE_S = 0.1
"""Added to two heartbeat intervals, so that nodes that stop at the same time learn of each other."""
REMOVAL_PAUSE_S = 0.25
SCALE_AGE_S = 2.0
"""The StatefulSet's size is fetched again once it is older than this."""
SCALE_RETRY_S = 10.0
"""How long a node that could read the size earlier retries. A scale-down that is mistaken for a restart can
cost the quorum, whereas a node that never had access should not delay each restart.
"""
_STOPPING = "this node is shutting down"

Drain = Callable[[Callable[[], None]], None]
"""Stops accepting client requests, finishes the pending ones and then calls its argument."""


def drain_nothing(then: Callable[[], None]) -> None:
    """Drain nothing: the ``Drain`` of a node that serves no clients."""
    then()


class GracefulShutdown:
    """Runs the graceful shutdown of one node. ``begin`` may be called only once."""

    def __init__(
        self,
        node: NodeContext,
        leadership: Leadership,
        manager: MembershipManager,
        scaling: Scaling,
        quorum: QuorumCheck,
        removal: OwnRemoval,
    ) -> None:
        """Store the dependencies. Nothing happens until ``begin`` is called.

        Args:
            node: This node.
            leadership: Transfers leadership.
            manager: Removes this node from the cluster.
            scaling: Reports whether the StatefulSet still includes this node.
            quorum: Reports whether the other voters have a quorum without this node.
            removal: Notified when the leader has removed this node.
        """
        self._node = node
        self._leadership = leadership
        self._manager = manager
        self._scaling = scaling
        self._quorum = quorum
        self._removal = removal
        self._done: Callable[[], None] | None = None
        self._drain: Drain = drain_nothing
        self._drain_until: float | None = None
        """The deadline for pending client requests; None until draining begins."""
        self._is_drained = False
        self._scale: Scale | None = None
        self._scale_at = 0.0
        self._retry_scale_until = 0.0
        self._is_querying_scale = False
        self._is_requesting_removal = False
        self._wait_max_s = 0.0
        self._waited_s = 0.0
        """Time spent waiting for the other voters to have a quorum."""
        self._awaited: list[str] = []
        """The missing voters that were last logged."""
        self._was_surplus = False

    def begin(
        self,
        done: Callable[[], None],
        *,
        awaits_quorum: bool = True,
        drain: Drain = drain_nothing,
    ) -> None:
        """Start the shutdown.

        Args:
            done: Called once, after the node has stopped.
            awaits_quorum: Wait until the other voters have a quorum without this node.
            drain: Called once before the node is removed or stops, while requests are still being served.
        """
        node = self._node
        assert self._done is None, "shutdown was started twice"
        self._done, self._drain = done, drain
        if node.life.has_left:  # the node has left the cluster (``leave_request``)
            self._finish()
            return
        node.life.handle(Trigger.SHUT_DOWN, _STOPPING)
        node.transport.hello = node.transport.hello._replace(stopping=True)
        now = node.scheduler.time()
        self._wait_max_s = node.settings.majority_wait_s if awaits_quorum else 0.0
        self._fetch_scale()
        known_by = now + SCALE_WAIT_S if self._scaling.is_on and node.cluster_id else now
        self._await_scale(known_by)

    # -- checking for a scale-down ------------------------------------------------------------------

    def _fetch_scale(self) -> None:
        if not self._scaling.is_on or not self._node.cluster_id or self._is_querying_scale:
            return
        self._is_querying_scale = True

        def on_scale(scale: Scale | None, _error: KvnodeError | None) -> None:
            self._is_querying_scale = False
            self._scale, self._scale_at = scale, self._node.scheduler.time()

        self._scaling.query(on_scale)

    def _await_scale(self, known_by: float) -> None:
        node, now = self._node, self._node.scheduler.time()
        if self._is_querying_scale and now < known_by and not node.stopped:
            node.scheduler.call_later(node.settings.tick_s, self._await_scale, known_by)
        else:
            self._await_majority(now, now)

    @property
    def _is_surplus(self) -> bool:
        own = self._node.transport.hello.name
        return self._scale is not None and self._scale.is_surplus(own)

    # -- waiting for a quorum of the other voters ---------------------------------------------------

    def _await_majority(self, began: float, clear_since: float) -> None:
        """Wait until the other voters have a quorum. A node that is leaving waits during its removal
        instead.
        """
        node, now = self._node, self._node.scheduler.time()
        self._waited_s = now - began
        must_stop = node.stopped or self._waited_s >= self._wait_max_s
        if must_stop or self._is_surplus or not self._quorum.is_possible:
            self._stop_waiting("majority_not_reached")
            return
        missing = self._quorum.missing()
        # A new leader considers every member healthy until it has missed two heartbeats.
        settle_s = SETTLE_S + 2 * node.settings.heartbeat_ticks * node.settings.tick_s
        if missing:
            clear_since = now
        elif now - clear_since >= settle_s:
            self._stop_waiting("majority_reached")
            return
        if self._waited_s >= settle_s and missing and missing != self._awaited:
            self._report_missing(missing)
        self._quorum.start()
        node.scheduler.call_later(node.settings.tick_s, self._await_majority, began, clear_since)

    def _report_missing(self, missing: list[str]) -> None:
        node, names = self._node, ", ".join(missing)
        node.life.explain_shutdown(
            f"{_STOPPING} and is waiting for {names} to be up and caught up, because the other "
            "voters have no majority without it"
        )
        node.trace("majority_awaited", {"lacks": names, "at_most_s": self._wait_max_s})
        if not self._awaited:
            self._transfer()  # transfer now, because an unready pod is dropped from Services
        self._awaited = missing

    def _stop_waiting(self, event: str) -> None:
        node = self._node
        if self._awaited:
            node.trace(event, {"after_s": round(self._waited_s, 1)})
            node.life.explain_shutdown(_STOPPING)
        self._await_transfer(node.scheduler.time() + node.settings.stop_wait_s)

    # -- leadership ---------------------------------------------------------------------------------

    def _await_transfer(self, deadline: float) -> None:
        """Transfer leadership. Requests are still accepted, and are forwarded to the new leader."""
        node = self._node
        self._transfer()
        transferred = not node.is_leader and node.raft.leader_id is not None
        # There is no successor in a single-node cluster, or if the whole cluster is stopping.
        alone = not node.cluster_id or not any(node.transport.connected().values())
        if not (transferred or alone or node.stopped) and node.scheduler.time() < deadline:
            node.scheduler.call_later(node.settings.tick_s, self._await_transfer, deadline)
        elif alone or node.stopped:
            self._finish()
        else:
            left_s = max(0.0, node.settings.removal_timeout_s - self._waited_s)
            if self._scaling.has_succeeded:
                self._retry_scale_until = node.scheduler.time() + SCALE_RETRY_S
            self._await_removal(node.scheduler.time() + left_s)

    def _transfer(self) -> None:
        node = self._node
        if node.is_leader and not node.raft.is_transferring:
            self._leadership.transfer_here(self._successor(), lambda _value, _error: None)

    def _successor(self) -> NodeId | None:
        """Return the most up-to-date voter that is known to stay, or None to let ``Leadership`` choose."""
        raft, scale = self._node.raft, self._scale
        available = self._quorum.staying() & raft.reachable()
        staying = [
            member.node_id
            for member in raft.membership.members
            if member.node_id in available and not (scale and scale.is_surplus(member.name))
        ]
        return max(staying, key=raft.match_index, default=None)

    # -- leaving the cluster ------------------------------------------------------------------------

    def _await_removal(self, deadline: float) -> None:
        node, now = self._node, self._node.scheduler.time()
        self._was_surplus |= self._is_surplus
        # If the size cannot be read, neither request the removal nor give up on it.
        wanted_again = self._scale is not None and not self._is_surplus
        is_unknown = self._is_querying_scale or (
            self._scale is None and now < self._retry_scale_until
        )
        should_wait = is_unknown or (self._was_surplus and not wanted_again)
        if node.stopped or node.life.has_left or not should_wait or now >= deadline:
            if should_wait and not node.life.has_left:
                node.trace("removal_not_reached", {"reason": node.life.reason})
            self._finish()
            return
        if node.is_leader:
            self._transfer()
        elif self._scaling.is_on and now - self._scale_at >= SCALE_AGE_S:
            self._fetch_scale()
        elif self._is_surplus and not self._is_requesting_removal and not node.life.is_removed:
            self._request_removal()
        node.scheduler.call_later(REMOVAL_PAUSE_S, self._await_removal, deadline)

    def _request_removal(self) -> None:
        node = self._node
        # While the leader is bound to reject the removal, the clients are better served by this node.
        if self._quorum.is_removable:
            deadline = self._begin_drain()
            if not self._is_drained and node.scheduler.time() < deadline:
                return
        self._is_requesting_removal = True

        def on_response(_value: Any, error: KvnodeError | None) -> None:
            self._is_requesting_removal = False
            if error is None:
                self._removal.removed(node.cluster_id)
            elif not node.stopped and not node.life.is_removed:
                node.life.explain_shutdown(f"{_STOPPING} and is waiting to be removed: {error}")

        self._manager.remove(node.raft.id, on_response)

    # -- finishing pending requests -----------------------------------------------------------------

    def _begin_drain(self) -> float:
        """Stop accepting client requests, and return the deadline for the pending ones. Idempotent."""

        def on_drained() -> None:
            self._is_drained = True

        if self._drain_until is None:
            self._drain_until = self._node.scheduler.time() + self._node.settings.stop_wait_s
            self._drain(on_drained)
        return self._drain_until

    def _finish(self) -> None:
        """Finish pending requests for at most ``stop_wait_s``, then stop."""
        node = self._node
        if node.life.is_removed:
            node.life.handle(Trigger.DRAIN)  # the leader no longer accepts requests from this node

        def end_when_done(deadline: float) -> None:
            if self._is_drained:
                node.life.handle(Trigger.DRAIN)
            is_open = not self._is_drained or node.has_requests()
            if is_open and not node.stopped and node.scheduler.time() < deadline:
                node.scheduler.call_later(node.settings.tick_s, end_when_done, deadline)
            else:
                assert self._done is not None
                node.halt()
                self._done()

        self._begin_drain()
        end_when_done(node.scheduler.time() + node.settings.stop_wait_s)
