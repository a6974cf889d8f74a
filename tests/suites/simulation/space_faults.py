"""Faults that put the disk-space policy under pressure: large values, and an agent on a slow link."""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from kvnode.errors import KvnodeError
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from tests.suites.simulation.node import CAPACITY, SimNode

if TYPE_CHECKING:
    from tests.suites.simulation.cluster import Simulation

VALUE = b"x" * 32_000
LASTING_KEYS = CAPACITY * 2 // 5 // len(VALUE)
"""These keys stay, so that no volume has space for two copies of the state and the reserve."""
SMALL_VOLUME_S = 12.0
"""Long enough for a server to fill its volume and to request a snapshot."""
AGENT_ORDINAL = 99
AGENT_LAG_S = 0.25
"""A read replica receives entries in batches, so it is compared with a commit index up to this old.

This must exceed the 0.1 s between two checks plus the delivery time of a batch.
"""


class SpaceFaults:
    """Keeps the state of the faults ``large_values`` and ``slow_agent``."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._is_writing = False
        self._unfinished: list[object] = []
        """The replica of each put that has not completed."""
        self._agent: SimNode | None = None
        self._commits: list[tuple[float, int]] = []
        """The time and the leader's commit index at each check within the last ``AGENT_LAG_S``."""

    def write_large_values(self) -> None:
        """Overwrite the lasting keys, or also add keys until the volumes are full and then delete those.

        Sometimes one server has less space than the others meanwhile.
        """
        if not self._is_writing and not self._sim.swarm.release:  # releases get no monitor here
            self._is_writing = True
            keys = [b"large/%d" % number for number in range(LASTING_KEYS)]
            more = [b"excess/%d" % number for number in range(LASTING_KEYS)]
            self._shrink_one_volume()
            self._write_next(keys + self._sim.nemesis.rng.choice((keys, more)))

    def _shrink_one_volume(self) -> None:
        nemesis = self._sim.nemesis
        node = nemesis.rng.choice(self._sim.machines)
        if nemesis.rng.random() < 0.5 and not node.ballast_bytes:
            node.ballast_bytes = CAPACITY // 4
            self._sim.world.after(SMALL_VOLUME_S, nemesis.free_volumes, [node])

    def _write_next(self, keys: list[bytes]) -> None:
        if keys and self._sim.faults_on:
            self._submit(KvSet(keys[0], VALUE, len(keys)))
            self._sim.world.after(0.03, self._write_next, keys[1:])
        else:
            self._delete_excess()

    def _delete_excess(self) -> None:
        if self._is_writing:
            self._submit(KvDeleteTree(b"excess/"))
            self._sim.world.after(1.0, self._delete_excess)

    def _submit(self, command: Command) -> None:
        if (leader := self._sim.leader()) is not None:
            self._sim.bench.in_process(leader, 0.0, partial(self._write, leader, command))

    def _write(self, leader: SimNode, command: Command) -> None:
        replica = leader.replica
        # A delete can overtake large writes that are still queued, and must then be repeated.
        may_overtake = any(node.replica in self._unfinished for node in self._sim.up())

        def done(_result: object, error: KvnodeError | None) -> None:
            if isinstance(command, KvSet):
                self._unfinished.remove(replica)
            elif error is None and not may_overtake:
                self._is_writing = False

        if isinstance(command, KvSet):
            self._unfinished.append(replica)
        replica.write(command, done)

    def join_slow_agent(self) -> None:
        """Start an empty read replica whose snapshots take seconds per chunk. Clients do not use it."""
        sim = self._sim
        if sim.swarm.release or not sim.invariants.frontier:
            return
        if self._agent is None:
            self._agent = SimNode(sim, AGENT_ORDINAL)
            self._agent.settings = replace(self._agent.settings, read_replica=True)
            self._agent.notify = self._on_agent_event
        agent = self._agent
        agent.kill(False)
        agent.wipe()
        sim.network.snapshot_delays[agent.name] = sim.nemesis.rng.choice((0.5, 2.0, 8.0))
        sim.start(agent)

    def _on_agent_event(self, hook: str, agent: SimNode, *args: object) -> None:
        if hook == "exited":
            self._sim.world.after(0.5, self._sim.start, agent)
        elif hook == "event" and args[0] == "snapshot_receiving":
            self._sim.note("slow snapshot")

    def missing(self) -> str | None:
        """Describe what must still happen after the faults have ended, or return None."""
        agent, leader = self._agent, self._sim.leader()
        if self._is_writing:
            return "the excess keys to be deleted"
        if agent is not None and leader is not None:
            applied = agent.replica.store.applied_index if agent.is_up else 0
            now = self._sim.world.now
            self._commits = [(at, index) for at, index in self._commits if at >= now - AGENT_LAG_S]
            self._commits.append((now, leader.replica.raft.log.commit_index))
            _, required = self._commits[0]
            if applied < required - 3:
                return "the slow agent to catch up"
        return None
