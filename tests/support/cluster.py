"""An in-process cluster of real replicas on virtual time, for scripted tests and the simulator."""

from collections.abc import Callable
from typing import Any

from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.store.commands.base import Command
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.settings import ReplicaSettings
from tests.support.clock import World, derive
from tests.support.machine import CLUSTER, Completion, Machine
from tests.support.network import Network, NetworkConditions

__all__ = ["CLUSTER", "Completion", "Machine", "SimulatedCluster"]


class SimulatedCluster:
    """Machines ``n0``, ``n1`` … on one network."""

    def __init__(
        self,
        count: int,
        *,
        level: int = LEVEL,
        seed: int = 0,
        world: World | None = None,
        **settings: Any,
    ) -> None:
        self.world = world or World()
        self.seed = seed
        self.level = level
        """The feature level that new machines announce."""
        self.network = Network(self.world, derive(seed, "network"))
        self.network.weather = NetworkConditions(delay_min=0.001, delay_max=0.001, notice_max=0.0)
        self.settings = ReplicaSettings(
            **{"bootstrap_expect": count, "retry_join": ("n0",), **settings}
        )
        self.machines: list[Machine] = []
        for number in range(count):
            self.add(f"n{number}")

    def discover(self, machine: Machine, done: Done[list[str]]) -> None:
        seeds = self.addresses() if machine.seeds is None else machine.seeds
        machine.clock.call_soon(done, list(seeds), None)

    def up(self) -> list[Machine]:
        """Return the machines that have a running or paused process."""
        return [machine for machine in self.machines if machine.is_up]

    def addresses(self) -> list[str]:
        return [machine.address for machine in self.machines]

    def add(self, name: str) -> Machine:
        self.machines.append(Machine(self, name))
        self.machines[-1].level = self.level
        return self.machines[-1]

    def found(self, level: int = LEVEL) -> SimulatedCluster:
        """Start all machines as initial members, as if a bootstrap had set at most this feature level."""
        members = tuple(machine.member() for machine in self.machines)
        for machine in self.machines:
            machine.belongs(
                members, min(level, *(min(m.level, m.build.level) for m in self.machines))
            )
        for machine in self.machines:
            machine.start()
        return self

    def led_by(self, number: int = 0) -> Machine:
        """Make a machine win an election, and wait until all running nodes know it."""
        machine = self.machines[number]
        self.run(0.01)
        machine.replica.raft.campaign()
        machine.replica.wake()
        self.until(
            lambda: (
                all(
                    m.replica.raft.leader_id == machine.record.node_id
                    for m in self.machines
                    if not m.replica.stopped
                )
                and machine.replica.raft.has_term_commit
            )
        )
        return machine

    def run(self, seconds: float) -> None:
        self.world.run_until(self.world.now + seconds, 200_000)

    def until(self, condition: Callable[[], object], seconds: float = 30.0) -> None:
        end = self.world.now + seconds
        while not condition():
            assert self.world.now < end, "timed out waiting for the condition"
            assert self.world.step(), "no events are left"

    def leader(self) -> Machine | None:
        leading = [m for m in self.up() if m.replica.is_leader and not m.replica.stopped]
        return max(leading, key=lambda m: m.replica.raft.term) if leading else None

    def submit(self, machine: Machine, command: Command) -> Any:
        """Write a command through a machine, and return the value of its result."""
        completion = machine.submit(command)
        self.until(lambda: completion.calls)
        assert completion.error is None, completion.error
        return completion.value.value

    def transfer_leadership_to(self, number: int) -> Machine:
        """Make another machine the leader, and return it."""
        leader, successor = self.leader(), self.machines[number]
        assert leader is not None
        leader.replica.transfer_leadership(successor.record.node_id, Completion())
        self.until(lambda: successor.replica.is_leader and successor.replica.raft.has_term_commit)
        self.run(0.1)
        return successor

    def fill(self, *machines: Machine, completely: bool = False) -> None:
        """Fill volumes until their nodes reject writes, or with ``completely`` all log entries."""
        for machine in machines:
            limits = machine.thresholds
            machine.leave_free(limits.full // 2 if completely else limits.sweep_floor - 1)
        self.until(
            lambda: all(
                m.replica.space_state.is_short and m.replica.is_volume_full == completely
                for m in machines
            )
        )

    def free_space(self, *machines: Machine) -> None:
        """Undo ``fill``, and wait until the nodes accept writes."""
        for machine in machines:
            machine.ballast_bytes = 0
        self.until(lambda: not any(machine.replica.space_state.is_short for machine in machines))
        self.until(lambda: not any(machine.replica.node.short_voters for machine in machines))

    def isolate(self, machine: Machine) -> None:
        for other in self.machines:
            if other is not machine:
                self.network.cut(machine.name, other.name)
