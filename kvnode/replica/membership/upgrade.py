"""The cluster's feature level: when it rises, and what has to wait until then (``kvnode.feature_levels``).

Every node knows what each member understands by its introduction. The leader raises the level through the
log once all members, learners and read replicas included, have understood a higher one for
``finalize_after_s``, counted in its own ticks; who is not heard of counts as the oldest version there is.
Until then every node may go back to the version before. Afterwards an older one is refused, by its peers and
by the mark that each node makes in its data directory.

A new cluster has no version to go back to, so it begins with what its founders understand (``formation``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvnode.errors import KvnodeError, LevelTooLow, NoLeader, RemoteProtocolError
from kvnode.feature_levels import LEVEL, level_of, release_of, version_of
from kvnode.ports import Done, Hello
from kvnode.raft.types import Member, NodeId, Role
from kvnode.replica.facade import UpgradeStatus
from kvnode.replica.membership.addresses import AddressBook
from kvnode.replica.membership.leadership import Leadership
from kvnode.replica.node import Node
from kvnode.replica.requests.service import LEVELS
from kvnode.store.commands.base import Command
from kvnode.store.commands.cluster import RaiseLevel
from kvnode.store.results import Result


class Upgrade:
    """Runs on every node; raises the level only while it leads."""

    def __init__(
        self,
        node: Node,
        book: AddressBook,
        leadership: Leadership,
        write: Callable[[Command, Done[Result]], None],
    ) -> None:
        """Nobody has been seen. ``write`` replicates a command, from any node."""
        self._node = node
        self._book = book
        self._leadership = leadership
        self._write = write
        self._common = 0
        """What all members understand."""
        self._since = 0
        """Since which of the leader's ticks."""
        self._proposed = False
        self._raising = (0, 0)
        """The level that this leader let into the log last, and at which of its ticks."""
        self._marked = node.identity.record.level
        """The level that the data directory has, or is about to have."""

    # -- several times a second -----------------------------------------------------------------------

    def run(self) -> None:
        """One round: follow the cluster's level, and raise it if this node leads and it is time."""
        node = self._node
        self._follow(node.store.level())
        raft = node.raft
        common = 0
        if raft.role is Role.LEADER and raft.has_term_commit:
            common = min(self._understood(member) for member in raft.membership.members)
        if common != self._common:
            self._common, self._since = common, raft.ticks
        if common > node.store.level() and self._remaining_s() == 0 and not self._proposed:
            self._proposed = True
            self._write(RaiseLevel(common), self._raised)

    def _raised(self, result: Result | None, _error: KvnodeError | None) -> None:
        self._proposed = False
        if result is not None:
            self._follow(self._node.store.level())
            self._node.trace("feature_level_raised", {"feature_level": result.value})

    def _follow(self, level: int) -> None:
        """Say in the data directory and to the peers what the cluster's level is."""
        self._mark(level)
        transport = self._node.transport
        if self._marked != transport.hello.cluster_level:
            transport.hello = transport.hello._replace(cluster_level=self._marked)

    def on_hello(self, hello: Hello) -> None:
        """A peer introduced itself: what a member sends from now on may be of the level that it says."""
        node = self._node
        is_ours = bool(hello.cluster_id) and hello.cluster_id == node.cluster_id
        if is_ours and node.raft.membership.member(hello.node_id) is not None:
            self._mark(min(hello.cluster_level, node.transport.hello.level))

    def _mark(self, level: int) -> None:
        """Keep older versions from the data directory.

        The worker does this before it loads a snapshot from such a peer, and before it flushes for a
        compaction that drops the entry which raised the level: so an older version always finds the mark or
        that entry, and stops.
        """
        if level > self._marked:
            self._marked = level
            self._node.identity.raise_level(level, self._node.journal_done)

    def _remaining_s(self) -> int:
        """Seconds until the level is raised; -1: only an operator raises it."""
        settings = self._node.settings
        if not settings.finalize_after_s:
            return -1
        waited_s = (self._node.raft.ticks - self._since) * settings.tick_s
        return max(0, round(settings.finalize_after_s - waited_s))

    def level_needed(self) -> int:
        """What a node has to understand that wants to be let in."""
        node = self._node
        level, since = self._raising
        waits_s = (node.raft.ticks - since) * node.settings.tick_s
        return max(node.store.level(), level if waits_s < node.settings.request_timeout_s else 0)

    # -- who understands what -------------------------------------------------------------------------

    def _understood(self, member: Member) -> int:
        """The highest level that a member certainly understands; 0 when it is not there."""
        hello = self._present(member.node_id)
        return 0 if hello is None else hello.level

    def _present(self, node_id: NodeId) -> Hello | None:
        """How a member introduces itself now; None: it is not there, and may come back as another version."""
        node = self._node
        if node_id == node.raft.id:
            return node.transport.hello
        if node.is_leader:
            reachable = node.raft.is_reachable(node_id)
        else:
            reachable = node.transport.connected().get(node_id, False)
        return self._book.hello_of(node_id) if reachable else None

    def _too_old(self, level: int) -> str:
        """Name the members that do not understand a level; empty: all do."""
        found = []
        for member in sorted(self._node.raft.membership.members, key=lambda one: one.name):
            hello = self._present(member.node_id)
            if hello is None:
                found.append(f"{member.name} is not heard of")
            elif hello.level < level:
                found.append(f"{member.name} runs kvnode {version_of(hello.version)}")
        return ", ".join(found)

    # -- what has to wait -----------------------------------------------------------------------------

    def refusal(self, command: Command, reader: NodeId | None = None) -> LevelTooLow | None:
        """Say why a command may not be appended yet; None: it may.

        Args:
            command: Of a kind that ``codec.MAY_BE_NEW`` names.
            reader: The leader that it is about to be sent to, which judges it again; None: this node leads.
        """
        if type(command) is RaiseLevel:
            needed, refused = command.level, bool(self._too_old(command.level))
            if reader is not None:
                refused = self._level_of(reader) < level_of(command)
        else:
            known = self._node.store.level() if reader is None else self._level_of(reader)
            needed = level_of(command) if known < LEVEL else 0  # it looks at each operation
            refused = needed > known
        if not refused:
            if type(command) is RaiseLevel and reader is None:
                self._raising = needed, self._node.raft.ticks
            return None
        missing = self._too_old(needed)
        if not missing:
            return LevelTooLow(
                "this can be used once the upgrade is finished: until then every member may go back to the "
                "version before (kvnode operator upgrade status)"
            )
        return LevelTooLow(f"this needs kvnode {release_of(needed)} on all members: {missing}")

    def _level_of(self, node_id: NodeId) -> int:
        """What a node understood when it last introduced itself, there or not."""
        hello = self._book.hello_of(node_id)
        return 0 if hello is None else hello.level

    # -- asked by others ------------------------------------------------------------------------------

    def finalize(self, done: Done[int]) -> None:
        """Raise the level now; answers with the one in force.

        Errors: as ``ReplicaFacade.write``; ``LevelTooLow`` while a member is too old.
        """
        node = self._node
        level = node.store.level()
        understood = [self._understood(member) for member in node.raft.membership.members]
        if not understood:
            node.scheduler.call_soon(done, None, NoLeader("No cluster leader"))
            return
        wanted = min(understood)
        if wanted <= level:
            wanted = max(understood)  # who is too old for it is named by the leader

        def raised(result: Result | None, error: KvnodeError | None) -> None:
            done(None if result is None else int(str(result.value)), error)

        if wanted > level:
            self._write(RaiseLevel(wanted), raised)
        else:
            node.scheduler.call_soon(done, level, None)

    def ask(self, done: Done[UpgradeStatus]) -> None:
        """What the leader waits for; where there is none, or one of an older version, what this node sees.

        Errors: as of any request to the leader.
        """
        node = self._node
        leader = node.raft.leader_id
        if node.is_leader or leader is None or self._level_of(leader) < LEVELS["upgrade"]:
            node.scheduler.call_soon(done, self.describe(), None)
            return

        def answered(value: Any, error: KvnodeError | None) -> None:
            match value:
                case (int(level), int(next_level), str(waiting_for), int(remaining_s)):
                    done(UpgradeStatus(level, next_level, waiting_for, remaining_s), None)
                case _:
                    broken = RemoteProtocolError("the leader's answer is no state of an upgrade")
                    done(None, error or broken)

        self._leadership.ask("upgrade", None, answered)

    def serve_upgrade(self, _sender: Hello, _payload: Any, done: Done[Any]) -> None:
        """A member asks the leader; see ``ask``."""
        done(list(self.describe()), None)

    def describe(self) -> UpgradeStatus:
        """What this node sees."""
        node = self._node
        level = node.store.level()
        members = node.raft.membership.members
        next_level = max(level, *map(self._understood, members), 0)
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
        return UpgradeStatus(level, next_level, "the time in which to go back", remaining_s)
