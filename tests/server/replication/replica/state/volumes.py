"""Followers whose volumes hold only one copy of the state."""

from dataclasses import replace

from kvnode.server.core.store.commands.kv import KvSet
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.followers import caught_up

CAPACITY = 100_000


def limit(machine: Machine, capacity: int = CAPACITY) -> None:
    """Leave this much space for the generations of the state."""
    machine.free_bytes = lambda: capacity - machine.engines.used_bytes()


def nearly_full() -> tuple[SimulatedCluster, Machine, Machine]:
    """Return a cluster, its leader, and a follower that needs a snapshot but is 70% full.

    The other follower retains its whole log, so it would send entries instead.
    """
    cluster = SimulatedCluster(3)
    cluster.machines[0].settings = replace(cluster.settings, log_entries_max=10)
    cluster.machines[2].settings = replace(cluster.settings, log_entries_max=2)
    for machine in cluster.machines:
        machine.reserve_bytes = CAPACITY // 4
    leader, late = cluster.found().led_by(0), cluster.machines[2]
    cluster.submit(leader, KvSet(b"large", bytes(CAPACITY * 7 // 10)))
    cluster.until(lambda: caught_up(leader, late) and late.replica.raft.log.base.index)
    cluster.run(0.1)
    late.kill()
    for number in range(40):
        leader.write(b"%d" % number)
    cluster.until(lambda: leader.replica.raft.log.base.index > 20)
    late.start()
    limit(late)
    return cluster, leader, late


def cut_power(machine: Machine) -> None:
    machine.kill()
    machine.disk.crash()
    machine.engines.crash(0)
    machine.start()
