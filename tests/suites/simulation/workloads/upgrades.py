"""Upgrade workload: the feature level follows the oldest member (``kvnode.server.core.feature_levels``).

It runs only in mixed-version seeds, where nodes are upgraded and downgraded at any time. Clients
request a higher level at random nodes. The level may rise above the floor only if no member has
recently run a build below it, and it must reach the highest level that all members support. No
command may be committed before its level.
"""

from collections.abc import Iterable

from kvnode.errors import KvnodeError, LevelTooLow
from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR, level_of
from kvnode.server.core.raft.types import Entry, EntryKind, NodeId
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.results import Value
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.codec import decode
from kvnode.server.replication.replica.replica import Replica
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation

DELAYED_S = 8.0
"""The longest that a pause, a clogged connection and a slow disk together can delay a decision."""


class Upgrades(Workload):
    """Checks when the feature level is raised."""

    name = "upgrades"
    commands = (RaiseLevel,)
    weights = (0.0,)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        swarm = bench.swarm
        election_s = 2 * swarm.election_ticks * swarm.tick_s / (1 - swarm.clock_spread)
        is_calm = set(swarm.faults) <= {"version"}
        self._unnoticed_s = 1.0 + election_s + (0.0 if is_calm else DELAYED_S)
        """How long a leader's knowledge of a node's version may be stale."""
        self._inner = bench.invariants.disk_writing
        bench.invariants.disk_writing = self._writing  # type: ignore[method-assign]

    def _writing(self, node_id: NodeId, entries: Iterable[Entry]) -> None:
        entries = tuple(entries)
        for entry in entries:
            command = decode(entry.data) if entry.kind == EntryKind.COMMAND else None
            known = max(LEVEL_FLOOR, self.bench.oracle.level())
            if isinstance(command, RaiseLevel) and command.level > known:
                self._check_versions(command.level, self._removed_before(entry))
        self._inner(node_id, entries)

    def committed(self, index: int, command: Command, value: Value) -> None:
        if level_of(command) > self.bench.oracle.level():
            raise Violation(f"entry {index} needs level {level_of(command)}: {command}")

    def finish(self, store: Store) -> None:
        if self.bench.oracle.level() == LEVEL and all(n.build.is_current for n in self.bench.up()):
            self.bench.note(f"completed the upgrade from level {self.bench.swarm.release_level}")

    def _removed_before(self, entry: Entry) -> set[NodeId]:
        """Return the members whose removal precedes ``entry``, and so commits whenever it does."""
        logs = (node.replica.raft.log for node in self.bench.nodes if node.replica is not None)
        return {
            removed
            for log in logs
            if log.matches(entry.id)
            for removed in log.membership_at(entry.index).removed
        }

    def _check_versions(self, level: int, removed: set[NodeId]) -> None:
        membership = self.bench.invariants.membership
        members = membership.members if membership is not None else ()
        names = {member.name for member in members if member.node_id not in removed}
        for node in self.bench.nodes:
            since = self.bench.now - node.version_since
            if node.name in names and node.level < level and since > self._unnoticed_s:
                raise Violation(
                    f"level {level} was set while {node.name} runs {node.build.version}"
                )

    def turn(self, client: Client) -> None:
        """Request the new feature level, or propose its entry directly."""
        node = client.rng.choice(self.bench.up())
        if node.level < LEVEL:
            self.bench.read(client, node, "level of a released version", _nothing)
        elif client.rng.random() < 0.5:
            self.bench.write(client, node, RaiseLevel(LEVEL), self._on_response)
        else:

            def send(replica: Replica, done: Done[int]) -> None:
                replica.finalize_upgrade(done)

            self.bench.request(client, node, "finalize", send, self._on_response)

    def _on_response(self, _value: object, error: KvnodeError | None) -> None:
        self.bench.note("level refused" if isinstance(error, LevelTooLow) else "level asked")

    def missing(self) -> str | None:
        """Require the level of the oldest member. A dead member may still hold the level back."""
        started = [node for node in self.bench.nodes if node.life]
        if not all(node.is_up for node in started):
            return None
        level = min(node.level for node in started)
        return None if self.bench.oracle.level() >= level else f"level {level}"


def _nothing(_store: Store) -> None:
    """Read nothing."""
