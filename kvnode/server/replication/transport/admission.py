"""Rules for accepting a connection. Each end applies them to the other's ``Hello``. No I/O."""

from collections import OrderedDict
from typing import Final

from kvnode.common.net.cluster_ids import are_different, is_successor
from kvnode.server.core.feature_levels import LEVEL_FLOOR, version_too_old_message
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Hello, TransportHandler
from kvnode.server.replication.transport.handshake import (
    PROTOCOL_OLDEST,
    Greeting,
    Lane,
    RefusedFrame,
    RejectReason,
)

BOOTS_MAX: Final = 4096


def check_peer(
    ours: Hello,
    theirs: Hello,
    *,
    lane: Lane,
    expected: str,
    removed: bool,
    rolled_back: bool = False,
) -> tuple[RejectReason, str] | None:
    """Decide whether two nodes may communicate on ``lane``. Boot numbers are checked by ``BootTracker``.

    Args:
        ours: This node's current ``Hello``.
        theirs: The peer's ``Hello``.
        lane: The connection's purpose.
        expected: The node id that a dialer expects, or empty for any node. A listener passes an empty
            string and also calls ``check_expected_node``.
        removed: Whether the peer's node id was removed from the cluster.
        rolled_back: Whether the peer has previously been seen with newer data.

    Returns:
        None to accept the peer, otherwise the reason and a message for the log.
    """
    if theirs.protocol < PROTOCOL_OLDEST:
        return (
            RejectReason.PROTOCOL,
            f"protocol {theirs.protocol}, oldest supported {PROTOCOL_OLDEST}",
        )
    if are_different(ours.cluster_id, theirs.cluster_id):
        text = f"cluster {theirs.cluster_id}, ours is {ours.cluster_id}"
        return None if lane is Lane.ASK else (RejectReason.CLUSTER, text)
    if theirs.node_id == ours.node_id:
        return _check_own_id(ours, theirs, lane)
    if removed:
        return RejectReason.REMOVED, "this node id was removed from the cluster"
    if rolled_back:
        return RejectReason.ROLLED_BACK, (
            f"boot {theirs.boot} of node {theirs.node_id} lacks data that was seen earlier: its "
            "volume was restored from an old copy, or two processes run on copies of it"
        )
    if expected and theirs.node_id != expected:
        return RejectReason.IDENTITY, f"found node {theirs.node_id}, expected {expected}"
    # The ask lane skips the level check, so that an outdated node can learn why it cannot join, and so that
    # this node neither bootstraps beside it nor displaces it.
    return None if lane is Lane.ASK else _check_levels(ours, theirs)


def removal_applies(ours: Hello, theirs: Hello) -> bool:
    """Whether an open connection must be closed if the peer's ID was removed from this node's cluster.

    A recovered cluster removes the lost servers, but they must query it to learn that it replaced theirs.
    """
    return bool(ours.cluster_id) and not are_different(ours.cluster_id, theirs.cluster_id)


def _check_levels(ours: Hello, theirs: Hello) -> tuple[RejectReason, str] | None:
    """Reject the connection if either node is below the floor or the cluster's level (RC-88)."""
    shares_cluster = bool(ours.cluster_id) and ours.cluster_id == theirs.cluster_id
    for older, newer in ((theirs, ours), (ours, theirs)):
        needed = max(LEVEL_FLOOR, newer.cluster_level if shares_cluster else 0)
        if older.level < needed:
            return RejectReason.PROTOCOL, version_too_old_message(older.name, older.version, needed)
    return None


def _check_own_id(ours: Hello, theirs: Hello, lane: Lane) -> tuple[RejectReason, str] | None:
    if theirs.boot == ours.boot and theirs.address == ours.address:
        # A node that queries every pod also reaches itself, but it must not become its own peer.
        return None if lane is Lane.ASK else (RejectReason.SELF, "this is the node itself")
    if theirs.boot < ours.boot:
        return RejectReason.OLD_BOOT, f"boot {theirs.boot}, this process is boot {ours.boot}"
    return (
        RejectReason.DUPLICATE,
        f"this node's id is also in use at {theirs.address}, boot {theirs.boot}",
    )


