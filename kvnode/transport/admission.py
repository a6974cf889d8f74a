"""Rules for accepting a connection; both ends apply them to the other's introduction. Pure."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from kvnode.feature_levels import too_old
from kvnode.net.cluster_ids import is_successor
from kvnode.ports import Hello
from kvnode.raft.types import NodeId
from kvnode.transport.handshake import PROTOCOL_OLDEST, Greeting, Lane, Refusal

BOOTS_MAX: Final = 4096


def judge(
    ours: Hello,
    theirs: Hello,
    *,
    lane: Lane,
    expected: str,
    removed: bool,
    rolled_back: bool = False,
) -> tuple[Refusal, str] | None:
    """Decide whether two nodes may communicate on ``lane``; ``Boots`` checks boot numbers.

    Args:
        ours: How we introduce ourselves now.
        theirs: What the other side said.
        lane: The connection's purpose.
        expected: The node id that a dialler looks for; empty: anyone. Listeners pass the empty one
            and ask ``misdirected`` besides.
        removed: Whether the peer's incarnation is on our list of removed ones.
        rolled_back: Whether newer data of the peer's incarnation have been seen.

    Returns:
        None when they may, else the reason and a sentence for the log.
    """
    if theirs.protocol < PROTOCOL_OLDEST:
        return Refusal.PROTOCOL, f"protocol {theirs.protocol}, oldest supported {PROTOCOL_OLDEST}"
    if theirs.node_id == ours.node_id:
        return _judge_own_id(ours, theirs, lane)
    if ours.cluster_id and theirs.cluster_id and ours.cluster_id != theirs.cluster_id:
        return Refusal.CLUSTER, _other_cluster(ours, theirs)
    if removed:
        return Refusal.REMOVED, "this incarnation was removed from the cluster"
    if rolled_back:
        return Refusal.ROLLED_BACK, (
            f"newer data of node {theirs.node_id} were seen than boot {theirs.boot} has: an old copy of "
            f"its volume was brought back, or two processes live on copies of it"
        )
    if expected and theirs.node_id != expected:
        return Refusal.IDENTITY, f"node {theirs.node_id} lives here, not {expected}"
    # A node that only asks gets answers, so that it learns why it is not accepted.
    if lane is not Lane.ASK and ours.cluster_id and ours.cluster_id == theirs.cluster_id:
        return _judge_levels(ours, theirs)
    return None


def _other_cluster(ours: Hello, theirs: Hello) -> str:
    """Explain the rejection. Versions before 0.3.0 do not recognize a recovered cluster, but log this."""
    if is_successor(ours.cluster_id, theirs.cluster_id):
        return (
            f"the cluster of {theirs.name} was replaced by kvnode operator recover; to join the "
            f"recovered cluster, restart {theirs.name} with an empty data directory"
        )
    return f"cluster {theirs.cluster_id}, ours is {ours.cluster_id}"


def _judge_levels(ours: Hello, theirs: Hello) -> tuple[Refusal, str] | None:
    """A member that cannot read what the cluster writes would stop, so nothing is sent to it."""
    for older, newer in ((theirs, ours), (ours, theirs)):
        if older.level < newer.cluster_level:
            return Refusal.PROTOCOL, too_old(older.name, older.version, newer.cluster_level)
    return None


def _judge_own_id(ours: Hello, theirs: Hello, lane: Lane) -> tuple[Refusal, str] | None:
    if theirs.boot == ours.boot and theirs.address == ours.address:
        # A node that asks every pod also asks itself; but it must not become its own peer.
        return None if lane is Lane.ASK else (Refusal.SELF, "this is the node itself")
    if theirs.boot < ours.boot:
        return Refusal.OLD_BOOT, f"boot {theirs.boot}, this process is boot {ours.boot}"
    return Refusal.DUPLICATE, f"our own node id at {theirs.address}, boot {theirs.boot}"


def misdirected(ours: Hello, greeting: Greeting) -> tuple[Refusal, str] | None:
    """For a listener: whether the dialler looked for somebody else."""
    if is_successor(ours.cluster_id, greeting.hello.cluster_id):
        return None  # ``judge`` rejects it, with a reason that the dialer logs
    if greeting.expected and greeting.expected != ours.node_id:
        return Refusal.IDENTITY, f"node {ours.node_id} lives here, not {greeting.expected}"
    return None


class _Seen:
    __slots__ = ("address", "boot", "open")

    def __init__(self, boot: int, address: str) -> None:
        self.boot = boot
        self.address = address
        self.open = 0


class Boots:
    """The highest boot number seen of each incarnation (RC-52, RC-54).

    Kept in memory only; the driver stores what must survive a restart (``rolled_back``). At
    most ``BOOTS_MAX`` incarnations are remembered; those without an open connection go first.
    """

    __slots__ = ("_seen",)

    def __init__(self) -> None:
        """Start without any."""
        self._seen: OrderedDict[NodeId, _Seen] = OrderedDict()

    def enter(self, hello: Hello) -> tuple[Refusal, str] | None:
        """Admit one connection of ``hello``, or say why not. Every admission needs one ``leave``."""
        seen = self._seen.get(hello.node_id)
        if seen is None:
            self._make_room()
            seen = self._seen[hello.node_id] = _Seen(hello.boot, hello.address)
        elif hello.boot < seen.boot:
            return Refusal.OLD_BOOT, f"boot {hello.boot}, seen boot {seen.boot}"
        elif hello.boot > seen.boot:
            seen = self._seen[hello.node_id] = _Seen(hello.boot, hello.address)
        elif hello.address != seen.address:
            if seen.open:
                return Refusal.DUPLICATE, f"boot {hello.boot} also lives at {seen.address}"
            seen.address = hello.address
        self._seen.move_to_end(hello.node_id)
        seen.open += 1
        return None

    def update(self, hello: Hello) -> None:
        """An admitted node introduced itself again: it may have a new address."""
        seen = self._seen.get(hello.node_id)
        if seen is not None and seen.boot == hello.boot:
            seen.address = hello.address

    def leave(self, hello: Hello) -> None:
        """One admitted connection of ``hello`` is gone."""
        seen = self._seen.get(hello.node_id)
        if seen is not None and seen.boot == hello.boot and seen.open:
            seen.open -= 1

    def is_outdated(self, hello: Hello) -> bool:
        """Whether a newer process of the same incarnation was admitted."""
        seen = self._seen.get(hello.node_id)
        return seen is not None and hello.boot < seen.boot

    def _make_room(self) -> None:
        if len(self._seen) < BOOTS_MAX:
            return
        oldest = next((i for i, seen in self._seen.items() if not seen.open), None)
        self._seen.pop(oldest if oldest is not None else next(iter(self._seen)))
