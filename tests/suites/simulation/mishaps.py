"""Faults that carry their own checks: ill-timed operator commands, latent corruption and a wrong clock."""

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kvnode.errors import KvnodeError
from tests.suites.simulation.node import SimNode
from tests.support.raft.checkers import Violation

if TYPE_CHECKING:
    from tests.suites.simulation.cluster import Simulation


def _members(sim: Simulation) -> list[SimNode]:
    return [n for n in sim.up() if n.build.is_current and n.replica.state == "running"]


def run_operator_command(sim: Simulation) -> None:
    """Run a command on any node, without regard to nodes that are down, partitioned or behind (RC-80)."""
    nemesis, rng, membership = sim.nemesis, sim.nemesis.rng, sim.invariants.membership
    # No check can save a cluster that shrinks to a node whose loss of data is still undetected.
    if not _members(sim) or not membership or any(n.decayed or n.outdated for n in sim.machines):
        return
    node, target = rng.choice(_members(sim)), rng.choice(membership.members)
    replica, life = node.replica, node.life
    command = rng.choice(("leave", "leave", "remove-peer", "force-leave", "transfer-leader"))
    label = f"{command} on {node.name} at {sim.world.now}"
    sim.trace(f"{label}, for {target.name}")
    nemesis.removing.add(label)
    for machine in sim.machines:  # as in the agent, a node with quarantined data never bootstraps
        machine.settings = replace(machine.settings, bootstrap_expect=0)

    def done(_value: Any, error: KvnodeError | None) -> None:
        sim.note(f"{command} {'failed' if error else 'succeeded'}")
        if getattr(error, "took_effect", "no") == "no":
            nemesis.removing.discard(label)
        if command == "leave" and error is None:
            sim.world.after(0.0, left)

    def left() -> None:
        voters = sim.invariants.membership.voters
        if replica.raft.id in voters and len(voters) > 1:
            raise Violation(f"{node.name} stops after a leave, but is still a voter")
        if node.life == life:
            nemesis.terminate(node)

    call = {
        "leave": lambda: replica.leave(done),
        "remove-peer": lambda: replica.remove_member(target.node_id, done),
        "force-leave": lambda: replica.force_leave(target.name, done),
        "transfer-leader": lambda: replica.transfer_leadership(target.node_id, done),
    }
    sim.bench.in_process(node, 0.0, call[command])


def corrupt_running_node(sim: Simulation, node: SimNode) -> None:
    """Flip a bit in the log of a running node. No complete pass of the scrubber may miss it (RC-82)."""
    rng, replica = sim.nemesis.rng, node.replica
    path, end = rng.choice(sorted(node.journal.extents().items()))
    node.disk.flip_in_place(path, rng.randrange(8 * end))
    node.decayed, passes = True, replica.storage.scrubber.passes
    sim.trace(f"a bit of {path} flips while {node.name} runs")

    def check() -> None:
        if node.replica is not replica or replica.node.corruption:
            return
        if replica.storage.scrubber.passes < passes + 2:
            sim.world.after(0.2, check)
        elif path in node.journal.extents():
            raise Violation(f"the scrubber of {node.name} missed the corruption of {path}")
        else:
            node.decayed = False

    check()


def _wrong_machine(sim: Simulation) -> SimNode:
    """It is the same for the whole seed, because the promise is for one wrong clock (RC-83)."""
    return sim.machines[sim.seed % sim.swarm.size]


def set_wrong_time(sim: Simulation) -> None:
    """Set one machine's wall clock, stop it, or freeze the whole machine. Workloads check the deadlines.

    Lease reads assume that a leader's monotonic clock keeps running (decision 0003), so only a
    cluster with quorum reads has a machine frozen.
    """
    rng, wrong = sim.nemesis.rng, _wrong_machine(sim)
    kind = rng.choice(("set", "set", "stop", "freeze"))
    if kind == "set":
        wrong.clock_error_s = rng.choice((-7200.0, -3.0, 0.0, 3.0, 7200.0, 1e9))
        wrong.stopped_time = None
    elif kind == "stop":
        wrong.stopped_time = wrong.wall_clock()
    elif wrong.is_up and not wrong.clock.paused and not sim.swarm.by_lease:
        sim.bench.note("machine frozen")
        wrong.suspend(rng.choice((0.5, 2.0, 8.0)))