def check_expected_node(ours: Hello, greeting: Greeting) -> tuple[RejectReason, str] | None:
    """Reject an incoming connection if the dialer expected a different node."""
    if is_successor(ours.cluster_id, greeting.hello.cluster_id):
        return None  # ``check_peer`` rejects it, with a reason that the dialer logs
    if greeting.expected and greeting.expected != ours.node_id:
        return RejectReason.IDENTITY, f"found node {ours.node_id}, expected {greeting.expected}"
    return None


def obey_rejection(
    handler: TransportHandler, ours: Hello, refused: RefusedFrame, *, by_witness: bool
) -> None:
    """Report an authenticated rejection to the driver if it requires this node to stop.

    "removed" and "rolled back" count only from this node's cluster, or from any cluster while it has none
    (RC-47).
    """
    theirs, reason = refused.cluster_id, refused.refusal
    if theirs and ours.cluster_id in ("", theirs):
        if reason is RejectReason.REMOVED:
            handler.on_removed(theirs)
        elif reason is RejectReason.ROLLED_BACK and by_witness:
            handler.on_rolled_back()


class _LatestBoot:
    __slots__ = ("address", "boot", "cluster_id", "open")

    def __init__(self, hello: Hello) -> None:
        self.boot = hello.boot
        self.address = hello.address
        self.cluster_id = hello.cluster_id
        self.open = 0


class BootTracker:
    """Tracks the highest boot number seen for each node id (RC-52, RC-54).

    This state is in memory only; the driver persists what must survive a restart (``is_rolled_back``).
    An empty node also accepts a recovered copy of a member, whose boots say nothing about that member.
    At most ``BOOTS_MAX`` ids are tracked, and those without an open connection are evicted first.
    """

    __slots__ = ("_seen",)

    def __init__(self) -> None:
        self._seen: OrderedDict[NodeId, _LatestBoot] = OrderedDict()

    def enter(self, hello: Hello) -> tuple[RejectReason, str] | None:
        """Register a connection, or return the reason to reject it. Each success needs one ``leave``."""
        seen = self._seen.get(hello.node_id)
        if seen is None or are_different(seen.cluster_id, hello.cluster_id):
            self._evict_if_full()
            seen = self._seen[hello.node_id] = _LatestBoot(hello)
        elif hello.boot < seen.boot:
            return RejectReason.OLD_BOOT, f"boot {hello.boot}, seen boot {seen.boot}"
        elif hello.boot > seen.boot:
            if hello.may_be_copy and seen.open:
                return RejectReason.UNCONFIRMED, f"this node is still connected from {seen.address}"
            seen = self._seen[hello.node_id] = _LatestBoot(hello)
        elif hello.address != seen.address:
            if seen.open:
                return (
                    RejectReason.DUPLICATE,
                    f"boot {hello.boot} is also running at {seen.address}",
                )
            seen.address = hello.address
        self._seen.move_to_end(hello.node_id)
        seen.open += 1
        return None

    def update(self, hello: Hello) -> None:
        """Update the address of an accepted node that sent a new ``Hello``."""
        seen = self._seen.get(hello.node_id)
        if seen is not None and seen.boot == hello.boot:
            seen.address = hello.address

    def leave(self, hello: Hello) -> None:
        """Unregister a connection that ``enter`` accepted."""
        seen = self._seen.get(hello.node_id)
        if seen is not None and seen.boot == hello.boot and seen.open:
            seen.open -= 1

    def is_outdated(self, hello: Hello) -> bool:
        """Whether a newer process with the same node id has been accepted."""
        seen = self._seen.get(hello.node_id)
        if seen is None or are_different(seen.cluster_id, hello.cluster_id):
            return False
        return hello.boot < seen.boot

    def _evict_if_full(self) -> None:
        if len(self._seen) < BOOTS_MAX:
            return
        oldest = next((i for i, seen in self._seen.items() if not seen.open), None)
        self._seen.pop(oldest if oldest is not None else next(iter(self._seen)))
