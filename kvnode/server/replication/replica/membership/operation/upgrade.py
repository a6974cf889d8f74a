"""Raises the cluster's feature level, and blocks newer features until then (``feature_levels``).

Each member reports the level that it supports in its ``Hello``. The leader raises the cluster's level
through the log once all members, including learners and read replicas, have supported a higher level
for ``finalize_after_s``, counted in its own ticks. An unreachable member counts as the oldest version.
Until then, any node can be rolled back to the previous version. Afterwards an older version is rejected
by its peers and by a marker in its data directory. Levels up to the floor wait for nothing (``level_floor``).

A new cluster has no version to roll back to, so it starts at the highest level that all its initial
members support (``formation``).
"""

from collections.abc import Callable
from typing import Final

from kvnode.errors import KvnodeError, LevelTooLow
from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR, level_of, release_of, version_of
from kvnode.server.core.raft.types import Member, NodeId, Role
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.facade import UpgradeStatus
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.membership.operation.leadership import Leadership
from kvnode.server.replication.replica.membership.operation.level_floor import LevelFloor
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext

UPGRADE: Final = PeerMethod("upgrade", Audience.MEMBERS_OF_LEADER, None, UpgradeStatus)


class Upgrade:
    """Tracks the feature level. It runs on every node, but only the leader raises the level."""

    def __init__(
        self,
        node: NodeContext,
        book: AddressBook,
        leadership: Leadership,
        write: Callable[[Command, Done[Result]], None],
        floor: LevelFloor,
    ) -> None:
        """Store the dependencies. ``write`` replicates a command from any node."""
        self._node = node
        self._book = book
        self._leadership = leadership
        self._write = write
        self._floor = floor
        self._common = 0
        """The highest level that all members support."""
        self._since = 0
        """The tick at which ``_common`` last changed."""
        self._proposed = False
        self._raising = (0, 0)
        """The level that this leader most recently allowed into the log, and the tick when it did."""
        self._marked = node.identity.record.level
        """The level that is recorded, or being recorded, in the data directory."""
        node.serve(UPGRADE, self.serve_upgrade)

    # -- periodic work --------------------------------------------------------------------------------

    def run(self) -> None:
        """Record the cluster's level, and on the leader raise it when due. Runs several times a second."""
        node = self._node
        self._follow(node.store.level())
        raft = node.raft
        common = 0
        if raft.role is Role.LEADER and raft.has_term_commit:
            common = min(self._supported_level(member) for member in raft.membership.members)
        if common != self._common:
            self._common, self._since = common, raft.ticks
        is_newer = common > max(LEVEL_FLOOR, node.store.level())
        if is_newer and self._remaining_s() == 0 and not self._proposed:
            self._proposed = True
            self._write(RaiseLevel(common), self._raised)

    def _raised(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._proposed = False
        if result is not None:
            self._follow(self._node.store.level())
            self._node.trace("feature_level_raised", {"feature_level": result.value})

    def _follow(self, level: int) -> None:
        """Record the cluster's level in the data directory and announce it to peers."""
        self.mark(level)
        transport = self._node.transport
        if self._marked != transport.hello.cluster_level:
            transport.hello = transport.hello._replace(cluster_level=self._marked)

    def on_hello(self, hello: Hello) -> None:
        """Record the cluster level that a member announces, because its messages may now require that
        level.
        """
        node = self._node
        is_ours = bool(hello.cluster_id) and hello.cluster_id == node.cluster_id
        if is_ours and node.raft.membership.member(hello.node_id) is not None:
            self.mark(min(hello.cluster_level, node.transport.hello.level))

    def mark(self, level: int) -> None:
        """Record ``level`` in the data directory, so that older versions refuse to open it.

        The worker thread writes the marker before it loads a snapshot from a peer at that level, and
        log compaction waits for the marker. An older version therefore always finds either the marker or
        the ``RaiseLevel`` entry, and stops.
        """
        if level > self._marked:
            self._marked = level
            self._node.identity.raise_level(level, self._node.journal_done)

    def _remaining_s(self) -> int:
        """Return the seconds until the level is raised, or -1 if only an operator can raise it."""
        settings = self._node.settings
        if not settings.finalize_after_s:
            return -1
        waited_s = (self._node.raft.ticks - self._since) * settings.tick_s
        return max(0, round(settings.finalize_after_s - waited_s))

    def level_needed(self) -> int:
        """Return the feature level that a joining node must support, including a raise in progress."""
        node = self._node
        level, since = self._raising
        elapsed_s = (node.raft.ticks - since) * node.settings.tick_s
        raising = level if elapsed_s < node.settings.request_timeout_s else 0
        return max(LEVEL_FLOOR, node.store.level(), raising)

    # -- levels of the members ------------------------------------------------------------------------

    def _supported_level(self, member: Member) -> int:
        """Return the highest level that a member is known to support, or 0 if it is unreachable."""
        hello = self._live_hello(member.node_id)
        return 0 if hello is None else hello.level

    def _live_hello(self, node_id: NodeId) -> Hello | None:
        """Return a member's ``Hello``, or None if it is unreachable and could return as another version."""
        node = self._node
        if node_id == node.raft.id:
            return node.transport.hello
        if node.is_leader:
            reachable = node.raft.is_reachable(node_id)
        else:
            reachable = node.transport.connected().get(node_id, False)
        return self._book.hello_of(node_id) if reachable else None

    def _too_old(self, level: int) -> str:
        """Describe the members that do not support ``level``; empty if all do."""
        found = []
        for member in sorted(self._node.raft.membership.members, key=lambda one: one.name):
            hello = self._live_hello(member.node_id)
            if hello is None:
                found.append(f"{member.name} is unreachable")
            elif hello.level < level:
                found.append(f"{member.name} runs kvnode {version_of(hello.version)}")
        return ", ".join(found)

    # -- feature gates --------------------------------------------------------------------------------

    def level_error(self, command: Command, reader: NodeId | None = None) -> LevelTooLow | None:
        """Return the error that explains why a command cannot be appended yet, or None if it can.

        Args:
            command: A command of a type listed in ``codec.MAY_BE_NEW``.
            reader: The leader that the command will be forwarded to, which checks it again. None if
                this node is the leader.
        """
        if type(command) is RaiseLevel:
            needed = command.level
            rejected = needed > LEVEL_FLOOR and bool(self._too_old(needed))
            if reader is not None:
                rejected = needed > self._level_of(reader)
        else:
            known = self._node.store.level() if reader is None else self._level_of(reader)
            needed = level_of(command) if known < LEVEL else 0  # slow: inspects each operation
            rejected = needed > known
        if not rejected:
            if type(command) is RaiseLevel and reader is None:
                self._raising = needed, self._node.raft.ticks
            return None
        missing = self._too_old(needed)
        if not missing:
            return LevelTooLow(
                "this can be used once the upgrade is finished; until then every member can be "
                "rolled back to the previous version (kvnode operator upgrade status)"
            )
        return LevelTooLow(f"this needs kvnode {release_of(needed)} on all members: {missing}")

    def _level_of(self, node_id: NodeId) -> int:
        """Return the level in a node's latest ``Hello``, even if the node is unreachable now."""
        hello = self._book.hello_of(node_id)
        return 0 if hello is None else hello.level

    # -- requests -------------------------------------------------------------------------------------

    def finalize(self, done: Done[int]) -> None:
        """Raise the level now, and call ``done`` with the level in effect.

        Errors are those of ``ReplicaFacade.write``, plus ``LevelTooLow`` while a member is too old.
        """
        node = self._node
        if reason := self._floor.describe():  # this node would hold the write
            node.scheduler.call_soon(done, None, LevelTooLow(reason))
            return
        level = node.store.level()
        supported = [self._supported_level(member) for member in node.raft.membership.members]
        if not supported:
            node.scheduler.call_soon(done, None, node.no_leader_error())
            return
        wanted = min(supported)
        if wanted <= level:
            wanted = max(supported)  # so that the leader's error names the outdated members

        def raised(result: Result | None, error: KvnodeError | None) -> None:
            done(None if result is None else int(str(result.value)), error)

        if wanted > level:
            self._write(RaiseLevel(wanted), raised)
        else:
            node.scheduler.call_soon(done, level, None)

    def query(self, done: Done[UpgradeStatus]) -> None:
        """Get the upgrade status from the leader, or locally if there is no leader.

        Errors are those of any request to the leader.
        """
        node = self._node
        if node.is_leader or node.raft.leader_id is None:
            node.scheduler.call_soon(done, self.describe(), None)
        else:
            self._leadership.request(UPGRADE, None, done)

    def serve_upgrade(self, _sender: Hello, _payload: None, done: Done[UpgradeStatus]) -> None:
        """Handle a member's request for the upgrade status."""
        done(self.describe(), None)

    def describe(self) -> UpgradeStatus:
        """Return the upgrade status as this node sees it."""
        node = self._node
        level = node.store.level()
        members = node.raft.membership.members
        next_level = max(level, *map(self._supported_level, members), 0)
        if next_level == level:
            return UpgradeStatus(level, level, "", -1)
        missing = self._too_old(next_level)
        if missing:
            return UpgradeStatus(level, next_level, missing, -1)
        if not node.is_leader:
            return UpgradeStatus(level, next_level, "no leader is known", -1)
        remaining_s = self._remaining_s()
        if remaining_s < 0:
            return UpgradeStatus(level, next_level, "kvnode operator upgrade finalize", -1)
        return UpgradeStatus(level, next_level, "the end of the rollback window", remaining_s)
