"""Simulated clusters whose nodes list only some of the others."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from tests.support.cluster import Machine, SimulatedCluster


def join_graph(
    lists: Mapping[str, Iterable[str]], *, expect: int = 3, seed: int = 0, **roles: Iterable[str]
) -> SimulatedCluster:
    """Return machines that have not started yet.

    Args:
        lists: The names that each machine has in ``retry_join``.
        expect: The value of ``bootstrap_expect`` on each machine that has no role.
        seed: The cluster's seed.
        roles: The names of ``agents``, and of servers without the flag: ``plain`` ones, and
            ``stand_ins`` for Consul. The servers in ``bootstrap`` have ``--bootstrap``.
    """
    changes: dict[str, dict[str, Any]] = {
        "agents": {"read_replica": True},
        "plain": {},
        "bootstrap": {"bootstrap_expect": 1},
        "stand_ins": {"pledges_without_expect": True},
    }
    cluster = SimulatedCluster(0, seed=seed, bootstrap_expect=expect)
    for name, listed in lists.items():
        machine = cluster.add(name)
        machine.seeds = [f"{other}:1" for other in listed]
        machine.settings = replace(machine.settings, retry_join=tuple(machine.seeds))
        for role, names in roles.items():
            if name in names:
                settings = {"bootstrap_expect": 0} | changes[role]
                machine.settings = replace(machine.settings, **settings)
    return cluster


def is_complete(cluster: SimulatedCluster) -> bool:
    """Whether all machines are in one cluster with a leader, and its voters are exactly the servers."""
    leader = cluster.leader()
    if leader is None or not all(machine.is_up for machine in cluster.machines):
        return False
    servers = {m.record.node_id for m in cluster.machines if not m.settings.read_replica}
    return all(
        raft.leader_id == leader.record.node_id and raft.membership.voters == servers
        for raft in (machine.replica.raft for machine in cluster.machines)
    )


def founders(cluster: SimulatedCluster) -> list[Machine]:
    """Return the machines whose latest process has bootstrapped a cluster."""
    return [machine for machine in cluster.machines if machine.events("cluster_founded")]


def start_empty(*machines: Machine) -> None:
    """Restart machines on empty volumes."""
    for machine in machines:
        machine.kill()
        machine.wipe()
    for machine in machines:
        machine.start()
